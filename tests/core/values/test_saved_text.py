"""Text from editors and shells reads as a clean file does, or the error names the cause."""

import os

import pytest

from quorate.core import ConfigError
from quorate.core.values.saved_text import decode_saved, read_saved, setting, settings

TEXT = "first\n\nGrüße \u2028 一\nlast\n"


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
def test_a_mark_an_encoding_and_line_ends_change_nothing(encoding, end):
    assert decode_saved(("\ufeff" + TEXT.replace("\n", end)).encode(encoding) * 2, "it") == TEXT * 2


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_the_encoding_is_found_without_a_mark(encoding):
    assert decode_saved(TEXT.encode(encoding), "it") == TEXT


@pytest.mark.parametrize(
    ("data", "says"),
    [
        ("a\r\nb\r\nfür\r\n".encode("latin-1"), "the file x is not valid UTF-8: line 3 has the byte 0xfc"),
        ("a\nb".encode("utf-16")[:-1], "the file x is not valid UTF-16: line 2 ends in the middle"),
    ],
)
def test_invalid_bytes_are_refused_with_file_line_and_cause(data, says):
    with pytest.raises(ConfigError, match=says):
        decode_saved(data, "the file x")


def test_a_file_is_read_through_a_link_up_to_its_limit(tmp_path):
    (tmp_path / "file").write_bytes(b"1234")
    (tmp_path / "link").symlink_to("file")
    assert read_saved(tmp_path / "link", "it", 4) == "1234"
    os.truncate(tmp_path / "file", 2**40)  # sparse
    with pytest.raises(ConfigError, match="it has more than 4 bytes"):
        read_saved(tmp_path / "link", "it", 4)


def test_a_pipe_is_refused_at_the_limit_before_it_ends():
    reading, writing = os.pipe()
    with open(reading, "rb"), open(writing, "wb", buffering=0) as pipe:
        pipe.write(b"12345")
        with pytest.raises(ConfigError, match="more than 4 bytes"):
            read_saved(f"/dev/fd/{reading}", "it", 4)


@pytest.mark.parametrize("text", ["a b", "a b\r", ' "a b"\r\n', "'a b'", '"a b\r"', "\ufeffa b"])
def test_a_setting_loses_what_an_env_file_adds(text):
    assert setting(text) == "a b"


@pytest.mark.parametrize("text", ['"', "\"a'", 'a"b"', '"a" "b"'])
def test_other_quotes_stay(text):
    assert setting(text) == text


@pytest.mark.parametrize("text", ["a,b", " a , b,\r", '"a,b"', '"a", "b"', "a\r\nb"])
def test_a_list_has_commas_or_lines(text):
    assert settings(text) == ["a", "b"]


@pytest.mark.parametrize("lines", [1, 50])
@pytest.mark.parametrize(
    ("first", "second"),
    [("utf-8", "utf-16-le"), ("utf-8", "utf-16-be"), ("utf-8-sig", "utf-16"), ("utf-16", "utf-8")],
)
def test_text_that_was_appended_in_another_encoding_is_refused(first, second, lines):
    data = ("a@host:9100\n" * 5).encode(first) + ("b@host:9100\r\n" * lines).encode(second)
    with pytest.raises(ConfigError, match="partly UTF-8 and partly UTF-16"):
        decode_saved(data, "it", strict=False)
