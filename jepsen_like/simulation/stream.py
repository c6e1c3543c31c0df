"""A simulated TCP connection: two ends, and a pipe in each direction.

A `Pipe` carries what one end writes to the other, in order: pieces of data, and possibly an end of stream (`FIN`) or a
reset at the end. It owns the data in transit. An `End` is the `asyncio.Transport` that a protocol uses, and also the
connection's state in the kernel of its host. Like a socket, it outlives its process until the peer has been notified.

Bytes are never lost, repeated or reordered inside a stream. Protocols are only called in their own process's context.
"""

import asyncio
import errno
from collections import deque
from collections.abc import Callable
from contextvars import Context
from typing import Any, Literal, Protocol

from quorate.core.runtime.ports import SIMULATED

from .links import RETRANSMIT_S, LinkState, retry_at
from .loop import SimLoop

WINDOW_BYTES = 256 * 1024  # how much can be in transit in one direction, as in the kernel's two buffers
HIGH_BYTES = 64 * 1024
SPLIT_CHANCE = 1 / 64  # that a piece of data arrives in two parts
SLOW_READ_S = 0.1  # a slow reader takes as many bytes at a time as its rate allows in this time

FIN: Literal["fin"] = "fin"
RST: Literal["rst"] = "rst"
Piece = bytes | Literal["fin", "rst"]


class HostState(Protocol):
    """The part of a host that its connections use."""

    name: str
    up: bool
    read_bytes_s: float | None
    read_free_at: float
    slow_bytes: int
    ends: dict["End", None]
    waiting: list[Callable[[], None]]


class Acceptor(Protocol):
    """The part of a listener that its connections use."""

    changed: asyncio.Event


class Wires(Protocol):
    """The part of the network that a connection uses."""

    loop: SimLoop
    world: Context

    def link(self, source: str, target: str) -> LinkState: ...

    def draw(self) -> float: ...

    def delivered(self, now: float, source: Any, target: Any, data: bytes) -> None: ...


