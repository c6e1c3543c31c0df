"""A process that has ended is freed immediately. What only the garbage collector can free would make it block the loop."""

import asyncio
import contextvars
import gc
from collections.abc import Awaitable, Callable

import pytest

from quorate.core import GenServer, Process, ProcessNode, start_held
from tests.core.conftest import Play
from tests.core.nodes import World
from tests.support import turns


class Sleeper(GenServer):
    async def doze(self) -> None:
        await turns(3)


async def killed(node: ProcessNode) -> None:
    async def wait(self: Process) -> None:
        await self.receive()

    pid = node.spawn(wait)
    await turns()
    node.exit(pid, "kill")


async def stopped_with_its_tasks(node: ProcessNode) -> None:
    def begin(server: GenServer) -> None:
        asyncio.create_task(asyncio.sleep(1000))  # noqa: RUF006 -- the process keeps it

    _, control = contextvars.Context().run(
        start_held, node.lowlevel.kernel, GenServer, lambda: True, lambda: 1.0
    )
    control.release()
    await control.run(begin)
    node.exit(control.pid, "shutdown")


async def called(node: ProcessNode) -> None:
    ref = await node.start(Sleeper)
    await ref.call(Sleeper.doze)
    node.exit(ref.pid, "shutdown")


@pytest.mark.parametrize("life", [killed, stopped_with_its_tasks, called])
def test_nothing_of_a_process_is_left_to_the_garbage_collector(
    play: Play, life: Callable[[ProcessNode], Awaitable[None]]
) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        await life(node)  # the first time may fill caches
        await turns(50)
        gc.collect()
        gc.disable()
        try:
            await life(node)
            await turns(50)
            await world.clock.pass_time(100.0)
            gc.set_debug(gc.DEBUG_SAVEALL)
            gc.collect()
            left = [type(one) for one in gc.garbage if type(one).__module__.startswith("quorate.")]
        finally:
            gc.set_debug(0)
            gc.garbage.clear()
            gc.enable()
        assert left == []

    play.one(main)
