"""A gateway for devices. Each connection is a process with its device's name, and the newest connection wins.

python gateway.py       two gateways, and a device that reconnects while its first socket hangs

A device sends its id on a line. It then answers each line "NUMBER COMMAND" with "NUMBER ANSWER", in any order.
"""

import asyncio
import itertools
import sys
import tempfile
from asyncio import StreamReader, StreamWriter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from functools import partial

import quorate

PATIENCE_S = 30.0  # for a device's id, and for each answer


class Device(quorate.GenServer):
    """One connection."""

    def __init__(self, writer: StreamWriter) -> None:
        self.writer = writer
        self.numbers = itertools.count(1)
        self.answers: dict[str, asyncio.Future[str]] = {}

    @quorate.raises(TimeoutError)
    @quorate.reentrant  # other commands, and `received`, continue while this one waits
    async def ask(self, command: str) -> str:
        number = str(next(self.numbers))
        self.answers[number] = asyncio.get_running_loop().create_future()
        self.writer.write(f"{number} {command}\n".encode())
        try:
            async with asyncio.timeout(PATIENCE_S):
                return await self.answers[number]
        finally:
            del self.answers[number]

    def received(self, line: str) -> None:
        number, _, answer = line.partition(" ")
        if number in self.answers and not self.answers[number].done():
            self.answers[number].set_result(answer)

    def handle_info(self, message: object) -> None:
        """Gets `ClaimLost` and `ClaimRegained`. The socket stays open while the store is away."""

    def terminate(self, reason: object) -> None:
        self.writer.transport.abort()  # `close` would wait for a dead peer to read


def name_of(device_id: str) -> quorate.Name[Device]:
    return quorate.Name(Device, f"device/{device_id}")


async def serve(node: quorate.Node, reader: StreamReader, writer: StreamWriter) -> None:
    """Any failure closes the socket, and the device connects again."""
    device = await node.start(Device, writer)
    try:
        device_id = (await asyncio.wait_for(reader.readline(), PATIENCE_S)).decode().strip()
        if device_id:  # a real gateway checks the device's credentials here
            await node.registry.register(name_of(device_id), device, replace=True, on_lost="regain")
            writer.write(b"0 welcome\n")
            async for line in reader:
                device.cast(Device.received, line.decode().strip())
    except (OSError, ValueError, quorate.QuorateError) as error:
        print(f"closing a connection: {error!r}", file=sys.stderr)
    finally:
        node.exit(device.pid, "shutdown")  # frees the name, unless a newer connection has it


async def ask(node: quorate.Node, device_id: str, command: str) -> str:
    """Send a command from any node."""
    try:
        device = await node.registry.whereis(name_of(device_id))
        return "offline" if device is None else await device.within(PATIENCE_S + 1).call(Device.ask, command)
    except (quorate.QuorateError, TimeoutError) as error:
        not_sent = isinstance(error, quorate.QuorateError) and error.outcome == "no"
        return "not sent" if not_sent else "no answer, but the device may have got it"


@asynccontextmanager
async def gateway(store: str) -> AsyncIterator[tuple[quorate.Node, int]]:
    """Run a node that accepts devices on a free port."""
    async with quorate.Node(store=store) as node:
        await node.ready()
        with closing(await asyncio.start_server(partial(serve, node), "127.0.0.1", 0)) as server:
            yield node, server.sockets[0].getsockname()[1]


async def connect(port: int) -> tuple[StreamReader, StreamWriter]:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"lamp\n")
    await reader.readline()
    return reader, writer


async def demo(store: str) -> None:
    async with gateway(store) as (a, port_a), gateway(store) as (b, port_b):
        print("before it connects:", await ask(b, "lamp", "on"))

        old_reader, old_writer = await connect(port_a)
        hanging = asyncio.create_task(ask(b, "lamp", "on"))
        await old_reader.readline()  # the lamp does not answer, and connects to the other gateway
        reader, writer = await connect(port_b)
        print("the command to the old socket:", await hanging)
        await old_reader.read()
        print("the old socket is closed")

        asking = asyncio.create_task(ask(a, "lamp", "on"))
        writer.write((await reader.readline()).replace(b"on", b"the lamp is on"))
        print("the command to the new socket:", await asking)
        old_writer.close()
        writer.close()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        quorate.run(demo(f"sqlite://{folder}/quorate.db"))
