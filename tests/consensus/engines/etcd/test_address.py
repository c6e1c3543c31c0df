"""Addresses of etcd clusters."""

from pathlib import Path

import pytest

from quorate.consensus.engines.etcd.address import EtcdAddress
from quorate.core import ConfigError
from quorate.core.values.passwords import without_password


def test_an_address_says_where_and_how_to_connect() -> None:
    plain = EtcdAddress.parse("etcd://10.0.0.1:2379,b.example:12379,[::1]/billing/eu")
    assert plain == EtcdAddress(("10.0.0.1:2379", "b.example:12379", "[::1]:2379"), b"billing/eu/")
    assert EtcdAddress.parse("etcd://h").prefix == b"quorate/"
    full = EtcdAddress.parse("etcds://ann:p%40ss@h/x?ca=/ca.pem&cert=c.pem&key=c.key")
    assert (full.tls, full.user, full.password, full.ca, full.key) == (
        True,
        "ann",
        "p@ss",
        Path("/ca.pem"),
        Path("c.key"),
    )
    assert "p@ss" not in repr(full)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("etcd://", "not the address"),
        ("http://h:2379", "not the address"),
        ("etcd://h:99999", "port"),
        ("etcd://h:2379,/x", "host"),
        ("etcd://[::1/x", "::1"),
        ("etcd://h?ca=/x", "etcds://"),
        ("etcds://h?cert=/x", "both cert and key"),
        ("etcds://h?timeout=3", "unknown option 'timeout'"),
    ],
)
def test_a_wrong_address_is_refused_in_words(text: str, why: str) -> None:
    with pytest.raises(ConfigError, match=why):
        EtcdAddress.parse(text)


def test_messages_do_not_show_the_password() -> None:
    assert without_password("etcds://ann:secret@h/x") == "etcds://ann@h/x"
    assert without_password("etcd://h/x") == "etcd://h/x"


@pytest.mark.parametrize("password", ["se?cret", "12/cret", "se#cret"])
def test_a_password_that_is_not_escaped_is_refused_and_not_shown(password: str) -> None:
    with pytest.raises(ConfigError, match="%2F") as refused:
        EtcdAddress.parse(f"etcd://ann:{password}@h/x")
    assert "cret" not in str(refused.value)
