"""Carries connections between two nodes that cannot reach each other. `ways.py` is the side that asks for it.

A node proves the cookie, and names a member. The relay connects to that member, and from then on only copies bytes. So the two ends
have their own TLS, handshake and heartbeats, and the member accepts the connection like any other.

One side is read only while the other takes the data, so a connection holds at most a read and a write buffer for each direction.
It shares no queue with the relay's own links.
"""

import asyncio
from typing import cast

from quorate.core.authentication.handshake import AcceptorHandshake, Refusal, State
from quorate.core.errors import ConfigError
from quorate.core.goals import reachable
from quorate.core.host.hurry import patient_timeout
from quorate.core.runtime.background import own_task
from quorate.core.runtime.ports import Timer
from quorate.core.values.address import NodeName

from .connection import Connection
from .endpoint import Endpoint

CONNECTIONS_LIMIT = 256  # two for each link, and those that are being made


class Relay:
    """That of one node."""

    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint = endpoint
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._connecting: dict[Connection, asyncio.Task[None]] = {}
        self.carried = 0  # connections, now

    def carry(self, connection: Connection, to: str) -> bool:
        """Finish the handshake of a connection when the member `to` is reached. Returns False if there is no room."""
        if len(self._tasks) >= CONNECTIONS_LIMIT:
            return False
        task = own_task(self._carry(connection, to), name=f"quorate relay to {to}")
        self._tasks[task], self._connecting[connection] = None, task
        task.add_done_callback(self._tasks.pop)
        return True

    def closed(self, connection: Connection) -> None:
        """An accepted connection has ended. If it has asked for a relay, that is not needed any more."""
        if (task := self._connecting.pop(connection, None)) is not None:
            task.cancel()

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _carry(self, connection: Connection, to: str) -> None:
        handshake, pipe = connection.handshake, _Pipe(self._endpoint)
        assert isinstance(handshake, AcceptorHandshake)
        try:
            refusal = await self._connect(pipe.far, to)
            self._connecting.pop(connection, None)
            if not connection.is_open or handshake.state is not State.DECIDING:
                return
            connection.advance(handshake.accept() if refusal is None else handshake.refuse(refusal))
            if refusal is None and connection.is_open:
                reachable("links: a node relays a connection")
                self.carried += 1
                try:
                    await pipe.run(connection.release()[0])
                finally:
                    self.carried -= 1
        finally:
            pipe.abort()

    async def _connect(self, far: "_End", to: str) -> Refusal | None:
        endpoint = self._endpoint
        try:
            address = NodeName.parse(to).address
            async with patient_timeout(endpoint.runtime.clock, endpoint.config.handshake_s):
                await endpoint.runtime.network.create_connection(lambda: far, address.host, address.port)
        except ConnectionRefusedError:
            return Refusal.NOTHING_LISTENS
        except OSError, UnicodeError, ConfigError:
            return Refusal.NOT_RELAYED
        return Refusal.NOT_RELAYED if far.transport is None else None


class _Pipe:
    """The two connections of a relayed one."""

    def __init__(self, endpoint: Endpoint) -> None:
        self.heard = False  # since the last look
        self.over = asyncio.Event()
        self.near, self.far = _End(self), _End(self)
        self.near.other, self.far.other = self.far, self.near
        self._clock = endpoint.runtime.clock
        self._silence_s = max(endpoint.config.stall_s, endpoint.config.handshake_s)
        self._timer: Timer | None = None

    async def run(self, near: asyncio.Transport) -> None:
        """Return when both connections are closed, or neither end sends anything, not even its heartbeats."""
        near.set_protocol(self.near)
        self.near.connection_made(near)
        self._timer = self._clock.call_later(self._silence_s, self._look)
        await self.over.wait()

    def _look(self) -> None:
        if self.heard:
            self.heard, self._timer = False, self._clock.call_later(self._silence_s, self._look)
        else:
            self.over.set()

    def abort(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        for end in (self.near, self.far):
            if end.transport is not None:
                end.transport.abort()


class _End(asyncio.Protocol):
    """One connection of a pipe. What it receives is written to the other."""

    other: "_End"

    def __init__(self, pipe: _Pipe) -> None:
        self._pipe = pipe
        self.transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        if (onward := self._onward()) is not None:
            self._pipe.heard = True
            onward.write(data)

    def pause_writing(self) -> None:
        if (source := self._onward()) is not None:
            source.pause_reading()

    def resume_writing(self) -> None:
        if (source := self._onward()) is not None:
            source.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        self.transport = None
        if self.other.transport is None:
            self._pipe.over.set()
        elif (rest := self._onward()) is not None:
            rest.resume_reading()  # TLS has to read the other side's end
            rest.close()

    def _onward(self) -> asyncio.Transport | None:
        transport = self.other.transport
        return None if transport is None or transport.is_closing() else transport
