"""Compares with Erlang which of two exit signals decides the exit reason, for every pair of reasons."""

import asyncio
from pathlib import Path

import pytest

from quorate.core import Exit, GenServer, Pid, Process, ProcessNode
from tests.core.conftest import Play
from tests.core.erlang import act, missing
from tests.core.nodes import World
from tests.support import turns

SOURCE = Path(__file__).with_name("exit_signals.erl")
REASONS = ("boom", "normal", "kill", "shutdown")


async def body(self: Process, traps: bool) -> None:
    self.trap_exits = traps
    while True:
        await self.receive()


class Server(GenServer):
    def __init__(self, traps: bool) -> None:
        self.process.trap_exits = traps

    def handle_info(self, message: object) -> None:
        """Trapped exit signals."""

    def stop(self) -> None:
        raise Exit("enough")

    async def terminate(self, reason: object) -> None:
        if reason == "enough":
            await asyncio.Event().wait()


async def start(node: ProcessNode, kind: str) -> Pid:
    traps = kind.startswith("trapping")
    pid = (await node.start(Server, traps)).pid if "server" in kind else node.spawn(body, traps)
    await turns()
    return pid


async def ours(node: ProcessNode) -> list[str]:
    lines = []
    ends: dict[Pid, object] = {}
    for kind in ("body", "trapping_body", "server", "trapping_server"):
        for first in REASONS:
            for second in REASONS:
                pid = await start(node, kind)
                node.watch(pid, lambda down: ends.update({down.pid: down.reason}))
                node.exit(pid, first)
                node.exit(pid, second)
                await turns()
                lines.append(f"{kind} {first} {second} {ends.get(pid, 'alive')}")
    for kind in ("server", "trapping_server"):
        pid = await start(node, kind)
        node.watch(pid, lambda down: ends.update({down.pid: down.reason}))
        node.ref(pid, Server).cast(Server.stop)
        await turns()
        node.exit(pid, "kill")
        await turns()
        lines.append(f"{kind} stops kill {ends.get(pid, 'alive')}")
    return lines


@pytest.mark.long
def test_the_first_exit_signal_that_is_not_trapped_decides_the_reason_as_in_erlang(
    play: Play, tmp_path: Path
) -> None:
    if (why := missing()) is not None:
        pytest.skip(why)
    theirs = act(SOURCE, tmp_path, ",".join(REASONS)).splitlines()

    async def main(node: ProcessNode, world: World) -> None:
        assert await ours(node) == theirs

    play.one(main)
