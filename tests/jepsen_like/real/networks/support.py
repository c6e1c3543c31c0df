"""Three machines on a network, each with a process that does what the test says."""

import asyncio
import json
import socket
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import psutil

from quorate.jepsen_like.real.networks.backend import Backend, Counts

PUPPET = [sys.executable, "-I", "-S", str(Path(__file__).with_name("puppet.py"))]


class Puppet:
    def __init__(self, pid: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.pid, self._reader, self._writer = pid, reader, writer

    async def __call__(self, *call: object) -> Any:
        """Call a function of `puppet.py`. Return its result, or the name of its `OSError`."""
        self._writer.write(json.dumps(call).encode() + b"\n")
        return json.loads(await self._reader.readline())


class Lab:
    a: Puppet
    b: Puppet
    c: Puppet

    def __init__(self, network: Backend, stack: AsyncExitStack) -> None:
        self.network, self._stack = network, stack

    async def spawn(self, argv: Sequence[str]) -> Puppet:
        here, there = socket.socketpair()  # pipes would be closed when a daemon's parent exits
        with there:
            process = await asyncio.create_subprocess_exec(*argv, stdin=there.fileno(), stdout=there.fileno())
        reader, writer = await asyncio.open_connection(sock=here)

        async def stop() -> None:
            writer.close()
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()

        self._stack.push_async_callback(stop)
        return Puppet(process.pid, reader, writer)

    async def start(self, node: str) -> Puppet:
        """Start a process of the node, which listens on its first port as "server"."""
        puppet = await self.spawn(self.network.command(node, PUPPET))
        self.network.started(node, puppet.pid)
        port = self.network.address(node).port
        assert await puppet("listen", "server", self.network.listen_host(node), port) is None
        return puppet

    async def dial(self, puppet: Puppet, node: str, name: str = "x", port: int = 0) -> Any:
        address = self.network.address(node, port)
        return await puppet("dial", name, address.host, address.port)

    async def connect(self, puppet: Puppet, node: str, name: str = "x") -> None:
        await self.dial(puppet, node, name)
        assert await getattr(self, node)("accept", name, "server") is None
        await passes(getattr(self, node), puppet, name)

    async def evidence(self, a: str, b: str, kind: str, at_least: int = 1) -> None:
        async with asyncio.timeout(30):
            while getattr((await self.network.counts()).get((a, b), Counts()), kind) < at_least:  # noqa: ASYNC110 - counts can only be polled
                await asyncio.sleep(0.005)

    async def settle(self) -> None:
        """Give traffic the chance to arrive: make a round trip on a link without faults."""
        await self.connect(self.c, "b", "settle")
        await passes(self.c, self.b, "settle")


async def passes(sender: Puppet, receiver: Puppet, name: str = "x") -> None:
    assert await sender("send", name, "ping") is None
    assert await receiver("receive", name, 4) == "ping"


def alive(process: psutil.Process) -> bool:
    try:
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


@asynccontextmanager
async def laboratory(kind: type[Backend]) -> AsyncIterator[Lab]:
    async with AsyncExitStack() as stack, asyncio.timeout(60):
        lab = Lab(kind(["a", "b", "c"]), stack)
        stack.push_async_callback(lab.network.close)
        await lab.network.open()
        lab.a, lab.b, lab.c = await asyncio.gather(*map(lab.start, "abc"))
        yield lab
