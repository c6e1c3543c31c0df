"""A hidden Erlang node in Python. It shows a test what OTP sends, and sends what no Erlang program could.

It has just enough of the distribution protocol (https://www.erlang.org/doc/apps/erts/erl_dist_protocol.html) and of the
external term format for that. Atoms are `str`. The last member of a list is its tail, and None is the empty list.
"""

import asyncio
import hashlib
import io
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

from .wire import HOST

NAME = f"bridge@{HOST}"
CREATION = 7
LINK, SEND, EXIT, REG_SEND, MONITOR_P, MONITOR_P_EXIT, ALIAS_SEND = 1, 2, 3, 6, 19, 21, 33

# The capabilities that OTP 25 and later demand, monitors by pid (0x8) and by name (0x20), and aliases (1 << 35).
_FLAGS = 0x3070F94 | 1 << 34 | 0x8 | 0x20 | 1 << 35
_VERSION = b"\x83"
_PASS_THROUGH = b"p"


@dataclass(frozen=True)
class Opaque:
    """A pid or a reference, as it is encoded."""

    encoded: bytes


def pid(number: int) -> Opaque:
    """A process of the bridge."""
    return Opaque(b"X" + encode(NAME) + struct.pack(">III", number, 0, CREATION))


def encode(term: Any) -> bytes:
    if isinstance(term, Opaque):
        return term.encoded
    if isinstance(term, str):
        return b"w" + bytes([len(term)]) + term.encode("ascii")
    if isinstance(term, int):
        return b"a" + bytes([term])
    if isinstance(term, tuple):
        return b"h" + bytes([len(term)]) + b"".join(map(encode, term))
    if term is None:
        return b"j"
    return b"l" + (len(term) - 1).to_bytes(4) + b"".join(map(encode, term))


def decode(data: io.BytesIO) -> Any:
    def number(size: int) -> int:
        return int.from_bytes(data.read(size))

    start = data.tell()
    match tag := data.read(1):
        case b"a":
            return number(1)
        case b"w" | b"v":
            return data.read(number(1 if tag == b"w" else 2)).decode()
        case b"h":
            return tuple(decode(data) for _ in range(number(1)))
        case b"j":
            return None
        case b"l":
            return [decode(data) for _ in range(number(4) + 1)]
        case b"X" | b"Z":
            words = 2 if tag == b"X" else number(2)
            decode(data)  # the node
            data.read(4 + 4 * words)
            return Opaque(data.getvalue()[start : data.tell()])
        case _:
            raise ValueError(f"the bridge does not know terms with the tag {tag!r}")


class Bridge:
    """One connection to an Erlang node."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer

    async def shake_hands(self, cookie: str) -> None:
        def digest(challenge: bytes) -> bytes:
            return hashlib.md5(f"{cookie}{int.from_bytes(challenge)}".encode()).digest()

        self._write(2, b"N" + struct.pack(">QIH", _FLAGS, CREATION, len(NAME)) + NAME.encode())
        assert await self._read(2) == b"sok"
        theirs, ours = (await self._read(2))[9:13], b"ours"
        self._write(2, b"r" + ours + digest(theirs))
        assert await self._read(2) == b"a" + digest(ours)

    def send(self, *terms: object) -> None:
        """Send a control message, and the message that belongs to it, if any."""
        self._write(4, _PASS_THROUGH + b"".join(_VERSION + encode(term) for term in terms))

    async def receive(self) -> list[Any]:
        """Return the next control message, and the message that belongs to it, if any."""
        while not (frame := await self._read(4)):
            self._write(4, b"")  # a tick
        data, terms = io.BytesIO(frame.removeprefix(_PASS_THROUGH)), []
        while data.read(1) == _VERSION:
            terms.append(decode(data))
        return terms

    def _write(self, head_bytes: int, frame: bytes) -> None:
        self._writer.write(len(frame).to_bytes(head_bytes) + frame)

    async def _read(self, head_bytes: int) -> bytes:
        return await self._reader.readexactly(int.from_bytes(await self._reader.readexactly(head_bytes)))


@asynccontextmanager
async def connected(port: int, cookie: str) -> AsyncIterator[Bridge]:
    reader, writer = await asyncio.open_connection(HOST, port)
    try:
        bridge = Bridge(reader, writer)
        await bridge.shake_hands(cookie)
        yield bridge
    finally:
        writer.close()
        await writer.wait_closed()
