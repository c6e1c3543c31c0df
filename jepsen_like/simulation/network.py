"""The simulated network: hosts, the links between them, and listening sockets.

    network = SimNetwork(loop, stream, trace)
    host = network.add_host("n1")
    port = HostNetwork(network, host, group)        # the `Network` port of one boot of one node

It owns the hosts and the links (`links.py`); connections are in `stream.py`. Faults change links and hosts: cut, hold,
latency, bandwidth, reset, half-open, slow reader, deaf server. Nothing crosses a blocked link. What happens depends
only on the calls made and on the random numbers of the stream.
"""

import asyncio
import errno
import logging
import ssl
from collections.abc import Callable
from contextvars import Context, copy_context
from dataclasses import dataclass
from typing import Any, Self

from quorate.core import Server
from quorate.core.runtime.ports import ServerTLS

from .errors import NotSimulated
from .hosts import Host, Listener
from .links import CONNECT_RETRY_S, LinkState, retry_at
from .loop import Group, SimLoop, current_group
from .stream import End
from .tape import Stream
from .trace import Trace

log = logging.getLogger("quorate.simulation")


class SimNetwork:
    """The hosts and links of one simulation. See the module docstring."""

    def __init__(self, loop: SimLoop, stream: Stream, trace: Trace) -> None:
        self.loop = loop
        self.draw = stream.random
        self.world = copy_context()
        self.hosts: dict[str, Host] = {}
        self.messages = 0
        self.bytes = 0
        self.connections = 0
        self._links: dict[tuple[str, str], LinkState] = {}
        self._trace = trace

    def add_host(self, name: str) -> Host:
        host = self.hosts[name] = Host(name, len(self.hosts) + 1)
        return host

    def link(self, source: str, target: str) -> LinkState:
        """Return the link from one host to another. No fault affects a host's link to itself."""
        link = self._links.get((source, target))
        if link is None:
            link = self._links[source, target] = LinkState(source, target)
        return link

    def links(self) -> list[LinkState]:
        """Return all links that have been requested so far."""
        return list(self._links.values())

    def delivered(self, now: float, source: Host, target: Host, data: bytes) -> None:
        """Count a delivery and add it to the trace. The pipes call this."""
        self.messages += 1
        self.bytes += len(data)
        self._trace.delivery(now, source.number, target.number, data)

    # -- faults on connections -----------------------------------------------------------------------------

    def reset(self, a: str, b: str) -> int:
        """Reset all connections between two hosts, at both ends. Returns how many."""
        return self._break(a, b, both=True)

    def half_open(self, a: str, b: str) -> int:
        """Drop `a`'s ends of its connections to `b`. `b` is not notified, even if it sends data. Returns how many."""
        return self._break(a, b, both=False)

    def _break(self, a: str, b: str, *, both: bool) -> int:
        ends = [end for end in self.hosts[a].ends if end.other.host.name == b]
        for end in ends:
            other = end.other
            end.out.die()
            end.into.die()
            end.lose(ConnectionResetError(errno.ECONNRESET, "Connection reset by peer"))
            if both and not other.closed:
                other.lose(ConnectionResetError(errno.ECONNRESET, "Connection reset by peer"))
        return len(ends)

    def kill(self, host: Host) -> None:
        """Close all sockets of a host, as its kernel does when the process is killed."""
        host.listeners.clear()
        host.forget_unheard()
        for end in list(host.ends):
            end.abandon()

    def power_off(self, host: Host) -> None:
        """Cut the power of a host. Its peers are not notified."""
        host.up = False
        host.listeners.clear()
        host.forget_unheard()
        for end in list(host.ends):
            end.vanish()

    def power_on(self, host: Host) -> None:
        """Restore the power of a host. It does not know its earlier connections, and resets them when a peer sends."""
        host.up = True
        waiting, host.waiting = host.waiting, []
        for tell in waiting:
            tell()

    # -- making connections --------------------------------------------------------------------------------

    def listen(
        self, host: Host, port: int, factory: Callable[[], asyncio.BaseProtocol], context: Context
    ) -> Listener:
        """Listen on a port (0: any free one). Raises `OSError` if it is in use."""
        if port == 0:
            port = host.new_port()
        if port in host.listeners:
            raise OSError(errno.EADDRINUSE, f"address already in use: ({host.name!r}, {port})")
        listener = host.listeners[port] = Listener(host, port, factory, context)
        return listener

    async def connect(
        self, host: Host, context: Context, factory: Callable[[], asyncio.BaseProtocol], to: str, port: int
    ) -> tuple[End, asyncio.BaseProtocol]:
        """Connect to a port of a host. Raises `OSError`.

        While there is no response, this waits, so the caller must set a timeout.
        """
        target = self.hosts.get(host.name if to in ("localhost", "127.0.0.1") else to)
        if target is None:
            raise OSError(
                errno.ENOENT, f"there is no host {to!r} in this simulation, only {', '.join(self.hosts)}"
            )
        there, back = self.link(host.name, target.name), self.link(target.name, host.name)
        while True:
            await self._passable(there, back, target)
            await self._travel(there)
            if not there.blocked and target.up:
                break  # otherwise this packet was lost
        listener = target.listeners.get(port)
        if listener is None:
            await self._travel(back)
            raise ConnectionRefusedError(errno.ECONNREFUSED, f"connect to ({to!r}, {port}) was refused")
        mine = End(self, host, host.new_port(), context)
        theirs = End(self, target, port, listener.context)
        End.join(self, mine, theirs)
        self.connections += 1
        try:
            target.heard(lambda: self._accept(listener, theirs))
            await self._travel(back)
            if back.blocked:
                await self._passable(back, back, host)
            if mine.closed:
                raise ConnectionResetError(errno.ECONNRESET, "Connection reset by peer")
            protocol = factory()
        except BaseException:
            mine.abort()
            raise
        mine.begin(protocol)
        return mine, protocol

    def _accept(self, listener: Listener, end: End) -> None:
        def made() -> None:
            if end.closed or listener.host.listeners.get(listener.port) is not listener:
                end.abort()
                return
            try:
                protocol = listener.factory()
            except BaseException:
                end.abort()
                raise
            end.accepted_by = listener
            end.begin(protocol)

        self.loop.call_soon(made, context=listener.context)

    async def _passable(self, there: LinkState, back: LinkState, target: Host) -> None:
        """Wait until the first packet of a connection can arrive and its response can return."""
        started = self.loop.now
        while there.blocked or back.blocked or not target.up:
            blocking = there if there.blocked else back if back.blocked else None
            healed: asyncio.Future[None] = self.loop.create_future()

            def tell(healed: asyncio.Future[None] = healed) -> None:
                if not healed.done():
                    healed.set_result(None)

            if blocking is not None:
                blocking.blocked_connects += 1
                blocking.connects.append(healed)
            (target if blocking is None else blocking).waiting.append(tell)
            await healed
            await self._until(retry_at(started, self.loop.now, CONNECT_RETRY_S))

    async def _travel(self, link: LinkState) -> None:
        await self._until(self.loop.now + link.latency_s + link.jitter_s * self.draw())

    async def _until(self, when: float) -> None:
        woken: asyncio.Future[None] = self.loop.create_future()

        def wake() -> None:
            if not woken.done():
                woken.set_result(None)

        timer = self.loop.call_at_world(when, wake, (), None)
        try:
            await woken
        finally:
            timer.cancel()

    # -- users' asyncio code -------------------------------------------------------------------------------

    async def create_connection(
        self, loop: SimLoop, factory: Callable[[], asyncio.BaseProtocol], host: str, port: int
    ) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
        """Implement `loop.create_connection` for code in a simulated process."""
        return await self.connect(self._here(), _context(), factory, host, port)

    async def create_server(
        self, loop: SimLoop, factory: Callable[[], asyncio.BaseProtocol], host: str, port: int
    ) -> asyncio.AbstractServer:
        """Implement `loop.create_server` for code in a simulated process."""
        return SimServer(self.listen(self._here(), port, factory, _context()))

    def _here(self) -> Host:
        group = current_group()
        if group is None:
            raise NotSimulated("a connection outside of a node (run the code in one, with sim.start())")
        return self.hosts[group.name]


