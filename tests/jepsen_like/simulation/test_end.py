"""The end of a simulation."""

import asyncio
import gc
import warnings
from collections.abc import Awaitable

import pytest

from quorate.core import Process
from quorate.jepsen_like.simulation import Simulation, simulate
from tests.quorate.durable.transactions.support import Typed, on_bench
from tests.quorate.durable.transactions.test_convoy import add, queued


async def body(self: Process) -> None:
    await self.receive()


async def wrapped(work: Awaitable[None]) -> None:
    await work


async def forgotten() -> None:
    """Is called, and never awaited."""


def test_only_a_forgotten_await_is_warned_of_and_not_work_that_had_no_time_to_begin() -> None:
    async def cleans_up_in_a_task() -> None:
        loop = asyncio.get_running_loop()
        try:
            await loop.create_future()
        finally:
            loop.create_task(asyncio.sleep(1))  # noqa: RUF006 -- it never runs

    async def main() -> None:
        async with Simulation(nodes=1) as sim:
            sim.start("n1", cleans_up_in_a_task())
            await sim.run_for(0.1)
            sim.pause("n1")
            sim.node("n1").spawn(body)
            sim.start("n1", wrapped(asyncio.sleep(1)))
            forgotten()

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("ignore")
        gc.collect()  # what earlier tests have left
        warnings.simplefilter("always", RuntimeWarning)
        simulate(main)
        gc.collect()

    assert [str(one.message) for one in caught] == ["coroutine 'forgotten' was never awaited"]


@pytest.mark.long
@pytest.mark.parametrize("keyed", [False, True])
def test_a_message_that_waits_behind_a_commit_when_its_node_dies_is_not_warned_of(keyed: bool) -> None:
    @on_bench(Typed)
    async def run(bench) -> None:
        bench.database.down = True
        await queued(bench, add, lambda _: asyncio.sleep(1), keyed=keyed)

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("ignore")
        gc.collect()
        warnings.simplefilter("always", RuntimeWarning)
        run()
        gc.collect()

    assert not [str(one.message) for one in caught]
