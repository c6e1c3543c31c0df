"""One TCP connection of a link or of a command-line client: first its handshake, then frames.

An `asyncio.Protocol` that moves bytes between a transport and two pure state machines, `Handshake` and `FrameParser`.
Frames are parsed only after the handshake has succeeded. After `close` or `abort`, no frame is delivered. If the handshake
asks for encryption, an `EncryptedTransport` takes the place of the transport.

Frames that are sent together leave in one write: at the end of the read of this connection that is being handled, or else in the
next turn of the event loop.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextvars import Context
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Protocol, cast

from quorate.core.authentication.encryption import Encryption
from quorate.core.authentication.handshake import (
    AcceptorHandshake,
    DialerHandshake,
    Encrypt,
    Event,
    Failed,
    Identified,
    Opened,
    State,
)
from quorate.core.authentication.route import route_of
from quorate.core.host.hurry import PatientTimer, pace_of
from quorate.core.lanes.clocks import STAMP, HybridClock
from quorate.core.runtime.ports import Clock, Timer
from quorate.core.runtime.slices import SLICE_S, URGENT, Overtime, fair_share
from quorate.core.values.frames import HEADER, HEADER_BYTES, FrameParser, Internal

from .encrypted_transport import EncryptedTransport

_GRACE = 3  # the rest of a link takes up to this many times the turns of a busy peer's first proof
_HELD_LIMIT_BYTES = 64 * 1024  # of frames that arrive before the other lane has finished its handshake
_CHUNK_BYTES = 256 * 1024  # a write to the transport exceeds this by at most one frame
_GATHERED_BYTES = 8 * 1024  # pieces of this average size are written without being joined
_NAMES = Internal.NAMES.value


@dataclass(slots=True)
class LinkCounters:
    """Counters of a node's links since its start. Only the link layer changes them.

    `refused` counts the connections that this node turned away, by reason.
    """

    refused: dict[str, int] = field(default_factory=dict)
    links_made: int = 0
    links_lost: int = 0
    frames_sent: int = 0
    frames_received: int = 0
    bytes_sent: int = 0
    bytes_received: int = 0
    dropped: int = 0  # frames that were not sent because the control lane was full, or over its rate
    writes: int = 0  # calls of `transport.write`; frames_sent / writes shows how well frames are batched
    listener_errors: int = 0  # exceptions from the listener or a handler; each is logged

    def refuse(self, reason: str) -> None:
        self.refused[reason] = self.refused.get(reason, 0) + 1


@dataclass(slots=True)
class Postponed:
    """Counts the connections whose frames wait for the next turn. They divide a long slice, or each would lengthen that of the others."""

    count: int = 0
    overtime: Overtime | None = None  # which they share with other jobs


class ConnectionOwner(Protocol):
    """Decides in the handshake of a connection, and is notified when it opens and closes."""

    def connection_opened(self, connection: "Connection") -> None:
        """Called when the transport is connected."""
        ...

    def handshake_event(self, connection: "Connection", event: Event) -> None: ...

    def connection_closed(self, connection: "Connection", reason: str) -> None:
        """Called once after `connection_opened`, when the transport is closed."""
        ...


class FrameSink(Protocol):
    """Receives the frames of an open connection."""

    def frame(self, connection: "Connection", channel: int, payload: bytes) -> None: ...

    def lane_over(self, connection: "Connection", reason: str) -> None:
        """No more frames will arrive: the peer closed, the network failed, or a frame was too large."""
        ...


class Connection(asyncio.Protocol):
    """See the module's docstring."""

    def __init__(
        self,
        handshake: DialerHandshake | AcceptorHandshake,
        owner: ConnectionOwner,
        clock: Clock,
        counters: LinkCounters,
        *,
        close_s: float,
        has_tls: bool,
    ) -> None:
        self.handshake = handshake
        self.heard = False  # data arrived since the link last set this to False
        self.paused = False  # the transport's write buffer is full
        self.frames_held = False  # the sink is still busy with earlier frames, so no more are read
        self.on_writable: Callable[[], object] = lambda: None  # called when it has room again
        self.bytes_sent = self.bytes_received = 0
        self.queued_bytes = (
            0  # not written yet: the transport's buffer is full, or the write is still to come
        )
        self.hybrid: HybridClock | None = None  # whose new values are sent before other frames
        self._stamped = 0
        self._handshake_bytes = 0  # that were received
        self._next_turn = partial(asyncio.get_running_loop().call_soon, context=Context())
        self._after_read: list[Callable[[], object]] = []
        self.soon: Callable[[Callable[[], object]], object] = self._next_turn
        """Calls back at the end of the read that is being handled, or else in the next turn of the loop."""
        self._owner = owner
        self._clock = clock
        self._pace = pace_of(clock)
        self._began = clock.monotonic()
        self.grace_s = 0.0
        """More time for the rest of the link, if the peer was slow to prove the cookie. Without that proof, there is none."""
        self._counters = counters
        self._close_s = close_s
        self._has_tls = has_tls  # with certificates, between the two ends
        self._transport: asyncio.Transport | None = None
        self._gathers = False  # whether the transport's `writelines` saves a copy
        self._timer: Timer | None = None
        self._sink: FrameSink | None = None
        self._parser: FrameParser | None = None
        self._frames_at_once = 1
        self.postponed = Postponed()  # the signal lanes of a node share theirs
        self._held: list[bytes] = []
        self._undelivered: list[tuple[int, bytes]] | None = None  # for the next turns of the event loop
        self._out: list[bytes | memoryview] = []  # headers and payloads for the next write
        self._chunk_bytes = 0  # in `_out`
        self._chunks: deque[tuple[list[bytes | memoryview], int]] = (
            deque()
        )  # earlier writes, with their sizes
        self._flushing = False
        self._closing = False
        self._lost = False
        self._reason = ""

    # -- asyncio.Protocol ----------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.use(cast(asyncio.Transport, transport))
        self._owner.connection_opened(self)
        if self._closing:  # closed before the transport was connected, or by the owner just now
            self.transport.abort()
            return
        remaining_s = self.handshake.deadline - self._clock.monotonic()
        self._timer = PatientTimer(self._clock, max(0.0, remaining_s), self._expire)
        self._pace.handshakes[self] = transport
        self.handshake.connected(route_of(transport, has_tls=self._has_tls))
        self._push_handshake()

    def data_received(self, data: bytes) -> None:
        self.heard = True
        self.bytes_received += len(data)
        self._counters.bytes_received += len(data)
        if self._closing:
            return
        if self._parser is None:
            was_proven, events = self.handshake.proven, self.handshake.receive(data)
            if self.handshake.proven and not was_proven:
                self.grace_s = _GRACE * (self._clock.monotonic() - self._began)
                self.handshake.deadline += self.grace_s
            self._handshake_events(events)
        elif self._sink is None:
            self._hold(data)
        elif self._undelivered is None:
            self._deliver(self._parser.feed(data))
        else:
            self._undelivered += self._parser.feed(data)

    def eof_received(self) -> None:
        if not self._closing:
            self._reason = self._reason or "the peer closed the connection"
            self._handshake_events(self.handshake.eof())

    def connection_lost(self, exc: Exception | None) -> None:
        if self._undelivered is not None and not self._closing:  # what has arrived comes before the loss
            asyncio.get_running_loop().call_soon(self.connection_lost, exc)
            return
        self._stop_timer()
        if self._transport is None or self._lost:
            return
        self._lost = True
        was_closing = self._closing
        self._closing = True
        if exc is not None:
            self._reason = self._reason or f"the connection was lost: {exc}"
        reason = self._reason or "the connection was closed"
        if not was_closing:
            self._handshake_events(self.handshake.eof(), even_closing=True)
        self._forget_output()
        if self._sink is not None and not was_closing:
            self._sink.lane_over(self, reason)
        self._sink, self.on_writable = None, lambda: None
        self._owner.connection_closed(self, reason)

    def pause_writing(self) -> None:
        self.paused = True

    def resume_writing(self) -> None:
        self.paused = False
        self.flush()
        self.on_writable()

    # -- the transport -------------------------------------------------------------------------------------

    @property
    def transport(self) -> asyncio.Transport:
        assert self._transport is not None
        return self._transport

    @property
    def is_open(self) -> bool:
        return not (self._closing or self._transport is None or self._transport.is_closing())

    @property
    def frame_bytes_received(self) -> int:
        """What has arrived of the peer's `bytes_sent`."""
        return self.bytes_received - self._handshake_bytes

    def use(self, transport: asyncio.Transport) -> None:
        """Write to this transport from now on."""
        self._transport = transport
        # Only uvloop's does. That of asyncio joins the pieces.
        # A user's wrapper or subclass may depend on seeing each `write`.
        self._gathers = type(transport).__module__ == "uvloop.loop"

    def release(self) -> tuple[asyncio.Transport, bytes]:
        """End after the handshake, but leave the transport open. Returns it, and what has arrived since the handshake."""
        transport, held, reason = self.transport, b"".join(self._held), "its transport has another use"
        self._begin_closing(reason)
        self._transport = None
        self._owner.connection_closed(self, reason)
        return transport, held

    # -- the handshake -------------------------------------------------------------------------------------

    def certificate(self) -> dict[str, Any]:
        """The verified certificate of the peer. Empty if it has shown none."""
        return (self._transport and self._transport.get_extra_info("peercert")) or {}

    def advance(self, events: list[Event] | None = None) -> None:
        """Write the output of the handshake after its owner took a step. `events` are the results of that step."""
        self._handshake_events(events or [])

    def _handshake_events(self, events: list[Event], even_closing: bool = False) -> None:
        self._push_handshake()
        for event in events:
            if self._closing and not even_closing:
                return
            match event:
                case Encrypt():
                    self._encrypt(event)
                    continue
                case Opened(rest=rest):
                    self._stop_timer()
                    self._handshake_bytes = self.bytes_received - len(rest)
                    self._parser = FrameParser(1)  # a placeholder until `attach`; bytes are held meanwhile
                    if rest:
                        self._hold(rest)
                case Identified() if self.handshake.state is State.FAILED:
                    continue  # invalid data has followed the identity, so there is nothing to decide
                case Failed():
                    self._stop_timer()
            self._owner.handshake_event(self, event)

    def _encrypt(self, event: Encrypt) -> None:
        transport = EncryptedTransport(self.transport, self, Encryption(event.key, server=event.server))
        self.use(transport)
        self.handshake.encrypted()
        self._push_handshake()
        transport.data_received(event.rest)

    def _push_handshake(self) -> None:
        out = self.handshake.bytes_to_send()
        if out and self._transport is not None and not self._transport.is_closing():
            self._counters.bytes_sent += len(out)
            self._transport.write(out)

    def _expire(self) -> None:
        self._handshake_events(self.handshake.expire(self._clock.monotonic()))
        if not self._closing and self._parser is None:  # the peer has grace, or the timer fired early
            left_s = self.handshake.deadline - self._clock.monotonic()
            self._timer = self._clock.call_later(max(0.001, left_s), self._expire)

    def _stop_timer(self) -> None:
        self._pace.handshakes.pop(self, None)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _hold(self, data: bytes) -> None:
        self._held.append(data)
        if self._transport is not None and sum(map(len, self._held)) > _HELD_LIMIT_BYTES:
            self._transport.pause_reading()

    # -- receiving -----------------------------------------------------------------------------------------

    def attach(self, sink: FrameSink, *, frame_limit_bytes: int, frames_at_once: int = 16) -> None:
        """Deliver frames to `sink`, beginning with those that have already arrived. A turn of the loop ends only after `frames_at_once`."""
        self._frames_at_once = frames_at_once
        self._sink = sink
        self._parser = FrameParser(frame_limit_bytes)
        held, self._held = self._held, []
        if self._transport is not None and held and not self._transport.is_closing():
            self._transport.resume_reading()
        if held and not self._closing:
            self._deliver(self._parser.feed(b"".join(held)))

    def _deliver(self, frames: list[tuple[int, bytes]], share: float = 1.0) -> None:
        """Pass frames to the sink for some milliseconds, then write its replies. The rest follows in the next turns."""
        assert self._parser is not None and self._sink is not None
        parser, sink, counters = self._parser, self._sink, self._counters
        began = self._clock.monotonic()
        self.soon = self._after_read.append
        try:
            while True:
                for count, (channel, payload) in enumerate(frames, 1):
                    counters.frames_received += 1
                    sink.frame(self, channel, payload)
                    if self._closing:
                        return
                    timed = count % self._frames_at_once == 0 or channel == _NAMES  # those take milliseconds
                    if self.frames_held or (
                        timed
                        and (now := self._clock.monotonic()) > began + SLICE_S
                        and not self._goes_on(began, now, share)
                    ):
                        self._postpone(frames[count:])
                        return
                if not parser.backlog:
                    break
                frames = parser.feed(b"")
            if parser.error is not None:
                sink.lane_over(self, parser.error)
        finally:
            self.soon = self._next_turn
            while self._after_read:
                self._after_read.pop(0)()

    def _goes_on(self, began: float, now: float, share: float) -> bool:
        overtime = self.postponed.overtime
        return now <= began + SLICE_S * share and (overtime is None or overtime.allows(began, now))

    def after_read(self, callback: Callable[[], object]) -> None:
        """For the sink: call back when the frames of this turn have been delivered."""
        self._after_read.append(callback)

    def _postpone(self, frames: list[tuple[int, bytes]]) -> None:
        """Deliver these frames in the next turn, before more is read."""
        self._undelivered = frames
        self.postponed.count += 1
        asyncio.get_running_loop().call_soon(self._deliver_rest, self._clock.monotonic())
        if self._transport is not None and not self._transport.is_closing():
            self._transport.pause_reading()

    def _deliver_rest(self, since: float) -> None:
        rest, self._undelivered = self._undelivered, None
        self.postponed.count -= 1
        if self._closing or rest is None:
            return
        self.heard = True  # the peer is not silent: this node has not read what it has sent
        if self.frames_held:
            self._postpone(rest)
            return
        share = fair_share(self._clock.monotonic() - since, urgency=URGENT) / (1 + self.postponed.count)
        try:
            self._deliver(rest, max(1.0, share))
        except Exception:
            self.abort("a frame could not be handled")  # as asyncio does when `data_received` raises
            raise
        if self._undelivered is None and self._transport is not None and not self._transport.is_closing():
            self._transport.resume_reading()

    # -- sending -------------------------------------------------------------------------------------------

    def send(self, channel: int, *pieces: bytes | memoryview, more: bool = False) -> None:
        """Queue a frame whose payload has these pieces. It is written `soon`; with `more`, when the caller calls `flush`."""
        if self._closing:
            return
        if self.hybrid is not None and self.hybrid.last > self._stamped:
            self._stamped = self.hybrid.last
            self.send(Internal.CLOCK, STAMP.pack(self._stamped), more=True)
        size = sum(map(len, pieces))
        self._counters.frames_sent += 1
        self._out.append(HEADER.pack(size, channel))
        self._out += pieces
        self.queued_bytes += HEADER_BYTES + size
        self._chunk_bytes += HEADER_BYTES + size
        if self._chunk_bytes >= _CHUNK_BYTES:
            self.flush()
        elif not (more or self._flushing or self.paused):
            self.soon(self.flush)
            self._flushing = True

    def send_now(self, channel: int, payload: bytes | memoryview) -> None:
        """A faster `send` and `flush`."""
        transport, counters = self._transport, self._counters
        unstamped = self.hybrid is not None and self.hybrid.last > self._stamped
        if unstamped or self.queued_bytes or self.paused or self._closing or transport is None:
            self.send(channel, payload, more=True)
            self.flush()
        elif not transport.is_closing():
            frame = HEADER.pack(len(payload), channel) + payload
            transport.write(frame)
            self.bytes_sent += len(frame)
            counters.bytes_sent += len(frame)
            counters.frames_sent += 1
            counters.writes += 1

    def flush(self, *, everything: bool = False) -> None:
        """Write what is queued, until the transport's buffer is full. With `everything`, write beyond that."""
        self._flushing = False
        out, chunks, transport = self._out, self._chunks, self._transport
        if out:
            # Small pieces are joined, so that a million small frames do not wait as two million objects.
            gathered = self._gathers and self._chunk_bytes >= len(out) * _GATHERED_BYTES
            chunks.append((out if gathered else [b"".join(out)], self._chunk_bytes))
            self._out, self._chunk_bytes = [], 0
        while chunks and (everything or not self.paused) and transport and not transport.is_closing():
            pieces, size = chunks.popleft()
            self.queued_bytes -= size
            self.bytes_sent += size
            self._counters.bytes_sent += size
            self._counters.writes += 1
            if len(pieces) == 1:
                transport.write(pieces[0])
            else:
                transport.writelines(pieces)

    @property
    def transport_bytes(self) -> int:
        """Bytes in the transport's buffer, which the operating system has not accepted yet."""
        if self._transport is None or self._transport.is_closing():
            return 0
        return self._transport.get_write_buffer_size()

    def _forget_output(self) -> None:
        self._out.clear()
        self._chunks.clear()
        self.queued_bytes = self._chunk_bytes = 0

    # -- closing -------------------------------------------------------------------------------------------

    @property
    def closing(self) -> bool:
        return self._closing

    def close(self, reason: str, *, linger: bool = False) -> None:
        """Stop delivering frames, send what is queued within `close_s`, then close.

        With `linger`, the peer closes first. If it still sent something, the system would answer with a reset, and discard the rest.
        """
        if self._closing:
            return
        self._begin_closing(reason)
        if self._transport is None:
            return
        self.flush(everything=True)
        if not linger:
            self._transport.close()
        elif not self._transport.is_closing():
            self._transport.resume_reading()
        self._timer = self._clock.call_later(self._close_s, self._transport.abort)

    def abort(self, reason: str) -> None:
        """Stop delivering frames and close immediately. Queued data is lost."""
        if not self._closing:
            self._begin_closing(reason)
        self._forget_output()
        if self._transport is not None:
            self._transport.abort()

    def not_made(self, reason: str) -> None:
        """The attempt to connect failed or was cancelled, possibly after the transport was created.

        In that case uvloop closes the transport without calling `connection_lost`, so this method calls it.
        """
        self.abort(reason)
        self.connection_lost(None)

    def _begin_closing(self, reason: str) -> None:
        self._closing = True
        self._reason = self._reason or reason
        self._stop_timer()
        self._held.clear()
