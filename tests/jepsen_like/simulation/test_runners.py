"""The simulated back end, on which every pool runs in a simulation."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

import pytest

from quorate.jepsen_like import Fault, Nemesis, Simulation, simulate
from quorate.jepsen_like.history import History
from quorate.jepsen_like.simulation.runners import BOOT_S, CRASH, LATE_S, Trouble
from quorate.pools import BootFailed, Launch, Pool, Subprocess

POOL = Pool("work", Subprocess("no_such_module:node"), max=1, idle_s=1, boot_s=2)
LAUNCH = Launch("group-1", "group", "work", "", {})


def double(number: int) -> int:
    return 2 * number


def check(test: Callable[[Simulation], Awaitable[None]], store: str = "raft") -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[POOL, double], store=store) as sim:
            await test(sim)

    simulate(main)


@pytest.mark.parametrize("store", ["raft", "sql"])
def test_a_pool_of_subprocesses_runs_on_simulated_machines(store: str) -> None:
    async def test(sim: Simulation) -> None:
        events: list[object] = []
        sim.on_event(events.append)
        assert await sim.start("n1", sim.node("n1").pool(POOL).run(double, 21)) == 42
        (runner,) = sim.runners.running()
        assert sim.node(runner).name in [member.node for member in sim.node("n1").members()]
        await sim.run_for(POOL.idle_s + 1)
        assert not sim.runners.existing() and not sim.running(runner)
        assert sim.names == ("n1",) and not events

    check(test, store)


def test_a_runner_has_the_version_of_its_starter_and_outlives_it() -> None:
    async def test(sim: Simulation) -> None:
        sim.kill("n1")
        sim.configure("n1", version="2")
        sim.restart("n1")
        node = await sim.up("n1")
        sim.configure("n1", version="3")
        await sim.start("n1", node.pool(POOL).run(double, 1))
        sim.kill("n1")
        await sim.run_for(0.5)
        assert [sim.node(runner).version for runner in sim.runners.running()] == ["2"]

    check(test)


def test_a_runner_that_crashes_has_an_output() -> None:
    async def test(sim: Simulation) -> None:
        sim.runners.troubles["crash"] = 1.0
        with pytest.raises(BootFailed, match=CRASH):
            await sim.start("n1", sim.node("n1").pool(POOL).run(double, 1))

    check(test)


@pytest.mark.parametrize(
    ("trouble", "now", "later"), [("refused", 0, 0), ("lost-reply", 1, 1), ("late", 0, 1)]
)
def test_a_start_that_fails_may_have_its_effect(trouble: Trouble, now: int, later: int) -> None:
    async def test(sim: Simulation) -> None:
        sim.runners.troubles |= {trouble: 1.0, "stuck": 1.0}
        backend = sim.runners.backend({})
        with pytest.raises(OSError, match="start group-1"):
            await backend.start(LAUNCH)
        del sim.runners.troubles[trouble]
        assert len(await backend.list("group")) == now
        await sim.run_for(LATE_S[1] + BOOT_S[1])
        assert len(await backend.list("group")) == later
        assert not await backend.list("other") and not sim.runners.running()
        for _ in range(2):
            await backend.stop(LAUNCH.id)
        assert not sim.runners.existing()

    check(test)


def test_a_call_can_hang() -> None:
    async def test(sim: Simulation) -> None:
        sim.runners.troubles["hang"] = 1.0
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(sim.runners.backend({}).list("group"), 5)

    check(test)


def test_the_faults_of_a_plan_hit_runners_too_and_are_undone() -> None:
    async def test(sim: Simulation) -> None:
        async def keep_busy() -> None:
            while True:
                with suppress(BootFailed):
                    await sim.node("n1").pool(POOL).run(double, 1)
                await asyncio.sleep(0.3)

        history = History()
        nemesis = Nemesis(sim, [Fault(3.0 + at, "pause-one", 0.1, ("n1",)) for at in range(5)], history)
        busy = sim.start("n1", keep_busy())
        await nemesis.run()
        busy.cancel()
        assert {note.value["kind"] for note in history.notes("runner fault")} == {"pause"}
        assert not sim.runners.troubles and not any(map(sim.paused, sim.runners.running()))

    check(test)
