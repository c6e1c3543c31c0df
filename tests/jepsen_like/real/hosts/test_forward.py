"""Traffic of a program that knows nothing of the `Network` port gets its faults through a `Forward`."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from quorate.core import RealNetwork
from quorate.jepsen_like.real.hosts.forward import Forward
from tests.core.links.support import until
from tests.faulty.network import FaultyNetwork
from tests.support import run

BIG = bytes(3 << 20)


@asynccontextmanager
async def echo() -> AsyncIterator[int]:
    """A server of another program, which sends back what it gets."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with server:
        yield server.sockets[0].getsockname()[1]


def test_bytes_pass_in_order_and_stop_during_a_cut() -> None:
    async def main() -> None:
        network = FaultyNetwork(RealNetwork())
        async with echo() as port, Forward(network, "127.0.0.1", port) as forward:
            reader, writer = await asyncio.open_connection("127.0.0.1", forward.port)
            writer.write(b"first" + BIG)
            assert await reader.readexactly(5 + len(BIG)) == b"first" + BIG
            network.isolate()
            writer.write(b"second")
            held = asyncio.ensure_future(reader.readexactly(6))
            await until(lambda: network.evidence.bytes_held_out > 0)
            assert not held.done()
            network.heal()
            assert await held == b"second"
            writer.close()
            assert await reader.read() == b""

    run(main())


def test_a_client_sees_that_nobody_listens() -> None:
    async def main() -> None:
        async with echo() as port:
            pass
        async with Forward(RealNetwork(), "127.0.0.1", port) as forward:
            reader, writer = await asyncio.open_connection("127.0.0.1", forward.port)
            with pytest.raises((asyncio.IncompleteReadError, ConnectionResetError)):
                await reader.readexactly(1)
            writer.close()

    run(main())
