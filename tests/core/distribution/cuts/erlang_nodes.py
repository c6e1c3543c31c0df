"""Real Erlang nodes that run `cut_node.erl`. They listen on free ports of the loopback interface, without epmd."""

import asyncio
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from .play import DIAL_S
from .wire import HOST, Wire

SOURCE = Path(__file__).with_name("cut_node.erl")


class ErlangNode:
    def __init__(self, name: str, process: asyncio.subprocess.Process) -> None:
        self.name = name
        self.port = 0
        self._process = process

    async def ask(self, command: str) -> str:
        assert self._process.stdin is not None
        self._process.stdin.write(f"{command}\n".encode())
        return await self.read()

    async def read(self) -> str:
        assert self._process.stdout is not None
        line = await self._process.stdout.readline()
        assert line, f"{self.name} has exited"
        return line.decode().strip()


@asynccontextmanager
async def erlang_node(folder: Path, name: str, cookie: str, silence_s: int) -> AsyncIterator[ErlangNode]:
    """Start a node. `folder` has the compiled module."""
    options = (
        f"+S 1:1 +sbwt none -noshell -name {name} -setcookie {cookie} -start_epmd false -epmd_module cut_node "
        f"-connect_all false -kernel inet_dist_use_interface {{127,0,0,1}} net_ticktime {silence_s} "
        f"net_setuptime {DIAL_S} logger_level none -run cut_node main"
    )
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        "erl", "-pa", folder, *options.split(), cwd=folder, stdin=pipe, stdout=pipe
    )
    try:
        node = ErlangNode(name, process)
        node.port = int(await node.read())
        yield node
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        assert process.stdin is not None
        process.stdin.close()
        await process.communicate()


@asynccontextmanager
async def erlang_pair(folder: Path, wire: Wire, silence_s: int) -> AsyncIterator[Sequence[ErlangNode]]:
    cookie = secrets.token_hex()
    async with (
        erlang_node(folder, f"n0@{HOST}", cookie, silence_s) as first,
        erlang_node(folder, f"n1@{HOST}", cookie, silence_s) as second,
    ):
        await first.ask(f"peer {second.name} {await wire.listen(1, second.port)}")
        await second.ask(f"peer {first.name} {await wire.listen(0, first.port)}")
        yield first, second