class Pipe:
    """One direction of a connection, from `source` to `target`."""

    __slots__ = (
        "_acked",
        "_draw",
        "_link",
        "_loop",
        "_network",
        "_queue",
        "_since",
        "_timer",
        "_waits",
        "lost",
        "source",
        "target",
        "unacked",
    )

    def __init__(self, network: Wires, link: LinkState, source: "End", target: "End") -> None:
        self._network = network
        self._loop = network.loop
        self._draw = network.draw
        self._link = link
        self.source = source
        self.target = target
        self.unacked = 0
        self.lost = False  # nothing gets through any more, and neither end is notified
        self._acked = 0  # bytes delivered, but not yet acknowledged to the sender
        # Pieces in their order, each with the earliest time at which it may arrive.
        self._queue: deque[tuple[float, Piece]] = deque()
        self._timer: asyncio.Handle | None = None
        self._waits = False  # blocked by a link or a host, which calls back when it is available again
        self._since: float | None = None  # when the first blocked piece should have arrived

    def push(self, piece: Piece) -> None:
        """Send a piece. Data counts as unacknowledged until the sender knows that it was delivered."""
        data = type(piece) is bytes
        size = len(piece)
        if data:
            self.unacked += size
        if self.lost:
            return
        link, draw = self._link, self._draw
        now = self._loop.now
        at = now + link.latency_s + link.jitter_s * draw()
        if data:
            if link.bandwidth_bytes_s is not None:
                link.free_at = max(now, link.free_at) + size / link.bandwidth_bytes_s
                at += link.free_at - now
            if link.slowed:
                link.delayed_bytes += size
            if self._waits and link.blocked:
                link.held_bytes += size
            if size > 1 and draw() < SPLIT_CHANCE:
                assert isinstance(piece, bytes)
                cut = 1 + int(draw() * (size - 1))
                self._queue.append((at, piece[:cut]))
                piece = piece[cut:]
                at += link.jitter_s * draw()
        self._queue.append((at, piece))
        if self._timer is None and not self._waits:
            self._arm(self._queue[0][0])

    def push_reset(self) -> None:
        """Send one reset, because the source's kernel has dropped the connection. It will retransmit nothing."""
        if self._link.cuts:
            self.clear()
        else:
            self.push(RST)

    def unread(self) -> bool:
        """Whether data has arrived that the target's process has not read."""
        if not self._queue or self._waits or self._link.blocked:
            return False
        at, piece = self._queue[0]
        return at <= self._loop.now and piece.__class__ is bytes

    def clear(self) -> None:
        """Lose everything in transit."""
        self._queue.clear()
        self._disarm()

    def die(self) -> None:
        """Lose everything in transit and everything sent later, without notice."""
        self.lost = True
        self.clear()

    def resume(self) -> None:
        """Continue, because the target reads again, or because it is closed and its kernel responds instead."""
        self._disarm()
        if self._queue and not self._waits:
            self._arm(self._queue[0][0])

    def _disarm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _arm(self, at: float) -> None:
        target, loop = self.target, self._loop
        context = self._network.world if target.closed else target.context
        self._timer = loop.call_at_world(at if at > loop.now else loop.now, self._fire, (), context)  # noqa: FURB136 -- `max` is slow

    def _fire(self) -> None:
        """Deliver the pieces that are due, unless something blocks them."""
        self._timer = None
        queue, link, target = self._queue, self._link, self.target
        now = self._loop.now
        while queue and self._timer is None:
            at, piece = queue[0]
            if at > now:
                self._arm(at)
            elif link.cuts or link.holds:
                if not self._lose_reset(piece):
                    link.held_bytes += sum(len(piece) for _, piece in queue if piece.__class__ is bytes)
                    self._wait(link.waiting, now, again=link.cuts > 0)
                return
            elif not target.host.up:  # when it is back, it will not know this connection
                if not self._lose_reset(piece):
                    self._wait(target.host.waiting, now, again=True)
                return
            elif target.closed:
                self._refuse(piece, now)
                return
            elif type(piece) is bytes and target.reads():
                self._deliver(piece, now)
            elif piece is RST:
                self.clear()
                target.lose(ConnectionResetError(errno.ECONNRESET, "Connection reset by peer"))
            elif not target.reads():
                return  # `resume` continues
            else:
                queue.popleft()
                target.peer_finished()

    def _deliver(self, piece: bytes, now: float) -> None:
        queue, target = self._queue, self.target
        host = target.host
        if host.read_bytes_s is not None:
            if host.read_free_at > now + 1e-9:
                self._arm(host.read_free_at)
                return
            bite = max(1, int(host.read_bytes_s * SLOW_READ_S))
            if len(piece) > bite:
                queue[0] = (queue[0][0], piece[bite:])
                piece = piece[:bite]
            else:
                queue.popleft()
            host.read_free_at = now + len(piece) / host.read_bytes_s
            host.slow_bytes += len(piece)
            self._timer = self._loop.call_soon(self._read_on, context=target.context)
        else:
            queue.popleft()
        self._since = None
        back = target.out._link
        if self._acked or back.cuts or back.holds or self.source.waits_for_room:
            self._delivered(len(piece))
        else:  # the usual case of it
            self.unacked -= len(piece)
        self._link.delivered += 1
        self._network.delivered(now, self.source.host, host, piece)
        protocol: Any = target.protocol
        try:
            protocol.data_received(piece)
        except SystemExit, KeyboardInterrupt:
            raise
        except BaseException as error:  # noqa: BLE001 -- it closes the connection, as in asyncio's transports
            target.fail(error)

    def _read_on(self) -> None:
        """Let a slow reader take the next piece after those of other connections that wait already."""
        self._timer = None
        if self._queue:
            self._arm(max(self._queue[0][0], self.target.host.read_free_at))

    def _refuse(self, piece: Piece, now: float) -> None:
        """Respond to a piece for a closed connection, as the target's kernel does."""
        back = self.target.out
        if piece.__class__ is not bytes or self.source.closed:
            self.clear()
        elif back._link.blocked:  # the source gets no response, and retransmits until it does
            self._wait(back._link.waiting, now, again=True)
        else:
            self.clear()
            back.push_reset()

    def _lose_reset(self, piece: Piece) -> bool:
        """Drop a reset that meets a cut or a host without power, because it is sent only once. A hold delays it."""
        if piece is RST and (self._link.cuts or not self.target.host.up):
            self.clear()
            return True
        return False

    def _wait(self, waiting: list[Callable[[], None]], now: float, *, again: bool) -> None:
        """Continue when called back by `waiting`: immediately, or with `again`, at the next retransmission."""
        if self._since is None:
            self._since = now
        self._waits = True

        def whole() -> None:
            self._waits = False
            if self._queue and self._timer is None:
                now = self._loop.now
                since = now if self._since is None else self._since
                self._arm(retry_at(since, now, RETRANSMIT_S) if again else now)

        waiting.append(whole)

    def _delivered(self, size: int) -> None:
        """Acknowledge data to the sender, now or when the link back is no longer blocked."""
        self._acked += size
        back = self.target.out._link
        if not (back.cuts or back.holds):
            self._acknowledge()
        elif self._acked == size:
            back.waiting.append(self._acknowledge)

    def _acknowledge(self) -> None:
        acked, self._acked = self._acked, 0
        self.unacked -= acked
        source = self.source
        if source.waits_for_room and not source.closed:
            self._loop.call_soon(source.room, context=source.context)


