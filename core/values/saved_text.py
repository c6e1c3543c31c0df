"""Reads text that people save with an editor or a shell, so that it gives the same result as a clean file.

Editors and shells add a byte order mark, write UTF-16, or end lines with CRLF. None of these reaches a parser.
Text that cannot be decoded is refused, never guessed at: the error names the file, the line and the cause.

`what` names the source in errors, as in "the discovery file peers.txt".
"""

import codecs
import re
from pathlib import Path

from quorate.core.errors import ConfigError
from quorate.core.runtime.real import read_at_most

_MARK = "\ufeff"
_MARKS = (  # the mark of UTF-32-LE begins with the mark of UTF-16-LE
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_SAMPLE_BYTES = 4096
_WIDE = re.compile(rb"\0(?:[\t\n\r -~]\0){4}")  # ASCII in UTF-16: too long to occur in random bytes
_NARROW_START = re.compile(rb"[\t -~]{8}|[^\0\n]*\n[^\0]")
_NARROW_END = re.compile(rb"(?:\n\0|\0\n)[\t\n\r -~]{8,}\n\Z")


def encoding_of(data: bytes) -> str:
    """Return the codec of saved text: by its byte order mark, by the zero bytes of ASCII in UTF-16, or else UTF-8."""
    for mark, encoding in _MARKS:
        if data.startswith(mark):
            return encoding
    sample = data[:_SAMPLE_BYTES]
    even, odd = sample[0::2].count(0), sample[1::2].count(0)
    if max(even, odd) > len(sample) // 4 and max(even, odd) > 8 * min(even, odd):
        return "utf-16-le" if odd > even else "utf-16-be"
    return "utf-8"


def require_one_encoding(data: bytes, what: str) -> None:
    """Raise `ConfigError` if UTF-16 was appended to UTF-8, or the reverse. Both decode without an error, to nonsense."""
    if b"\0" not in data:
        return
    if data.startswith(tuple(mark for mark, _ in _MARKS)):
        mixed = _NARROW_END.search(data[-_SAMPLE_BYTES:])
    else:
        mixed = _WIDE.search(data) if encoding_of(data) == "utf-8" or _NARROW_START.match(data) else None
    if mixed:
        raise ConfigError(
            f"{what} is partly UTF-8 and partly UTF-16, which `>>` of Windows PowerShell appends. Write it again, "
            "all in UTF-8"
        )


def decode_saved(data: bytes, what: str, *, strict: bool = True) -> str:
    """Decode UTF-8, UTF-16 or UTF-32, without byte order marks, and with LF for each CRLF and CR.

    Raises `ConfigError` for invalid bytes. Without `strict` they become U+FFFD, for formats in which only comments
    may have more than ASCII.
    """
    require_one_encoding(data, what)
    encoding = encoding_of(data)
    try:
        return _plain(data.decode(encoding, "strict" if strict else "replace"))
    except UnicodeDecodeError as error:
        line = _plain(data[: error.start].decode(encoding, "replace")).count("\n") + 1
        if error.reason in ("unexpected end of data", "truncated data"):
            cause = "ends in the middle of a character, so the file is cut off or in another encoding"
        else:
            cause = (
                f"has the byte 0x{data[error.start]:02x}, so the file is in another encoding or is not text"
            )
        raise ConfigError(
            f"{what} is not valid {encoding[:6].upper()}: line {line} {cause}. Save it as UTF-8"
        ) from None


def _plain(text: str) -> str:
    # Files that were joined have a mark at the start of each part.
    return text.replace("\r\n", "\n").replace("\r", "\n").lstrip(_MARK).replace("\n" + _MARK, "\n")


def read_limited(path: str | Path, what: str, limit_bytes: int) -> bytes:
    """Return the bytes of a file, also through a link or from a pipe.

    Raises `ConfigError` as soon as there are more than `limit_bytes`, and `OSError` if the file cannot be read.
    """
    data = read_at_most(path, limit_bytes)
    if data is None:
        raise ConfigError(f"{what} has more than {limit_bytes} bytes: check that it is the right one")
    return data


def read_saved(path: str | Path, what: str, limit_bytes: int, *, strict: bool = True) -> str:
    """Return the text of a file: `read_limited`, then `decode_saved`. Raises `ConfigError` and `OSError`."""
    return decode_saved(read_limited(path, what, limit_bytes), what, strict=strict)


def setting(text: str) -> str:
    """Return a value from an env file or a shell, without white space (CR included) and one pair of quotes around it."""
    bare = text.strip().removeprefix(_MARK).strip()
    if len(bare) > 1 and bare[0] == bare[-1] and bare[0] in "'\"" and bare[0] not in bare[1:-1]:
        return bare[1:-1].strip()
    return bare


def settings(text: str) -> list[str]:
    """Return the items of a list that commas or line ends separate, each as a `setting`. Empty items are dropped."""
    lines = setting(text).splitlines()
    return [item for line in lines for part in setting(line).split(",") if (item := setting(part))]
