"""Pools on the operator's page, in `quorate top` and in the metrics, in a simulated cluster."""

import asyncio
import json
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from quorate import Pool
from quorate.dashboard.cluster import Cluster
from quorate.dashboard.names import Names
from quorate.jepsen_like import Simulation, simulate
from quorate.jepsen_like.simulation.runners import CRASH
from quorate.metrics import NodeCollector
from quorate.pools import Subprocess

from .support import VIEWER, VOTERS, Operator, Test
from .test_terminal import Terminal

pytestmark = pytest.mark.long

VIDEO = Pool("video", Subprocess("app:node"), max=2, idle_s=5)
MEMBERS = ("web", VIEWER)


async def nap(seconds: float) -> None:
    await asyncio.sleep(seconds)


def with_pool(test: Test) -> None:
    """Run a test whose operator asks a node that does not export the pool."""

    async def main() -> None:
        async with Simulation(nodes=[*VOTERS, *MEMBERS], members=2, exports=[VIDEO, nap], start=False) as sim:
            for name in VOTERS:
                sim.configure(name, exports=[])
                sim.restart(name)
            sim.configure("web", version="1")
            sim.configure(VIEWER, version="1", weight=0)
            for name in sim.names:
                sim.restart(name)
                await sim.start(name, (await sim.up(name)).ready())
            await sim.run_for(3)
            await test(sim, Operator(sim))

    simulate(main)


def work(sim: Simulation, count: int, seconds: float) -> "asyncio.Future[list[Any]]":
    pool = sim.node(VIEWER).pool(VIDEO)
    calls = [sim.start(VIEWER, pool.run(nap, seconds)) for _ in range(count)]
    return asyncio.gather(*calls, return_exceptions=True)


def summed(sim: Simulation) -> Counter[str]:
    """The metrics of pools, added up over all nodes and runners. No series may be about a runner."""
    found: Counter[str] = Counter()
    for name in (*VOTERS, *MEMBERS, *sim.runners.running()):
        for family in NodeCollector(sim.node(name)).collect():
            for sample in family.samples:
                assert sample.labels.get("peer", sim.full("a")) in map(sim.full, (*VOTERS, *MEMBERS))
                if sample.labels.get("pool") == "video":
                    key = f"{sample.name.removeprefix('quorate_pool_')} {sample.labels.get('stage', '')}"
                    found[key.strip()] += int(sample.value)
    return +found


async def until(operator: Operator, condition: Callable[[Any], object]) -> Any:
    """The row of the pool, once it meets a condition."""
    for _ in range(120):
        rows = (await operator.data("pools"))["rows"]
        if rows and condition(rows[0]):
            return rows[0]
    raise AssertionError(rows)


def test_a_full_pool_is_shown_once_and_its_runners_are_no_nodes_even_when_one_is_killed() -> None:
    async def test(sim: Simulation, operator: Operator) -> None:
        before = await operator.read()
        assert before["status"]["text"].endswith("; 1 pool, 0 runners")
        calls = work(sim, 3, 10)
        row = await until(operator, lambda row: row["busy"] == 2)
        assert row["groups"] == [{"stage": "ready", "version": "1", "count": 2}]
        assert (row["min"], row["max"], row["slots"], row["waiting"]) == (0, 2, 2, 1)
        assert (await operator.says()).endswith("; 1 pool, 2 runners, 1 caller waiting")
        assert summed(sim) == {"runners ready": 2, "max_runners": 2, "busy_slots": 2, "waiting_callers": 1}
        terminal = Terminal(operator)
        assert "0 pools" in await terminal.shows()
        shown = " ".join((await terminal.shows("0")).split())
        assert "video ok 2 0-2 2/2 1 0" in shown and "2 ready, version 1" in shown
        assert (await terminal.shows("\n")).count("1/1") == 2

        hiding = Operator(sim, Names(b"secret"))
        opened = await hiding.data("pools", open=(await hiding.data("pools"))["rows"][0]["id"])
        assert len(opened["open"]["runners"]) == 2 and "video" not in json.dumps(opened)

        sim.kill(sim.runners.running()[0])
        while not calls.done() or sim.runners.existing():
            now = await operator.read()
            assert now["status"]["level"] == "ok" and now["nodes"] == before["nodes"], now["status"]
        await sim.run_for(10)
        now = await operator.read()
        assert (now["status"], now["data"]["events"]) == (before["status"], before["data"]["events"])

    with_pool(test)


def test_runners_that_do_not_boot_are_a_warning_with_their_output_until_one_does() -> None:
    async def test(sim: Simulation, operator: Operator) -> None:
        sim.runners.troubles["crash"] = 1.0
        await work(sim, 1, 0)
        row = await until(operator, lambda row: row["state"] == "failing")
        assert CRASH in row["last_error"]
        for view in ("now", "pools"):
            status = (await operator.read(view))["status"]
            assert status["level"] == "warning" and "the runners of video do not boot" in status["text"]
        assert summed(sim).items() >= {"failing": 1, "failed_boots_total": row["failed_boots"]}.items()
        assert CRASH in " ".join((await Terminal(operator).shows("0")).split())
        assert CRASH not in json.dumps(await Operator(sim, Names(b"secret")).read("pools"))

        sim.runners.troubles.clear()
        await sim.run_for(20)
        assert await work(sim, 1, 0) == [None]
        await until(operator, lambda row: row["state"] == "ok")
        assert (await operator.read())["status"]["level"] == "ok" and not summed(sim)["failing"]

    with_pool(test)


def test_a_pool_without_a_manager_is_a_warning_and_has_no_figures() -> None:
    async def test(sim: Simulation, operator: Operator) -> None:
        await sim.start("a", sim.node("a").singletons.lowlevel.change("pause", "quorate.pool.video"))
        await until(operator, lambda row: row["state"] == "unknown")
        status = (await operator.read())["status"]
        assert status["level"] == "warning" and "no answer from the manager of video" in status["text"]
        assert "video unknown - - - - - -" in " ".join((await Terminal(operator).shows("0")).split())
        assert not summed(sim)

    with_pool(test)


def test_a_manager_that_cannot_be_reached_from_outside_is_no_trouble() -> None:
    async def test(sim: Simulation, operator: Operator) -> None:
        node = sim.node(VIEWER)
        pulse: Any = await sim.start(VIEWER, node.lowlevel.admin.run("page.pulse", [True]))
        facts: Any = await sim.start(VIEWER, node.lowlevel.admin.run("page.cluster", []))
        census = {"pools": 1, "runners": 0, "waiting": 0, "failing": [], "unknown": ["video"]}
        status = Cluster(pulse | {"engine": "sqlite"}, facts, {}, {}, 0.0, pools=census).status(0)
        assert status["level"] == "ok" and status["text"].endswith("; 1 pool")

    with_pool(test)


def test_a_runner_does_not_delay_the_drain_of_the_last_voters() -> None:
    async def test(sim: Simulation, operator: Operator) -> None:
        await sim.start(VIEWER, sim.node(VIEWER).pool(VIDEO).detach(nap, 100))
        for name in MEMBERS:
            sim.kill(name)
        await sim.run_for(10)
        assert sim.runners.running()
        began = sim.now
        await asyncio.gather(*(sim.start(name, sim.node(name).drain(60)) for name in VOTERS))
        assert sim.now - began < 30

    with_pool(test)