class End(asyncio.Transport):
    """One end of a connection, at `host`, for a process that runs in `context`."""

    def __init__(self, network: Wires, host: HostState, port: int, context: Context) -> None:
        super().__init__()
        self._network = network
        self.host = host
        self.port = port
        self.context = context
        self.accepted_by: Acceptor | None = None  # the listener, at a server's end
        self.closed = False  # the kernel has closed the socket
        self.reading_paused = False
        self.waits_for_room = False
        self.protocol: asyncio.BaseProtocol | None = None
        self.out: Pipe = None  # type: ignore[assignment]  # `join` sets them
        self.into: Pipe = None  # type: ignore[assignment]
        self._buffer: deque[bytes] = deque()  # data that does not fit into the pipe yet
        self._buffered = 0
        self._high = HIGH_BYTES
        self._low = HIGH_BYTES // 4
        self._writing_paused = False
        self._closing = False
        self._eof = False  # nothing more may be written
        self._finished = False  # FIN has been sent

    @staticmethod
    def join(network: Wires, a: "End", b: "End") -> None:
        """Connect two ends."""
        a.out = b.into = Pipe(network, network.link(a.host.name, b.host.name), a, b)
        b.out = a.into = Pipe(network, network.link(b.host.name, a.host.name), b, a)
        a.host.ends[a] = b.host.ends[b] = None

    @property
    def other(self) -> "End":
        return self.out.target

    # -- asyncio's side ------------------------------------------------------------------------------------

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "peername":
            return (self.other.host.name, self.other.port)
        if name == "sockname":
            return (self.host.name, self.port)
        if name == SIMULATED:
            return True
        return default

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self.protocol = protocol

    def get_protocol(self) -> asyncio.BaseProtocol:
        assert self.protocol is not None
        return self.protocol

    def is_closing(self) -> bool:
        return self._closing

    def is_reading(self) -> bool:
        return not self.reading_paused and not self._closing

    def reads(self) -> bool:
        """Whether there is a process that accepts data."""
        return not self.reading_paused and not self._closing and self.protocol is not None

    def pause_reading(self) -> None:
        self.reading_paused = True

    def resume_reading(self) -> None:
        if self.reading_paused:
            self.reading_paused = False
            self.into.resume()

    def begin(self, protocol: asyncio.BaseProtocol) -> None:
        """Give the connection to the process. An exception of the protocol closes it."""
        self.protocol = protocol
        try:
            protocol.connection_made(self)
        except SystemExit, KeyboardInterrupt:
            raise
        except BaseException as error:  # noqa: BLE001 -- the loop's handler decides
            self.fail(error)
            return
        self.into.resume()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._high = high if high is not None else (HIGH_BYTES if low is None else 4 * low)
        self._low = low if low is not None else self._high // 4

    def get_write_buffer_limits(self) -> tuple[int, int]:
        return self._low, self._high

    def get_write_buffer_size(self) -> int:
        return self._buffered

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if type(data) is not bytes:
            data = bytes(memoryview(data))
        if self._eof:
            raise RuntimeError("Cannot call write() after write_eof()")
        if self._closing or not data:
            return
        if not self._buffer:
            room = WINDOW_BYTES - self.out.unacked
            if room >= len(data):
                self.out.push(data)
                return
            if room > 0:
                self.out.push(data[:room])
                data = data[room:]
        self._buffer.append(data)
        self._buffered += len(data)
        self.waits_for_room = True
        if self._buffered > self._high and not self._writing_paused:
            self._writing_paused = True
            self.get_protocol().pause_writing()

    def writelines(self, list_of_data: Any) -> None:
        self.write(b"".join(list_of_data))

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        if not self._eof and not self._closing:
            self._eof = True
            self._drained()

    def close(self) -> None:
        """Close after everything written was sent. Nothing more is read."""
        if not self._closing:
            self._closing = True
            self._drained()

    def abort(self) -> None:
        """Close immediately. The peer gets a reset."""
        self._closing = True
        if not self.closed:
            self._drop_buffer()
            self.out.push_reset()
            self._soon_over(None)

    # -- the kernel's side ---------------------------------------------------------------------------------

    def room(self) -> None:
        """Send buffered data, because the peer has read some."""
        if self.closed:
            return
        buffer = self._buffer
        while buffer and (room := WINDOW_BYTES - self.out.unacked) > 0:
            data = buffer.popleft()
            if len(data) > room:
                buffer.appendleft(data[room:])
                data = data[:room]
            self._buffered -= len(data)
            self.out.push(data)
        self._drained()
        if self._writing_paused and self._buffered <= self._low and not self.closed:
            self._writing_paused = False
            self.get_protocol().resume_writing()

    def _drained(self) -> None:
        """If the buffer is empty, do the close or the end of stream that was requested."""
        if self._buffer or self.closed:
            return
        self.waits_for_room = False
        if self._closing:
            self._release()
            self._soon_over(None)
        elif self._eof:
            self._finish()

    def _release(self) -> None:
        """Close the socket. The peer gets a FIN, or a reset if data from it was not read (RFC 2525, 2.17)."""
        if self.into.unread():
            self.out.push_reset()
        else:
            self._finish()

    def _finish(self) -> None:
        if not self._finished:
            self._finished = True
            self.out.push(FIN)

    def _drop_buffer(self) -> None:
        self._buffer.clear()
        self._buffered = 0

    def peer_finished(self) -> None:
        """Handle the peer's end of stream."""
        try:
            keep = self.protocol.eof_received() if isinstance(self.protocol, asyncio.Protocol) else None
        except SystemExit, KeyboardInterrupt:
            raise
        except BaseException as error:  # noqa: BLE001 -- it closes the connection, as in asyncio's transports
            self.fail(error)
            return
        if not keep:
            self.close()

    def fail(self, error: BaseException) -> None:
        """Close the connection after an exception of the protocol, and report it to the loop's exception handler."""
        self._network.loop.call_exception_handler(
            {
                "message": f"a protocol raised {type(error).__name__}: {error}",
                "exception": error,
                "transport": self,
                "protocol": self.protocol,
            }
        )
        if not self.closed:
            self._release()
            self.lose(error if isinstance(error, Exception) else None)

    def lose(self, error: Exception | None) -> None:
        """End the connection at this end, immediately."""
        self._closing = True
        if not self.closed:
            self._drop_buffer()
            self._soon_over(error)

    def _soon_over(self, error: Exception | None) -> None:
        self.forget()
        self._network.loop.call_soon(self._over, error, context=self.context)

    def _over(self, error: Exception | None) -> None:
        protocol, self.protocol = self.protocol, None
        if protocol is not None:
            protocol.connection_lost(error)

    def forget(self) -> None:
        """Remove the connection from the kernel of this host."""
        self.closed = self._closing = True
        self.host.ends.pop(self, None)
        if self.accepted_by is not None:
            self.accepted_by.changed.set()
        self.into.resume()

    def abandon(self) -> None:
        """Close the socket of a killed process, as its kernel does."""
        self._drop_buffer()
        self._release()
        self.forget()

    def vanish(self) -> None:
        """Drop the connection, because this machine lost power. Data in transit is lost; the peer is not notified."""
        self._drop_buffer()
        self.forget()
        self.out.clear()
