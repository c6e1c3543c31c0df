"""Moves a lane to another connection, without a lost, repeated or reordered byte.

Each end begins the new connection with the number of bytes that it has written to the old one, and from then on writes only to the new
one. It reads the new one only after that many bytes from the old one, which it then closes. If either fails before, the lane is lost.
If the old one takes long, the link sends `BEHIND`, so that the peer does not take the unread new one for stalled.
"""

import asyncio
import struct
from collections.abc import Iterable
from typing import Any

from .connection import Connection

_COUNT = struct.Struct(">Q")


class LaneMove(asyncio.Transport):
    """The transport of `lane`, until its old one is closed. `early` has arrived on the `new` one already."""

    def __init__(self, lane: Connection, new: asyncio.Transport, early: bytes) -> None:
        super().__init__()
        self._lane = lane
        self._old, self._new = lane.transport, new
        self._early = bytearray()  # from the new connection
        self._count: int | None = None  # of the peer
        self._reader = self._old
        self._closed = False  # by the lane, which aborts what is not written in time
        self._lost: dict[asyncio.Transport, Exception | None] = {}
        for transport in (self._old, new):
            transport.set_protocol(_Side(self, transport))
        new.write(_COUNT.pack(lane.bytes_sent))
        new.resume_reading()
        lane.use(self)
        lane.resume_writing()
        self.received(new, early)

    # -- events of the two connections ---------------------------------------------------------------------

    def received(self, transport: asyncio.Transport, data: bytes) -> None:
        if transport is self._reader:
            self._lane.data_received(data)
        elif transport is self._new:
            self._early += data
            if self._count is None and len(self._early) >= _COUNT.size:
                (self._count,) = _COUNT.unpack_from(self._early)
                del self._early[: _COUNT.size]
                self._set_reading(self._new, False)
        self._advance()

    def writable(self, transport: asyncio.Transport, has_room: bool) -> None:
        if transport is self._new:
            (self._lane.resume_writing if has_room else self._lane.pause_writing)()

    def lost(self, transport: asyncio.Transport, error: Exception | None) -> None:
        self._lost[transport] = error
        self._advance()

    def _advance(self) -> None:
        old, new, lane = self._old, self._new, self._lane
        if self._reader is old and self._count is not None and lane.frame_bytes_received >= self._count:
            self._reader = new
            self._set_reading(old, True)  # TLS has to read the peer's end
            self._close(old)
            self._set_reading(new, True)
            early, self._early = bytes(self._early), bytearray()
            if early:
                lane.data_received(early)
        if len(self._lost) == 2:
            lane.connection_lost(self._lost[new] or self._lost[old])
        elif old in self._lost and self._reader is new:
            new.set_protocol(lane)
            lane.use(new)
        elif old in self._lost and self._count is not None:  # bytes are missing
            new.abort()
        elif new in self._lost and not self._closed and (self._reader is new or self._count is None):
            old.abort()

    # -- for the lane --------------------------------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._new.write(data)

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview]) -> None:
        self._new.writelines(list_of_data)

    def get_write_buffer_size(self) -> int:
        return self._new.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._new.get_extra_info(name, default)

    def is_closing(self) -> bool:
        return self._new.is_closing()

    def pause_reading(self) -> None:
        self._set_reading(self._reader, False)

    def resume_reading(self) -> None:
        self._set_reading(self._reader, True)

    def close(self) -> None:
        self._closed = True
        for transport in (self._old, self._new):
            self._set_reading(transport, True)
            self._close(transport)

    def abort(self) -> None:
        for transport in (self._old, self._new):
            if transport not in self._lost:
                transport.abort()

    def _close(self, transport: asyncio.Transport) -> None:
        if not transport.is_closing():
            transport.close()

    def _set_reading(self, transport: asyncio.Transport, reads: bool) -> None:
        if not transport.is_closing():
            (transport.resume_reading if reads else transport.pause_reading)()


class _Side(asyncio.Protocol):
    def __init__(self, move: LaneMove, transport: asyncio.Transport) -> None:
        self._move, self._transport = move, transport

    def data_received(self, data: bytes) -> None:
        self._move.received(self._transport, data)

    def pause_writing(self) -> None:
        self._move.writable(self._transport, False)

    def resume_writing(self) -> None:
        self._move.writable(self._transport, True)

    def connection_lost(self, exc: Exception | None) -> None:
        self._move.lost(self._transport, exc)
