"""TLS with a pre-shared key carries any bytes between two ends that have the key, and between no others."""

import ssl
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.cli.certs import issue
from quorate.core.authentication.encryption import Encryption

KEY = b"k" * 32


def exchange(client: Encryption, server: Encryption, chunk: int = 2**20) -> list[bytes]:
    """Carry all bytes, and return the clear text that the server and the client have got."""
    got = [b"", client.receive(b"")]
    for _ in range(2):
        for index, (sender, receiver) in enumerate([(client, server), (server, client)]):
            data = sender.bytes_to_send()
            for start in range(0, len(data), chunk):
                got[index] += receiver.receive(data[start : start + chunk])
    return got


@settings(max_examples=25)
@given(sizes=st.lists(st.integers(0, 40_000), max_size=4), chunk=st.integers(3, 20_000))
def test_text_arrives_whole_however_the_records_are_split(sizes: list[int], chunk: int) -> None:
    client, server = Encryption(KEY, server=False), Encryption(KEY, server=True)
    texts = [bytes([number]) * size for number, size in enumerate(sizes)]
    for _ in ("before the TLS handshake", "after it"):
        for text in texts:
            client.send(text)
            server.send(text)
        assert exchange(client, server, chunk) == [b"".join(texts)] * 2


def test_the_key_is_not_enough_to_read_a_recording() -> None:
    client, server = Encryption(KEY, server=False), Encryption(KEY, server=True)
    exchange(client, server)
    assert client._tls.version() == "TLSv1.3"
    assert client._tls.group() is not None, "there was an ephemeral key exchange"


def test_another_key_is_refused() -> None:
    with pytest.raises(ssl.SSLError):
        exchange(Encryption(KEY, server=False), Encryption(b"x" * 32, server=True))


def test_a_certificate_does_not_replace_the_key(tmp_path: Path) -> None:
    cert, key, _ = issue(tmp_path, ["a@127.0.0.1"])[0]
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(cert, key)
    client, forth, back = Encryption(KEY, server=False), ssl.MemoryBIO(), ssl.MemoryBIO()
    client.receive(b"")
    forth.write(client.bytes_to_send())
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(forth, back, server_side=True).do_handshake()
    with pytest.raises(ssl.SSLCertVerificationError):
        client.receive(back.read())