def _context() -> Context:
    group = current_group()
    assert group is not None
    return group.context


class SimServer(asyncio.AbstractServer):
    """A listening socket, as asyncio's server."""

    def __init__(self, listener: Listener) -> None:
        self._listener = listener
        self._forever: asyncio.Future[None] | None = None
        self._served_forever = False

    def port(self) -> int:
        return self._listener.port

    @property
    def sockets(self) -> tuple["SimSocket", ...]:
        """The listening socket, for `getsockname`; empty after `close`."""
        return (SimSocket(self._listener),) if self.is_serving() else ()

    def close(self) -> None:
        self._listener.close()
        if self._forever is not None:
            self._forever.cancel()

    def close_clients(self) -> None:
        for end in self._clients():
            end.close()

    def abort_clients(self) -> None:
        for end in self._clients():
            end.abort()

    def _clients(self) -> list[End]:
        return [end for end in self._listener.host.ends if end.accepted_by is self._listener]

    async def wait_closed(self) -> None:
        """Wait until the server and its connections are closed.

        On a server that is closed already, uvloop does not wait for the connections, but asyncio's own loop does. The
        simulation cannot know which of them the program will use. So it returns, and gives advice.
        """
        if self.is_serving():
            while self.is_serving() or self._clients():
                self._listener.changed.clear()
                await self._listener.changed.wait()
            return
        await asyncio.sleep(0)
        self._advise_of_clients()

    def _advise_of_clients(self) -> None:
        count = sum(not end.is_closing() for end in self._clients())
        if count and not self._served_forever:  # at the end of `serve_forever`, asyncio closes them
            log.warning(
                "the closed server on port %d still has %s. On asyncio's own loop, `wait_closed()` and the end of `async with` wait "
                "for those, perhaps for ever. uvloop and the simulation do not. Close the connections first [advice]",
                self.port(),
                "1 open connection" if count == 1 else f"{count} open connections",
            )

    def get_loop(self) -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    def is_serving(self) -> bool:
        return self._listener.host.listeners.get(self._listener.port) is self._listener

    async def start_serving(self) -> None:
        """Do nothing: the server accepts connections from the start."""

    async def serve_forever(self) -> None:
        """Wait until cancelled, or until the server is closed, which raises `CancelledError` too, as in asyncio."""
        if self._forever is not None or not self.is_serving():
            raise RuntimeError(f"{self!r} is closed, or already in serve_forever()")
        self._forever = asyncio.get_running_loop().create_future()
        self._served_forever = True
        try:
            await self._forever
        finally:
            self._forever = None
            self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        self.close()
        self._advise_of_clients()


