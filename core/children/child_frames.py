"""The messages between a node and its child process, as bytes. Pure.

A message is a list. Its first frame is msgpack. Large `bytes` at its end follow in frames of their own, so that neither side
copies them in one piece. The header of a frame has its size, and says whether another frame of the message follows.
"""

import struct
from collections.abc import Sequence
from io import BufferedIOBase, BytesIO
from typing import Any

import msgpack

_HEADER = struct.Struct("!Q?")
_LARGE_BYTES = 64 * 1024


def frames_of(message: Sequence[object]) -> list[bytes]:
    """What to write for a message, in this order."""
    members = list(message)
    frames: list[bytes] = []
    while members and isinstance(last := members[-1], bytes) and len(last) >= _LARGE_BYTES:
        members.pop()
        frames[:0] = _HEADER.pack(len(last), bool(frames)), last
    data: bytes = msgpack.Packer(unicode_errors="surrogatepass", buf_size=1024).pack(members)
    return [_HEADER.pack(len(data), bool(frames)) + data, *frames]


def _message(frames: list[bytes]) -> list[Any]:
    return [*msgpack.unpackb(frames[0], unicode_errors="surrogatepass"), *frames[1:]]


def read_message(stream: BufferedIOBase) -> list[Any] | None:
    """Block until a message has arrived. None: the stream has ended."""
    frames: list[bytes] = []
    while len(header := stream.read(_HEADER.size)) == _HEADER.size:
        size_bytes, more = _HEADER.unpack(header)
        frames.append(stream.read(size_bytes))
        if len(frames[-1]) < size_bytes:
            break
        if not more:
            return _message(frames)
    return None


class Parser:
    """Turns the bytes of a stream into messages. Its time for a piece depends only on that piece, and on the first frame."""

    def __init__(self) -> None:
        self._frames: list[bytes] = []
        self._piece = BytesIO()  # a header or a body; `getvalue` does not copy it
        self._missing_bytes = _HEADER.size
        self._more: bool | None = None  # None: the piece is a header

    def feed(self, data: memoryview) -> list[list[Any]]:
        """Return the messages that `data` completes. Raises `ValueError`."""
        size_bytes = len(data) - _HEADER.size
        begins = self._more is None and not self._frames and self._missing_bytes == _HEADER.size
        if begins and size_bytes > 0 and _HEADER.unpack_from(data) == (size_bytes, False):  # as it mostly is
            return [msgpack.unpackb(data[_HEADER.size :], unicode_errors="surrogatepass")]
        messages: list[list[Any]] = []
        while data:
            taken, data = data[: self._missing_bytes], data[self._missing_bytes :]
            self._missing_bytes -= self._piece.write(taken)
            if self._missing_bytes:
                break
            piece, self._piece = self._piece.getvalue(), BytesIO()
            if self._more is None:
                self._missing_bytes, self._more = _HEADER.unpack(piece)
                continue
            self._frames.append(piece)
            if not self._more:
                messages.append(_message(self._frames))
                self._frames = []
            self._missing_bytes, self._more = _HEADER.size, None
        return messages
