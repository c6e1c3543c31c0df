"""The floor of a remote call in Python: msgpack over one TCP connection of uvloop, without timeouts or authentication."""

import asyncio
import os
from functools import partial
from typing import cast

import msgpack

from benchmarks.harness import Round
from benchmarks.site import Site, free_ports
from benchmarks.worker import Host, median_us


class Connection(asyncio.Protocol):
    """Echoes each message, unless it is the reply to its own call."""

    def __init__(self) -> None:
        self._pack, self._unpacker = msgpack.Packer().pack, msgpack.Unpacker()
        self._reply: asyncio.Future[bytes] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._write = cast("asyncio.Transport", transport).write

    def data_received(self, data: bytes) -> None:
        self._unpacker.feed(data)
        for payload in self._unpacker:
            if self._reply is None:
                self._write(self._pack(payload))
            else:
                self._reply.set_result(payload)

    def call(self, payload: bytes) -> "asyncio.Future[bytes]":
        self._reply = asyncio.get_running_loop().create_future()
        self._write(self._pack(payload))
        return self._reply


async def _listen(host: Host, port: int) -> None:
    host.kept["server"] = await asyncio.get_running_loop().create_server(Connection, "127.0.0.1", port)


async def _call_us(host: Host, port: int, seconds: float) -> float:
    transport, connection = await asyncio.get_running_loop().create_connection(Connection, "127.0.0.1", port)
    try:
        return await median_us(partial(connection.call, os.urandom(64)), seconds)
    finally:
        transport.close()


async def calls(site: Site) -> Round:
    server, client, (port,) = await site.worker(), await site.worker(), free_ports(1)
    await server.run(_listen, port)
    return client.bind(_call_us, port, site.size.round_s)
