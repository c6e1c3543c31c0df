"""A network of TCP proxies in this process. It needs no privileges.

The proxy listens on 127.0.0.1 at each port of each machine. The node listens at the same port of another loopback
address. `owners.py` finds the machine that a connection comes from.

It differs from a real network, because the kernel completes handshakes and acknowledges data for the proxy:

- `connect` always succeeds. If the target does not listen, the connection is then reset.
- A connection that is made during a cut reaches its target after the cut, unless the dialler has closed it by then.
- A cut holds data and closes. They arrive as soon as it ends, even if their sender died long before.
- A one-way cut never stalls the other direction.
- TCP's keepalive and retransmission timers never expire.
"""

import asyncio
import random
import socket
import struct
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Literal, cast

from quorate.core import Address
from quorate.jepsen_like.real.errors import HarnessError

from .backend import PORTS, Ability, Backend, Counts, Link, Shape
from .owners import Owners, Stranger

_FRONT = "127.0.0.1"
_WINDOW_BYTES = 1 << 20  # a connection stops reading when it holds this much in one direction
_SLOW_WINDOW_BYTES = 1 << 12  # the same for a slow reader
_KERNEL_BYTES = 1 << 17  # the receive buffer of each socket, which would otherwise grow to megabytes
_CHUNK_BYTES = 128  # the memory that a chunk takes apart from its data
_SLICE_S = 0.02  # a throttled connection sends for this long, then the next one has its turn


class ProxyNetwork(Backend):
    """Passes each connection through a proxy on the running event loop."""

    name = "proxy"

    def __init__(self, nodes: Sequence[str]) -> None:
        super().__init__(nodes)
        self._owners = Owners(nodes)
        self._back = _second_loopback()
        self._ports: dict[str, list[int]] = {node: [] for node in nodes}
        self._servers: list[asyncio.Server] = []
        self._wires = {(a, b): _Wire() for a in nodes for b in nodes if a != b}
        # For connections of unknown source: these are cut if any link to (or from) the node is.
        self._unknown = {node: (_Wire(), _Wire()) for node in nodes}
        self._ends: set[_End] = set()
        self._joining: set[asyncio.Task[None]] = set()
        self._reshaped: asyncio.Future[None]  # completed and replaced by each `shape`

    @classmethod
    def unavailable(cls) -> str | None:
        if _second_loopback() is None:
            return "Neither 127.0.0.2 nor ::1 is a local address. Add one of them to the loopback interface."
        return None

    def abilities(self) -> frozenset[Ability]:
        return frozenset({"cut", "delay", "bandwidth", "slow-reader", "reset"})

    async def open(self) -> None:
        if self._back is None:
            raise HarnessError(f"The proxy network is not available. {self.unavailable()}")
        self._reshaped = asyncio.get_running_loop().create_future()
        try:
            for node in self.nodes:
                while len(self._ports[node]) < PORTS:
                    await self._listen(node)
        except OSError as error:
            raise HarnessError(f"The proxy cannot listen on {_FRONT}: {error}") from error

    async def close(self) -> None:
        servers, self._servers = self._servers, []
        for server in servers:
            server.close()
        while self._joining or self._ends:
            for task in self._joining:
                task.cancel()
            for end in list(self._ends):
                end.abort()
            await asyncio.sleep(0)  # an aborted socket is closed in the next iteration

    def address(self, node: str, port: int = 0) -> Address:
        return Address(_FRONT, self._ports[node][port])

    def listen_host(self, node: str) -> str:
        assert self._back is not None, "the network is not open"
        return self._back

    def command(self, node: str, argv: Sequence[str]) -> list[str]:
        return self._owners.command(node, argv)

    def started(self, node: str, pid: int) -> None:
        self._owners.add(node, pid)

    async def shape(self, shapes: Mapping[Link, Shape]) -> None:
        if any(shape.loss for shape in shapes.values()):
            raise HarnessError("The proxy network cannot lose packets. Use the netns network.")
        for link, wire in self._wires.items():
            wire.reshape(shapes.get(link, Shape()))
        cuts = [link for link, wire in self._wires.items() if wire.shape.cut]
        for node, (inward, outward) in self._unknown.items():
            inward.reshape(Shape(cut=any(b == node for _, b in cuts)))
            outward.reshape(Shape(cut=any(a == node for a, _ in cuts)))
        self._reshaped.set_result(None)
        self._reshaped = asyncio.get_running_loop().create_future()
        for end in list(self._ends):
            end.pump()

    async def reset(self, a: str, b: str) -> int:
        wire = self._wires.get((a, b))
        ends = [end for end in self._ends if end.wire is wire and end.other and not end.aborted]
        for end in ends:
            assert end.other is not None
            end.abort()
            end.other.abort()
        return len(ends)

    async def counts(self) -> Mapping[Link, Counts]:
        return {
            link: Counts(blocked=wire.blocked, delayed=wire.delayed, throttled=wire.throttled)
            for link, wire in self._wires.items()
            if wire.blocked or wire.delayed or wire.throttled
        }

    async def _listen(self, node: str) -> None:
        """Add a port to the node, unless it is taken on the node's address. The listener reserves it."""
        front = socket.create_server((_FRONT, 0))
        front.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _KERNEL_BYTES)
        port = front.getsockname()[1]
        if not _can_bind(self.listen_host(node), port):
            front.close()
            return
        loop = asyncio.get_running_loop()
        self._servers.append(await loop.create_server(lambda: self._accept(node, port), sock=front))
        self._ports[node].append(port)

    def _accept(self, node: str, port: int) -> "_End":
        near = _End(self._ends)
        task = asyncio.ensure_future(self._join(near, node, port))
        self._joining.add(task)
        task.add_done_callback(self._joining.discard)
        return near

    async def _join(self, near: "_End", node: str, port: int) -> None:
        """Connect an accepted connection to its target, when no cut is between them."""
        dialler = await near.peer
        if dialler is None or not self._servers:
            near.abort()
            return
        source = await self._owners.source(dialler[:2], (_FRONT, port))
        if source is Stranger.UNKNOWN:
            there, back = self._unknown[node]
        elif source is Stranger.OUTSIDE or source == node:
            there, back = _Wire(), _Wire()
        else:
            there, back = self._wires[source, node], self._wires[node, source]
        near.wire = there
        if there.shape.cut or back.shape.cut:
            (there if there.shape.cut else back).blocked += 1
            while (there.shape.cut or back.shape.cut) and not near.ended.done():
                await asyncio.wait([self._reshaped, near.ended], return_when=asyncio.FIRST_COMPLETED)
            if near.ended.done():
                near.abort()
                return
        far = _End(self._ends)
        far.wire = back
        try:
            await asyncio.get_running_loop().create_connection(lambda: far, self.listen_host(node), port)
        except OSError:
            near.abort()
            return
        near.other, far.other = far, near
        near.pump()
        far.pump()


