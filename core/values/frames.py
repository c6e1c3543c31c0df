"""The frame format of connections between nodes, and its parser.

    length of the payload, u32 big-endian | channel, u8 | payload

Pure. Each connection has its own `FrameParser`. It buffers at most one frame, which its limit bounds, plus the latest
chunk, and does not read payloads. It gets data only after the peer has proven that it knows the cookie.
"""

import struct
from enum import Enum, IntEnum
from typing import cast

HEADER = struct.Struct(">IB")
HEADER_BYTES = HEADER.size
FRAME_BYTES = 64 * 1024  # the largest payload on the signal lane
FRAMES_AT_ONCE = 1024  # that one call parses: a chunk may hold 50,000
_LENGTH_MAX = 2**32 - 1


class Lane(IntEnum):
    """The two TCP connections of a link."""

    CONTROL = 1  # heartbeats, Raft, store and service messages: small, and never queued behind data
    SIGNALS = 2  # messages and other signals between processes

    @property
    def label(self) -> str:
        """The name of the lane in logs and errors."""
        return "signal" if self is Lane.SIGNALS else "control"


class Channel(IntEnum):
    """The part of the library that a frame is for. `SIGNALS` uses the signal lane, all others the control lane."""

    SIGNALS = 1
    RAFT = 2
    STORE = 3
    SERVICE = 4

    @property
    def lane(self) -> Lane:
        return Lane.SIGNALS if self is Channel.SIGNALS else Lane.CONTROL


class Internal(IntEnum):
    """Channels that the links use themselves. Their frames are not passed on to handlers."""

    HEARTBEAT = 16  # on the control lane, with times; see `lanes/clocks.py`
    PROBE = 17  # eight bytes, to be sent back
    PROBE_REPLY = 18  # the eight bytes of a probe
    NAMES = 19  # names of nodes that the sender has been linked to
    CLOSING = 20  # the reason why the sender closes the link, as text
    REQUEST = 21  # from a command-line client
    REPLY = 22  # to a command-line client
    UNNEEDED = 23  # the sender needs the link no more; the number of frames with signals that it has received
    NEEDED = 24  # the sender of UNNEEDED has to keep the link
    BEGIN = 25  # of a signal in fragments; see `lanes/fragments.py`
    FRAGMENT = 26
    CLOCK = 27  # the hybrid clock of the sender, u64
    RECEIVED = 28  # how many bytes of fragments the sender has received in all, u64
    BEHIND = 29  # the lane, u8, whose old connection the sender still reads; see `links/lane_move.py`


class WhenFull(Enum):
    """What happens to a signal if the send queue is over its high water mark."""

    REFUSE = "raise Busy"
    WAIT = "queue it, and have its sender wait; raise Busy if the reserve is used up, too"
    OWED = "queue it, because it must not be lost; close the link if twice the reserve is used up"
    ADMITTED = "queue it, because it was admitted while it waited for the link"
    REPLY = "as OWED, but raise Busy for a large one instead; have its sender wait only if half the reserve is used up"


_FRAGMENT = Internal.FRAGMENT.value


def encode_frame(channel: int, payload: bytes | memoryview) -> bytes:
    """Encode one frame. The caller has to check the size limit."""
    return HEADER.pack(len(payload), channel) + payload


class FrameParser:
    """Splits a byte stream into frames with a payload of at most `limit_bytes`.

    Parsing stops at the header of a frame that is over the limit. Then `error` has the reason, the frames before it are
    still returned, and all later bytes are ignored.
    """

    __slots__ = ("_have", "_need", "backlog", "error", "limit_bytes")

    def __init__(self, limit_bytes: int) -> None:
        if not 0 < limit_bytes <= _LENGTH_MAX:
            raise ValueError(f"limit_bytes must be from 1 to {_LENGTH_MAX}, not {limit_bytes}")
        self.limit_bytes = limit_bytes
        self.error: str | None = None
        self.backlog = b""  # what `feed` has left for its next call
        self._have = bytearray()  # the beginning of an incomplete frame
        self._need = HEADER_BYTES  # the length of `_have` from which parsing can continue

    @property
    def pending_bytes(self) -> int:
        """The number of buffered bytes of an incomplete frame."""
        return len(self._have)

    def feed(self, data: bytes) -> list[tuple[int, bytes]]:
        """Add the next bytes of the stream. Returns the frames that are now complete as (channel, payload).

        It returns at most `FRAMES_AT_ONCE`. While there is a `backlog`, call it again, with or without new bytes.
        The payload of a `FRAGMENT` is a memoryview, because its receiver copies it anyway.
        """
        frames: list[tuple[int, bytes]] = []
        if self.error is not None:
            return frames
        if self.backlog:
            data, self.backlog = self.backlog + data, b""
        start, end = self._complete(data, frames) if self._have else 0, len(data)
        while end - start >= HEADER_BYTES:
            size, channel = HEADER.unpack_from(data, start)
            if size > self.limit_bytes:
                self._refuse(size, channel)
                return frames
            body = start + HEADER_BYTES
            if body + size > end:
                self._need = HEADER_BYTES + size
                break
            if len(frames) == FRAMES_AT_ONCE:
                self.backlog = data[start:]
                return frames
            start = body + size
            source = cast("bytes", memoryview(data)) if channel == _FRAGMENT else data
            frames.append((channel, source[body:start]))
        if start < end:
            self._have += memoryview(data)[start:]
        return frames

    def _complete(self, data: bytes, frames: list[tuple[int, bytes]]) -> int:
        """Continue the frame that has begun, and add it to `frames` if it is complete. Returns how much of `data` is used up."""
        have, start = self._have, 0
        while True:  # first the header, then the payload
            missing = self._need - len(have)
            have += memoryview(data)[start : start + missing]
            start += missing
            if start > len(data):
                return len(data)
            size, channel = HEADER.unpack_from(have)
            if size > self.limit_bytes:
                self._refuse(size, channel)
                return len(data)
            self._need = HEADER_BYTES + size
            if len(have) == self._need:
                self._have, self._need = bytearray(), HEADER_BYTES
                payload = memoryview(have)[HEADER_BYTES:]
                frames.append((channel, cast("bytes", payload) if channel == _FRAGMENT else bytes(payload)))
                return start

    def _refuse(self, size: int, channel: int) -> None:
        self.error = f"a frame of {size} bytes on channel {channel} is over the limit of {self.limit_bytes}"
