"""Only two ends that see the same two sockets of one machine may skip encryption."""

import asyncio

import pytest

from quorate.core.authentication.route import needs_encryption, route_of


def seen(here: object, there: object, *, has_tls: bool = False) -> bytes:
    return route_of(asyncio.Transport({"sockname": here, "peername": there}), has_tls=has_tls)


@pytest.mark.parametrize(
    ("dialer", "acceptor", "encrypted"),
    [
        (("127.0.0.1", 5), ("127.0.0.1", 9), False),
        (("127.0.0.1", 5), ("127.0.0.2", 9), False),
        (("::1", 5, 0, 0), ("::1", 9, 0, 0), False),
        (("192.0.2.1", 5), ("192.0.2.1", 9), False),
        (("192.0.2.1", 5), ("192.0.2.2", 9), True),
        (("2001:db8::1", 5, 0, 0), ("2001:db8::2", 9, 0, 0), True),
        (None, None, True),
        ("", "", True),
    ],
)
def test_a_direct_connection_is_encrypted_unless_it_stays_on_the_machine(
    dialer: object, acceptor: object, encrypted: bool
) -> None:
    assert needs_encryption(seen(dialer, acceptor), seen(acceptor, dialer)) is encrypted


def test_a_tunnel_between_two_loopback_ports_is_encrypted() -> None:
    near, far = seen(("127.0.0.1", 5), ("127.0.0.1", 9)), seen(("127.0.0.1", 9), ("127.0.0.1", 6))
    assert needs_encryption(near, far) and needs_encryption(far, near)


def test_certificates_replace_the_encryption_only_if_both_ends_have_them() -> None:
    ends = ("192.0.2.1", 5), ("192.0.2.2", 9)
    assert not needs_encryption(seen(*ends, has_tls=True), seen(*ends, has_tls=True))
    assert needs_encryption(seen(*ends, has_tls=True), seen(*ends))