@dataclass(slots=True, eq=False)
class _Wire:
    """One direction of a link. All its connections share the bandwidth."""

    shape: Shape = field(default_factory=Shape)
    free_at: float = 0.0  # when the bytes that were promised so far have been sent
    blocked: int = 0
    delayed: int = 0
    throttled: int = 0

    def reshape(self, shape: Shape) -> None:
        if shape != self.shape:
            self.shape, self.free_at = shape, 0.0

    def rate(self) -> float | None:
        rates = self.shape.bytes_per_s, self.shape.read_bytes_per_s
        return min((rate for rate in rates if rate is not None), default=None)


@dataclass(slots=True)
class _Chunk:
    data: memoryview | Literal["close", "reset"]
    arrived: float
    jitter: float  # the share of the link's jitter that applies


class _End(asyncio.Protocol):
    """One socket of a proxied connection. What it receives crosses `wire` and leaves through `other`, in order."""

    def __init__(self, ends: "set[_End]") -> None:
        self._ends = ends
        self._loop = asyncio.get_running_loop()
        self.wire = _Wire()
        self.other: _End | None = None
        self.peer: asyncio.Future[tuple[str, int] | None] = self._loop.create_future()
        self.ended: asyncio.Future[None] = self._loop.create_future()  # nothing more will be received
        self.aborted = False
        self._transport: asyncio.Transport
        self._chunks: deque[_Chunk] = deque()
        self._held_bytes = 0
        self._turn: tuple[Shape, float, int] | None = None  # under this shape, at this time, so many bytes
        self._timer: asyncio.TimerHandle | None = None
        self._writable = True
        self._drained = False  # the close has been passed on

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # that of uvloop only has the same methods
        self._ends.add(self)
        self._set_option(socket.SOL_SOCKET, socket.SO_RCVBUF, struct.pack("i", _KERNEL_BYTES))
        self._set_option(socket.IPPROTO_TCP, socket.TCP_NODELAY, struct.pack("i", 1))
        if self.peer.cancelled():
            self.abort()
        else:
            self.peer.set_result(transport.get_extra_info("peername"))

    def data_received(self, data: bytes) -> None:
        self._held_bytes += len(data) + _CHUNK_BYTES
        self._hold(memoryview(data))

    def eof_received(self) -> bool:
        self._hold("close")
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        self._writable = True
        if exc is None or self.aborted:
            self._forget()
            return
        if self.wire.shape.cut:  # a socket that was reset does not retransmit
            self._chunks.clear()
        self._hold("reset")
        if self.other is not None:
            self.other.pump()

    def pause_writing(self) -> None:
        self._writable = False

    def resume_writing(self) -> None:
        self._writable = True
        if self.other is not None:
            self._loop.call_soon(self.other.pump)  # a transport must not be closed from within this callback

    def abort(self) -> None:
        """Reset this socket, and discard what it has received."""
        self.aborted = True
        self._set_option(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self._transport.abort()
        self._forget()

    def pump(self) -> None:
        """Pass on what is due. Read on only while there is room."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        other, shape = self.other, self.wire.shape
        if other is not None and other.aborted and not self.aborted:
            self.abort()
        while self._chunks and other is not None and other._writable and not shape.cut:
            if (wait_s := self._pass_first(other)) > 0:
                self._timer = self._loop.call_later(max(wait_s, 0.001), self.pump)
                break
        if not self.ended.done() and not self._transport.is_closing():
            if self._held_bytes < (_WINDOW_BYTES if shape.read_bytes_per_s is None else _SLOW_WINDOW_BYTES):
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()

    def _hold(self, data: memoryview | Literal["close", "reset"]) -> None:
        if isinstance(data, str) and not self.ended.done():
            self.ended.set_result(None)
        self.wire.blocked += self.wire.shape.cut
        self._chunks.append(_Chunk(data, self._loop.time(), random.random()))
        self.pump()

    def _pass_first(self, other: "_End") -> float:
        """Pass on the first chunk or a slice of it, and return 0. If it is too early, return the time to wait."""
        chunk, wire, now = self._chunks[0], self.wire, self._loop.time()
        delay_s = wire.shape.delay_s + chunk.jitter * wire.shape.jitter_s
        if now < chunk.arrived + delay_s:
            return chunk.arrived + delay_s - now
        if isinstance(chunk.data, str):
            self._chunks.popleft()
            self._pass_end(other, reset=chunk.data == "reset")
            return 0
        size = len(chunk.data)
        if (rate := wire.rate()) is not None:
            if self._turn is None or self._turn[0] is not wire.shape:
                size = min(size, max(1, int(rate * _SLICE_S)))
                wire.free_at = max(wire.free_at, chunk.arrived, now - _SLICE_S) + size / rate
                wire.throttled += 1
                self._turn = wire.shape, wire.free_at, size
            _, at, size = self._turn
            if now < at:
                return at - now
        self._turn = None
        data, chunk.data = chunk.data[:size], chunk.data[size:]
        self._held_bytes -= size
        if not chunk.data:
            self._chunks.popleft()
            self._held_bytes -= _CHUNK_BYTES
            wire.delayed += delay_s > 0
        if not other._transport.is_closing():
            other._transport.write(data)
        return 0

    def _pass_end(self, other: "_End", *, reset: bool) -> None:
        self._drained = True
        if reset:
            self.abort()
            other.abort()
        elif other._drained:
            self._transport.close()
            other._transport.close()
        elif not other._transport.is_closing():
            with suppress(OSError):  # the socket was reset, which its reader will report
                other._transport.write_eof()

    def _forget(self) -> None:
        self._ends.discard(self)
        self._chunks.clear()
        if self._timer is not None:
            self._timer.cancel()
        if not self.ended.done():
            self.ended.set_result(None)

    def _set_option(self, level: int, option: int, value: bytes) -> None:
        if not self._transport.is_closing():
            with suppress(OSError):  # macOS refuses if the socket was reset
                self._transport.get_extra_info("socket").setsockopt(level, option, value)


def _second_loopback() -> str | None:
    return next((host for host in ("127.0.0.2", "::1") if _can_bind(host, 0)), None)


def _can_bind(host: str, port: int) -> bool:
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.bind((host, port))
    except OSError:
        return False
    return True
