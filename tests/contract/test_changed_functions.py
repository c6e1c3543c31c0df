"""The name of a loop or a job is its identity, whatever a deploy does to its function. The time of a run is that of no other."""

import asyncio
import time
from datetime import UTC, datetime
from itertools import pairwise

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate

from . import stage

RUNS = []


@pytest.fixture(autouse=True)
def no_runs():
    RUNS.clear()


def counted(own, code):
    RUNS.append((own.name, code, own.state or 0))
    return (own.state or 0) + 1


def loop(name, function, code):
    async def poll(own):
        while True:
            await own.checkpoint(counted(own, code))
            await asyncio.sleep(1)

    poll.__module__, poll.__qualname__ = function.split(".")
    return quorate.only_one(name)(poll)


@quorate.only_one("mail")
def blocking_loop(own):
    while True:
        own.checkpoint(counted(own, "blocking loop"))
        time.sleep(1)


@quorate.every(1, name="mail")
async def job(own):
    await own.checkpoint(counted(own, "job"))


@quorate.every(1, name="mail")
def blocking_job(own):
    own.checkpoint(counted(own, "blocking job"))


VERSIONS = {
    "loop": loop("mail", "app.poll", "loop"),
    "renamed": loop("mail", "app.fetch", "renamed"),
    "moved": loop("mail", "tasks.poll", "moved"),
    "blocking loop": blocking_loop,
    "job": job,
    "blocking job": blocking_job,
}


async def deploy(sim, exports, *, rolling=True):
    """Returns what runs afterwards."""
    for some in [[name] for name in sim.names] if rolling else [sim.names]:
        await asyncio.gather(*map(sim.stop, some))
        for name in some:
            sim.configure(name, exports=exports)
            sim.restart(name)
        await sim.run_for(4 if rolling else 10)
    before = len(RUNS)
    await sim.run_for(3)
    return {run[:2] for run in RUNS[before:]}


@pytest.mark.parametrize("rolling", [True, False], ids=["rolling", "stopped"])
@pytest.mark.parametrize(
    "codes", [pytest.param(list(VERSIONS), marks=pytest.mark.long), ["job", "loop"]], ids=["loop", "job"]
)
def test_each_function_goes_on_from_the_checkpoint_of_the_last(codes, rolling):
    async def main():
        async with Simulation(seed=1, store=stage.STORE, exports=[VERSIONS[codes[0]]]) as sim:
            await sim.run_for(5)
            for code in codes[1:]:
                assert await deploy(sim, [VERSIONS[code]], rolling=rolling) == {("mail", code)}
            assert {later[2] - earlier[2] for earlier, later in pairwise(RUNS)} <= {0, 1}

    simulate(main)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("added", "bcd")
def test_the_former_name_of_a_function_can_go_to_another_loop(added):
    async def main():
        async with Simulation(seed=1, store=stage.STORE, exports=[loop("a", "app.poll", "a")]) as sim:
            await sim.run_for(5)
            both = {("a", "a"), (added, added)}
            assert await deploy(sim, [loop("a", "app.poll_a", "a"), loop(added, "app.poll", added)]) == both
            assert {run[:2] for run in RUNS} == both

    simulate(main)


@quorate.cron("*/30 * * * *", tz="Europe/Berlin", missed="all")
async def half_hourly(at):
    RUNS.append(at)


@quorate.cron("*/30 * * * *", tz="Europe/Berlin", missed="all")
def blocking_half_hourly(at):
    RUNS.append(at)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("function", [half_hourly, blocking_half_hourly])
def test_the_runs_of_a_repeated_hour_have_unequal_times(function):
    async def main():
        async with Simulation(seed=1, nodes=1, store=stage.STORE) as sim:
            sim.jump("n1", datetime(2024, 10, 26, 23, 50, tzinfo=UTC).timestamp() - sim.clock_of("n1").wall())
            sim.node("n1").export(function)
            await sim.run_for(5)
            sim.jump("n1", 8000)
            await sim.run_for(70)

    simulate(main)
    assert [f"{at:%H:%M %Z}" for at in RUNS] == [
        "02:00 CEST",
        "02:30 CEST",
        "02:00 CET",
        "02:30 CET",
        "03:00 CET",
    ]
    assert sorted(set(RUNS)) == RUNS
