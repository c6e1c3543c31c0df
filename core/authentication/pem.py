"""Reads PEM files as editors, shells and secret stores leave them.

OpenSSL skips a block that is indented or on one line, without an error. In a bundle, that would silently drop a CA.
So the blocks are found here, and OpenSSL gets a clean copy if it needs one.
"""

import re
from codecs import BOM_UTF8
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from typing import Self

from quorate.core.errors import ConfigError
from quorate.core.host.real import private_path
from quorate.core.values.saved_text import decode_saved, read_limited

LIMIT_BYTES = 4 * 2**20
# A block begins a line, or follows another. So one that is commented out stays out.
_BEGIN = re.compile(r"""(?:^|(?<=-----))[ \t"']*-----BEGIN ([A-Z0-9 ]+)-----""", re.MULTILINE)
_HEADER = re.compile(r"^[ \t]*([\w-]+:.*\n)", re.MULTILINE)
_BASE64 = re.compile(r"[A-Za-z0-9+/=]+")
_DER = b"\x30\x81", b"\x30\x82", b"\x30\x77"
_WIDTH = 64


@dataclass(frozen=True, slots=True)
class Pem:
    """The blocks of a file, as OpenSSL writes them. `is_clean`: the file has them in that form."""

    path: str
    text: bytes = field(repr=False)
    is_clean: bool

    @classmethod
    def read(cls, path: str, what: str, label: str) -> Self:
        """Read a file that must have a block whose label ends with `label`. Raises `ConfigError`."""
        what = f"the {what} {path}"
        try:
            data = read_limited(path, what, LIMIT_BYTES)
        except OSError as error:
            raise ConfigError(f"cannot read {what}: {error.strerror or error}") from error
        if data.startswith(_DER):
            raise ConfigError(
                f"{what} is in DER or PKCS #12. Convert it to PEM, with `openssl x509`, `openssl pkey` or `openssl pkcs12`"
            )
        text = decode_saved(data, what)
        blocks = _blocks_in(re.sub(r"(?m)^[ \t]*#.*", "", text).replace("\\r", "").replace("\\n", "\n"), what)
        if not any(found.endswith(label) for found, _ in blocks):
            raise ConfigError(
                f"{what} has no -----BEGIN {label}-----: {_instead(data, [one for one, _ in blocks])}"
            )
        plain = b"\n" + data.removeprefix(BOM_UTF8).replace(b"\r\n", b"\n") + b"\n"
        position = 0
        for _, block in blocks:
            if (position := plain.find(b"\n" + block, position)) < 0:
                break
        return cls(path, b"".join(block for _, block in blocks), is_clean=position >= 0)

    @property
    def has_password(self) -> bool:
        return b"ENCRYPTED PRIVATE KEY-" in self.text or b"Proc-Type: 4,ENCRYPTED" in self.text

    def for_openssl(self) -> AbstractContextManager[str]:
        """A path from which OpenSSL reads all blocks. Raises `OSError`."""
        return nullcontext(self.path) if self.is_clean else private_path(self.text)


def _blocks_in(text: str, what: str) -> list[tuple[str, bytes]]:
    """The label and the clean form of each block."""
    blocks: list[tuple[str, bytes]] = []
    for begin in _BEGIN.finditer(text):
        label = begin[1]
        end = text.find(last := f"-----END {label}-----", begin.end())
        body = text[begin.end() : max(end, 0)]
        content = "".join(_HEADER.sub("", body).split())
        if not _BASE64.fullmatch(content):
            line = text.count("\n", 0, begin.start()) + 1
            cause = f"is cut off before {last}" if end < 0 else "has characters that are not base64"
            raise ConfigError(f"{what} is damaged: the block in line {line} {cause}. Copy the file again")
        if headers := "".join(_HEADER.findall(body)):
            headers += "\n"
        rows = "".join(content[at : at + _WIDTH] + "\n" for at in range(0, len(content), _WIDTH))
        blocks.append((label, f"-----BEGIN {label}-----\n{headers}{rows}{last}\n".encode()))
    return blocks


def _instead(data: bytes, labels: list[str]) -> str:
    """What a file has in place of the block that is needed, and what to do."""
    if labels:
        return f"it has only {', '.join(dict.fromkeys(labels))}. Check that it is the right file"
    if not data.strip():
        return "it is empty"
    if data.lstrip().startswith(b"LS0tLS1CRUdJT"):
        return "it is encoded in base64 once more, as in a Kubernetes Secret. Decode it with `base64 -d`"
    return "it is not a PEM file, or that line is changed"
