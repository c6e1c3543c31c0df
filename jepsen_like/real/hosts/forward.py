"""Passes the connections to a local port on to another address, through a `Network`.

A database client opens its own sockets. If it connects to a `Forward`, the faults of that network affect it too:

    async with Forward(network, "10.0.0.1", 2379) as forward:
        client = connect("127.0.0.1", forward.port)
"""

import asyncio
from types import TracebackType
from typing import Self, cast

from quorate.core import Network, RealNetwork, Server


class Forward:
    """Listens `at` an address, and connects each client to `host:port` through `network`."""

    def __init__(
        self, network: Network, host: str, port: int, *, at: tuple[str, int] = ("127.0.0.1", 0)
    ) -> None:
        self._at = at
        self._network = network
        self._target = host, port
        self._server: Server | None = None
        self._connecting: set[asyncio.Task[None]] = set()
        self._ends: set[_End] = set()

    @property
    def port(self) -> int:
        """Where clients connect."""
        assert self._server is not None, "use `async with`"
        return self._server.port()

    async def __aenter__(self) -> Self:
        self._server = await RealNetwork().create_server(self._accept, *self._at)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._server is not None
        self._server.close()
        for task in self._connecting:
            task.cancel()
        for end in list(self._ends):
            end.close()
        await self._server.wait_closed()

    def _accept(self) -> asyncio.Protocol:
        here, there = _End(self._ends), _End(self._ends)
        here.other, there.other = there, here
        task = asyncio.ensure_future(self._connect(here, there))
        self._connecting.add(task)
        task.add_done_callback(self._connecting.discard)
        return here

    async def _connect(self, here: "_End", there: "_End") -> None:
        try:
            await self._network.create_connection(lambda: there, *self._target)
        except OSError:
            here.close()


class _End(asyncio.Protocol):
    """One end of a forwarded connection. What it receives leaves at the other end."""

    other: "_End"

    def __init__(self, ends: "set[_End]") -> None:
        self._ends = ends
        self._transport: asyncio.Transport | None = None
        self._early: list[bytes] = []  # received before this end was connected
        self._closed = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # that of uvloop only has the same methods
        self._ends.add(self)
        early, self._early = self._early, []
        for data in early:
            self._transport.write(data)
        if self._closed:
            self._transport.close()

    def data_received(self, data: bytes) -> None:
        self.other.write(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._ends.discard(self)
        self._closed = True
        self.other.close()

    def pause_writing(self) -> None:
        if self.other._transport is not None:
            self.other._transport.pause_reading()

    def resume_writing(self) -> None:
        if self.other._transport is not None and not self.other._closed:
            self.other._transport.resume_reading()

    def write(self, data: bytes) -> None:
        if self._transport is None:
            self._early.append(data)
        elif not self._closed:
            self._transport.write(data)

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            if self._transport is not None:
                self._transport.close()
