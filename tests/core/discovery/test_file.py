"""The discovery file, as people save it."""

import asyncio

import pytest

from quorate.core import ConfigError, SharedFile

A, B = "a@127.0.0.1:9101", "127.0.0.1:9102"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "latin-1"])
@pytest.mark.parametrize("text", [f"{A}\r\n\r\n{B} # für alle\r\n", f"{A}, {B},", f"\"{A}\"\r'{B}'"])
def test_everyday_forms_have_the_same_peers(text, encoding, tmp_path, caplog):
    (tmp_path / "peers").write_bytes(text.encode(encoding))
    assert asyncio.run(SharedFile(tmp_path / "peers").peers()) == {A, B}
    assert not caplog.records


@pytest.mark.parametrize(
    ("line", "says"),
    [(b"http://h:1", "the scheme http://"), (b"m\xfcller:1", "UTF-8"), ("h:1".encode("utf-16"), "UTF-8")],
)
def test_an_invalid_line_is_logged_once_and_the_others_count(line, says, tmp_path, caplog):
    (tmp_path / "peers").write_bytes(A.encode() + b"\n" + line)
    file = SharedFile(tmp_path / "peers")
    for _ in range(2):
        assert A in asyncio.run(file.peers())
    (message,) = caplog.messages
    assert f"{tmp_path / 'peers'} has an invalid peer in line 2" in message
    assert says in message


def test_a_huge_file_is_refused(tmp_path):
    (tmp_path / "peers").write_bytes(b"#" * (2**20 + 1))
    with pytest.raises(ConfigError, match="peers has more than"):
        asyncio.run(SharedFile(tmp_path / "peers").peers())
