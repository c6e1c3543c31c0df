"""Plain `def` loops and jobs run in the simulation, and end as they do in real child processes."""

import os
import random
import signal
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from datetime import datetime
from typing import Any, NamedTuple

import pytest

import quorate
from quorate.jepsen_like import NotSimulated, Simulation, simulate


class Step(NamedTuple):
    what: str
    at: float
    fence: int
    state: Any


STEPS: list[Step] = []


def step(what: str, own: quorate.Own) -> None:
    assert os.environ["QUORATE_FENCE"] == str(own.fence)
    STEPS.append(Step(what, time.time(), own.fence, own.state))


def steps(what: str) -> list[Step]:
    return [one for one in STEPS if one.what == what]


@quorate.only_one("loop")
def counts(own: quorate.Own) -> None:
    try:
        while True:
            own.checkpoint((own.state or 0) + 1)
            step("count", own)
            time.sleep(random.uniform(0.1, 0.3))
    finally:
        own.checkpoint(own.state + 1000)
        step("finally", own)


@quorate.only_one("loop")
def stubborn(own: quorate.Own) -> None:
    while True:
        with suppress(BaseException):
            time.sleep(0.1)
            step("tick", own)


@quorate.only_one("loop")
def polite(own: quorate.Own) -> None:
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    while not stop.wait(60):
        pass
    step("left", own)


@quorate.only_one("loop")
def fails(own: quorate.Own) -> None:
    step("start", own)
    if own.state is None:
        own.checkpoint("failed")
        raise LookupError("no mail")
    time.sleep(60)


@quorate.only_one("loop")
def spawns(own: quorate.Own) -> None:
    threading.Thread(target=print).start()


@quorate.every(1, timeout_s=2)
def job(at: datetime, own: quorate.Own) -> None:
    own.checkpoint((own.state or 0) + 1)
    step("job", own)
    assert 0 <= time.time() - at.timestamp() < 3
    if own.state == 3:
        try:
            time.sleep(60)
        finally:
            step("timeout", own)


@pytest.fixture(autouse=True)
def nothing_is_left() -> Iterator[None]:
    STEPS.clear()
    before = threading.enumerate()
    yield
    assert set(threading.enumerate()) <= set(before) and "QUORATE_FENCE" not in os.environ


def run(function: Any, act: Callable[[Simulation, str], Awaitable[object]], then_s: float) -> str:
    """Let the function run, act on its owner, and go on."""

    async def main() -> str:
        async with Simulation(seed=1, nodes=3, exports=[function], order="seeded") as sim:
            await sim.run_for(2)
            await act(sim, sim.short(sim.node("n1").singletons.status()[0].owner or ""))
            await sim.run_for(then_s)
            return sim.trace_hash()

    return simulate(main)


async def move(sim: Simulation, owner: str) -> None:
    STEPS.append(Step("move", time.time(), 0, None))
    other = sim.node(next(name for name in sim.names if name != owner))
    await other.singletons.move("loop", other.name)


async def nothing(sim: Simulation, owner: str) -> None:
    pass


def owners(what: str) -> tuple[list[Step], list[Step]]:
    """The steps of the first owner and of the second, which must come after them."""
    first, second = sorted({one.fence for one in steps(what)})
    old, new = ([one for one in steps(what) if one.fence == fence] for fence in (first, second))
    assert old[-1].at < new[0].at
    return old, new


@pytest.mark.long
def test_a_move_raises_system_exit_and_the_next_owner_gets_the_last_checkpoint_and_it_replays() -> None:
    trace, first = run(counts, move, 4), list(STEPS)
    old, new = owners("count")
    [last] = steps("finally")
    assert last.state > 1000 + len(old) - 1 and new[0].state == last.state + 1
    STEPS.clear()
    assert (run(counts, move, 4), STEPS) == (trace, first)


@pytest.mark.long
def test_a_killed_node_takes_its_child_along_without_finally() -> None:
    async def kill(sim: Simulation, owner: str) -> None:
        sim.kill(owner)
        STEPS.append(Step("kill", time.time(), 0, None))

    run(counts, kill, 10)
    old, new = owners("count")
    assert old[-1].at <= steps("kill")[0].at and not steps("finally")
    assert new[0].state - old[-1].state in (1, 2)


@pytest.mark.long
@pytest.mark.parametrize("fault", [Simulation.pause, Simulation.isolate])
def test_a_child_goes_on_without_its_node_until_the_lease_passes(fault: Any) -> None:
    async def act(sim: Simulation, owner: str) -> None:
        fault(sim, owner)
        STEPS.append(Step("fault", time.time(), 0, None))

    run(stubborn, act, 10)
    old, _ = owners("tick")
    assert old[-1].at > steps("fault")[0].at + 0.5


def test_a_child_that_ignores_sigterm_is_killed_after_the_deadline() -> None:
    run(stubborn, move, 7)
    old, _ = owners("tick")
    assert old[-1].at - steps("move")[0].at == pytest.approx(5, abs=0.3)


def test_a_child_may_handle_sigterm_itself() -> None:
    handler = signal.getsignal(signal.SIGTERM)
    run(polite, move, 1)
    assert steps("left")[0].at - steps("move")[0].at < 1 and signal.getsignal(signal.SIGTERM) is handler


def test_an_exception_is_logged_and_the_loop_starts_again(caplog: pytest.LogCaptureFixture) -> None:
    run(fails, nothing, 2)
    assert [one.state for one in steps("start")] == [None, "failed"]
    assert 'raise LookupError("no mail")' in caplog.text


def test_a_job_runs_at_its_times_and_is_stopped_at_its_timeout() -> None:
    run(job, nothing, 6)
    assert [one.state for one in steps("job")][:5] == [1, 2, 3, 4, 5]
    assert steps("timeout")[0].at - steps("job")[2].at == pytest.approx(2, abs=0.2)


def test_what_is_not_simulated_ends_the_run_instead_of_restarting_the_loop() -> None:
    with pytest.raises(NotSimulated, match=r"a thread .*test_children\.py:\d+ in spawns\)\. Write"):
        run(spawns, nothing, 0)


@quorate.every(5)
def slow_job(own: quorate.Own) -> None:
    for _ in range(20):
        step("count", own)
        time.sleep(0.2)


@pytest.mark.long
@pytest.mark.parametrize(("function", "fences"), [(counts, 2), (slow_job, 1)])
def test_with_a_grace_a_child_is_killed_in_an_outage_and_starts_again(
    function: Any, fences: int, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=1, store="sql", start=False) as sim:
            sim.configure("n1", exports=[function], grace_s=60)
            sim.restart("n1")
            while not steps("count"):
                await sim.run_for(0.1)
            with sim.database.trouble("silent"):
                await sim.run_for(3)
                before = len(STEPS)
                await sim.run_for(20)
                assert len(STEPS) == before
            await sim.run_for(15)
            assert len(STEPS) > before
            assert len({one.fence for one in STEPS}) == fences
            assert not [one for one in caplog.records if one.levelname == "ERROR"]

    simulate(main)