@dataclass(frozen=True, slots=True)
class SimPort:
    """A listening socket, as the `Server` of the `Network` port."""

    listener: Listener

    def port(self) -> int:
        return self.listener.port

    def close(self) -> None:
        self.listener.close()

    async def wait_closed(self) -> None:
        await asyncio.sleep(0)


@dataclass(frozen=True, slots=True)
class SimSocket:
    """The part of a listening socket that users of `SimServer.sockets` need."""

    listener: Listener

    def getsockname(self) -> tuple[str, int]:
        return (self.listener.host.name, self.listener.port)


class HostNetwork:
    """The `Network` port of one boot of one node."""

    def __init__(self, network: SimNetwork, host: Host, group: Group) -> None:
        self._network = network
        self._host = host
        self._group = group

    async def create_server(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        *,
        tls: ServerTLS | None = None,
    ) -> Server:
        """Listen on the node's own host; `host` is ignored. Raises `OSError`, and `NotSimulated` for TLS."""
        _refuse_tls(tls)
        return SimPort(self._network.listen(self._host, port, factory, self._group.context))

    async def create_connection(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        *,
        ssl_context: ssl.SSLContext | None = None,
    ) -> asyncio.Transport:
        """Connect to a host of the simulation. Raises `OSError`, and `NotSimulated` for TLS."""
        _refuse_tls(ssl_context)
        end, _ = await self._network.connect(self._host, self._group.context, factory, host, port)
        return end


def _refuse_tls(ssl_context: Any) -> None:
    if ssl_context is not None:
        raise NotSimulated("TLS (it uses its own random numbers)")
