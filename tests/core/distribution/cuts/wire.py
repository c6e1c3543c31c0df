"""A TCP proxy between two nodes, which holds their bytes back or cuts their connections. It serves Erlang and Quorate alike."""

import asyncio
from functools import partial
from typing import cast

HOST = "127.0.0.1"


class End(asyncio.Protocol):
    """The proxy's socket towards one node. While it is held, it keeps what the node sends, and also its close."""

    def __init__(self, node: int, *, held: bool) -> None:
        self.node = node
        self.held = held
        self.other: End | None = None
        self._transport: asyncio.Transport | None = None
        self._kept = bytearray()
        self._closed = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._kept += data
        self.forward()

    def connection_lost(self, exc: Exception | None) -> None:
        self._closed = True
        self.forward()

    def forward(self) -> None:
        out = None if self.held or self.other is None else self.other._transport
        if out is not None and not out.is_closing():
            out.write(bytes(self._kept))
            self._kept.clear()
            if self._closed:
                out.close()

    def close(self) -> None:
        if self._transport is not None:
            self._transport.abort()


class Wire:
    """All connections between the nodes 0 and 1."""

    def __init__(self) -> None:
        self._servers: list[asyncio.Server] = []
        self._ends: list[End] = []
        self._dials: list[asyncio.Task[None]] = []
        self._unanswered: list[End] = []
        self._blocked = self._refusing = False

    async def listen(self, node: int, port: int) -> int:
        """Return a port that leads to `port` of this node."""
        server = await asyncio.get_running_loop().create_server(partial(self._accept, node, port), HOST, 0)
        self._servers.append(server)
        return int(server.sockets[0].getsockname()[1])

    def hold(self) -> None:
        """Forward nothing more. New connections get no answer."""
        self._blocked = True
        for end in self._ends:
            end.held = True

    def reset(self, nodes: tuple[int, ...]) -> None:
        """Close the sockets towards these nodes, and all new connections."""
        self._blocked = self._refusing = True
        for end in self._ends:
            if end.node in nodes:
                end.close()

    def admit(self) -> None:
        """Forward new connections again. The old ones stay held."""
        self._blocked = self._refusing = False
        for end in self._unanswered:
            end.close()

    def release(self) -> None:
        """Deliver what the old connections have held back."""
        for end in self._ends:
            end.held = False
            end.forward()

    async def aclose(self) -> None:
        for server in self._servers:
            server.close()
        await asyncio.gather(*self._dials)
        for end in self._ends + self._unanswered:
            end.close()

    def _accept(self, node: int, port: int) -> End:
        near = End(1 - node, held=self._blocked)
        if self._blocked:
            self._unanswered.append(near)
            if self._refusing:
                asyncio.get_running_loop().call_later(0, near.close)  # after `connection_made`
        else:
            far = End(node, held=False)
            self._ends += near, far
            self._dials.append(asyncio.create_task(self._dial(near, far, port)))
        return near

    async def _dial(self, near: End, far: End, port: int) -> None:
        near.other, far.other = far, near
        try:
            await asyncio.get_running_loop().create_connection(lambda: far, HOST, port)
        except OSError:
            near.close()
        near.forward()
