"""What an object of any kind does beside its messages ends with it: its tasks, and its hold on a pool of the program."""

import asyncio
import threading
import time
from contextlib import suppress

import pytest

import quorate
from quorate import every
from quorate.jepsen_like import simulate
from quorate.registry.objects.schedule import apart
from tests.core.servers.library import Pool

from .probes import Probe
from .stage import FIRST, SECOND, on_stage, staged, subject_of


class Polls(Probe):
    """Notes a word in its own task, ten times a second. The world sees the fence of each."""

    def take_over(self, state):
        super().take_over(state)
        self.task = asyncio.create_task(self.poll())

    async def poll(self):
        while True:
            await self._rest()
            self.note("polled")
            self.world.acts[self.name].append(self.fence)

    def unnoted(self):
        return len(self.world.acts[self.name]) - len(self.words)

    async def _rest(self):
        await asyncio.sleep(0.1)


class Careless(Polls):
    """Goes on when it is cancelled."""

    async def _rest(self):
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(0.1)


class CarelessInAHandler(Careless):
    pass


async def lose_the_lease(stage, fault):
    """The first worker is away until the second one has started all subjects."""
    stage.sim.isolate(FIRST) if fault == "cut" else stage.sim.pause(FIRST)
    await stage.until_on(SECOND)
    await stage.tell("read")
    await stage.sim.run_for(1)
    stage.sim.heal() if fault == "cut" else stage.sim.resume(FIRST)
    await stage.sim.run_for(1)


def assert_one_owner_after_the_other(stage):
    for key, fences in stage.world.acts.items():
        assert fences == sorted(fences) and len(set(fences)) >= 2, key
    assert len(stage.world.acts) == len(stage.subjects)


@on_stage(Polls)
async def test_a_task_is_over_before_the_next_owner_starts_and_what_it_did_moves(stage):
    await stage.tell("read")
    await stage.sim.run_for(1)
    await stage.pin(SECOND)
    await stage.until_on(SECOND)
    assert await stage.ask("unnoted") == stage.all_are(0)
    await stage.sim.run_for(1)
    assert_one_owner_after_the_other(stage)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("fault", ["cut", "pause"])
@on_stage(Polls, Careless, CarelessInAHandler)
async def test_code_that_catches_its_cancellation_does_not_act_after_the_next_owner_has_started(stage, fault):
    await stage.tell("read")
    in_a_handler = [one for one in stage.subjects if issubclass(one.cls, CarelessInAHandler)]
    calls = asyncio.ensure_future(stage.ask("poll", subjects=in_a_handler))
    await stage.sim.run_for(1)
    await lose_the_lease(stage, fault)
    await calls
    assert_one_owner_after_the_other(stage)


class Reads(Probe):
    """Its thread notices within 2 s that it has to stop."""

    @quorate.idempotent  # so only the move keeps the next `run` from starting
    async def run(self):
        stop = threading.Event()
        try:
            await asyncio.to_thread(self.consume, stop, self.world.acts[self.name], self.fence)
        finally:
            stop.set()

    def consume(self, stop, acts, fence):
        while not stop.is_set():
            time.sleep(2)
            acts.append(fence)


class ReadsForEver(Reads):
    def consume(self, stop, acts, fence):
        super().consume(threading.Event(), acts, fence)


@on_stage(Reads)
async def test_a_move_waits_for_a_thread(stage, caplog):
    await stage.tell("read")
    await stage.sim.run_for(2.1)
    await stage.pin(SECOND)
    await stage.until_on(SECOND)
    await stage.tell("read")
    seen = stage.seen(lambda key: stage.world.acts[key].count(stage.world.acts[key][0]))
    await stage.sim.run_for(3)
    assert stage.seen(lambda key: stage.world.acts[key].count(stage.world.acts[key][0])) == seen
    assert_one_owner_after_the_other(stage)
    assert "in a thread" not in caplog.text


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("fault", ["move", "cut"])
@on_stage(ReadsForEver)
async def test_a_thread_that_goes_on_is_reported(stage, caplog, fault):
    await stage.tell("read")
    await stage.sim.run_for(1)
    if fault == "move":
        await stage.pin(SECOND)
        await stage.until_on(SECOND)
    else:
        await lose_the_lease(stage, fault)
    assert caplog.text.count("ReadsForEver.consume still runs in a thread") >= len(stage.subjects)


class InACall(Probe):
    """Takes a connection from the pool of its name once, and keeps it."""

    async def work(self):
        if self.name not in self.world.pools:
            async with self.world.pools.setdefault(self.name, Pool()):
                await asyncio.Event().wait()


class InRun(InACall):
    async def run(self):
        await self.work()


class InTakeOver(InACall):
    async def take_over(self, state):
        super().take_over(state)
        await self.work()


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("fault", ["cut", "pause"])
@on_stage(InACall, InRun, InTakeOver)
async def test_the_transaction_of_a_lost_owner_is_rolled_back(stage, fault):
    pools, calls = stage.world.pools, asyncio.ensure_future(stage.ask("work"))
    await stage.sim.run_for(1)
    assert stage.seen(lambda key: pools[key].taken) == stage.all_are(1)
    await lose_the_lease(stage, fault)
    await calls
    await stage.until(lambda: not any(pool.taken for pool in pools.values()), limit_s=4)
    assert stage.seen(lambda key: (pools[key].sent, pools[key].taken)) == stage.all_are(
        (["rollback", "reset"], 0)
    )


class SavesWhenRunEnds(Probe):
    async def run(self):
        try:
            await asyncio.Event().wait()
        finally:
            self.world.rings[self.name].append("ends")
            await self._commit()


class SavesWhenAJobEnds(Probe):
    @every(1)
    async def job(self):
        await SavesWhenRunEnds.run(self)


@pytest.mark.parametrize("style", [SavesWhenRunEnds, SavesWhenAJobEnds])
def test_work_that_cannot_save_after_retire_leaves_no_error_to_the_event_loop(style):
    async def main():
        async with staged([subject_of(kind, style) for kind in ("singleton", "partitioned")]) as stage:
            await stage.sim.run_for(2)
            await stage.tell("close")
            await stage.until(lambda: all(stage.seen(stage.world.rings.get).values()))
            await stage.sim.run_for(1)

    simulate(main)  # raises for an exception that was never retrieved


def test_work_that_fails_just_before_its_object_is_abandoned_is_logged(caplog):
    async def work():
        raise quorate.NoQuorum("no majority")

    async def main():
        waiting = apart(work)
        woken = waiting.send(None)
        await asyncio.wait([woken])
        waiting.close()  # as a gate does once another node may act

    simulate(main)
    assert [type(one.exc_info[1]) for one in caplog.records if "was stopping" in one.message] == [
        quorate.NoQuorum
    ]
