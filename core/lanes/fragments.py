"""Cuts a large signal into fragments, and joins them again. Pure.

    BEGIN      slot, u8 | the size of the signal, then of each attachment, u32 each
    FRAGMENT   slot, u8 | the next bytes of one of these parts
    RECEIVED   the bytes of all fragments so far, u64; in the other direction

Each large signal that is on its way has a slot, so the fragments of several can alternate. The sizes of *long* ones, over 1 MiB, add
up to at most twice the limit of a message, which bounds the memory of the receiver.
"""

import struct
from collections.abc import Iterator, Sequence
from io import BytesIO

from quorate.core.errors import DecodeError
from quorate.core.values.codec import SIZE_LIMIT_BYTES

SLOTS = 64


class Attached(bytes):
    """A signal that has arrived with attachments."""

    attachments: Sequence[bytes] = ()


def size_of(signal: bytes) -> int:
    """The bytes of a signal that has arrived, with its attachments."""
    return len(signal) + sum(map(len, signal.attachments)) if type(signal) is Attached else len(signal)


def counted_bytes(size_bytes: int) -> int:
    """The size of a long signal; 0 for others."""
    return size_bytes if size_bytes > 1024 * 1024 else 0


def announcement(slot: int, parts: Sequence[bytes]) -> bytes:
    """The payload of BEGIN."""
    return struct.pack(f">B{len(parts)}I", slot, *map(len, parts))


def cut(parts: Sequence[bytes], size_bytes: int) -> Iterator[memoryview]:
    """The data of each fragment. Nothing is copied."""
    for part in parts:
        for start in range(0, len(part), size_bytes):
            yield memoryview(part)[start : start + size_bytes]


class _Arriving:
    """One signal of which fragments are missing."""

    __slots__ = ("buffer", "parts", "sizes")

    def __init__(self, sizes: Sequence[int]) -> None:
        self.sizes = sizes
        self.parts: list[bytes] = []
        self.buffer: BytesIO | None = None  # of the next part


class Assembly:
    """The large signals that are arriving over one link. Its methods raise `DecodeError`."""

    def __init__(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self._arriving: dict[int, _Arriving] = {}
        self._announced_bytes = 0
        self.received_bytes = 0
        self.completed = 0  # signals

    def __len__(self) -> int:
        return len(self._arriving)

    def begin(self, payload: bytes) -> None:
        if len(payload) < 5 or len(payload) % 4 != 1:
            raise DecodeError("invalid beginning of a large signal")
        slot, *sizes = struct.unpack(f">B{len(payload) // 4}I", payload)
        if slot >= SLOTS or slot in self._arriving or 0 in sizes:
            raise DecodeError(f"a large signal cannot begin in slot {slot}, or has an empty part")
        size = sum(sizes)
        if size > self._limit_bytes or self._announced_bytes + counted_bytes(size) > 2 * self._limit_bytes:
            raise DecodeError(f"a signal of {size} bytes is over the limit of {self._limit_bytes}")
        if len(sizes) > 1 and sizes[0] > SIZE_LIMIT_BYTES:  # `Attached` copies it; no codec would decode it
            raise DecodeError(
                f"a signal has {sizes[0]} bytes without its attachments, over the limit of {SIZE_LIMIT_BYTES}"
            )
        self._announced_bytes += counted_bytes(size)
        self._arriving[slot] = _Arriving(sizes)

    def add(self, payload: bytes) -> bytes | None:
        """Take a fragment. Returns its signal if that is complete now."""
        signal = self._arriving.get(payload[0]) if payload else None
        if signal is None:
            raise DecodeError("a fragment belongs to no signal")
        size = signal.sizes[len(signal.parts)]
        if signal.buffer is None:
            # The system provides the pages as they are written. `BytesIO` writes into this object, and returns it without a copy.
            signal.buffer = BytesIO(bytes(size))
        if signal.buffer.tell() + len(payload) - 1 > size:
            raise DecodeError("a fragment is longer than the rest of its signal")
        self.received_bytes += len(payload) - 1
        signal.buffer.write(memoryview(payload)[1:])
        if signal.buffer.tell() < size:
            return None
        signal.parts.append(signal.buffer.getvalue())
        signal.buffer = None
        if len(signal.parts) < len(signal.sizes):
            return None
        del self._arriving[payload[0]]
        self.completed += 1
        self._announced_bytes -= counted_bytes(sum(signal.sizes))
        if len(signal.parts) == 1:
            return signal.parts[0]
        whole = Attached(signal.parts[0])
        whole.attachments = signal.parts[1:]
        return whole

    def clear(self) -> None:
        """The link is over."""
        self._arriving.clear()
