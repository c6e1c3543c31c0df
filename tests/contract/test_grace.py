"""With a grace, an object waits through an outage of the store, and goes on with its memory, its fence and its messages."""

import asyncio
import functools
import inspect
import logging
from contextlib import asynccontextmanager

import pytest

import quorate
from quorate.jepsen_like import simulate
from tests.quorate.durable.stores.support import Database

from . import stage as contract
from .probes import DurableProbe, Probe
from .stage import CLIENT, FIRST, SECOND, staged, subjects_of
from .test_merges import Merges

pytestmark = pytest.mark.long

GRACE_S = 60.0
LEASE_S = 3.0  # at most
OUTAGE_S = 45.0  # longer than the library's limits for a write, a message in progress and a handover


class Watched:
    """The world sees when its code runs, except `hand_over`, which only reads."""

    waits_for_store = True

    def __init__(self, world):
        super().__init__(world)
        self._act("constructor")
        world.pids[type(self).__qualname__] = self.pid

    def _act(self, what):
        self.world.acts[type(self).__qualname__].append((what, self.world.sim.now))

    def note(self, word):
        self._act("note")
        super().note(word)

    def terminate(self, reason):
        self._act("terminate")

    def ring(self):
        self._act("ring")
        super().ring()

    def work_on(self):
        self.task = asyncio.create_task(self._work())

    async def _work(self):
        while True:
            self._act("task")
            await asyncio.sleep(0.5)

    async def close_in(self, after_s):
        await asyncio.sleep(after_s)
        await self.retire()
        self._act("retired")

    async def ring_soon_in(self, after_s):
        await asyncio.sleep(after_s)
        await self.ring_in(0.1)


class Plain(Watched, Probe):
    pass


class Saved(Watched, DurableProbe):
    async def tell_itself_in(self, after_s):
        await asyncio.sleep(after_s)
        quorate.Ref.of(self).after_save(type(self).note, "mail")


def with_grace(*styles, **attributes):
    """Like `on_stage`."""

    def decorate(story):
        @functools.wraps(story)
        def test(**parameters):
            async def main():
                subjects = subjects_of(*styles, **attributes)
                async with staged(subjects, grace_s=GRACE_S, lossless_store=True) as stage:
                    await stage.tell("read")
                    await stage.each(lambda one: stage.call(one, "read", via=SECOND))
                    await story(stage, **parameters)

            simulate(main, limit_s=600)

        test.__signature__ = inspect.Signature(list(inspect.signature(story).parameters.values())[1:])
        return test

    return decorate


@asynccontextmanager
async def outage(stage, seconds=OUTAGE_S, how="stall"):
    """The block begins with the outage. Afterwards, the store is back, and no object has run without a lease."""
    sim, began = stage.sim, stage.sim.now
    trouble = sim.database.trouble("silent" if how == "stall" else "refusing") if sim.has_database else None
    if trouble is not None:
        trouble.__enter__()
    elif how == "stall":
        sim.pause(CLIENT, seconds)
    else:
        sim.kill(CLIENT)
    yield
    await sim.run_for(began + seconds - sim.now)
    if seconds < GRACE_S:
        unleased = stage.seen(lambda key: [one for one in stage.world.acts[key] if one[1] > began + LEASE_S])
        assert unleased == stage.all_are([])
    if trouble is not None:
        if how == "restart":
            sim.database.restart()
        trouble.__exit__(None, None, None)
    elif how == "restart":
        await stage.start(CLIENT)


def calls(stage, method, *args, via=SECOND, within=200.0):
    return asyncio.gather(*[stage.call(one, method, *args, via=via, within=within) for one in stage.subjects])


async def words(stage):
    return dict(zip([one.key for one in stage.subjects], await calls(stage, "read"), strict=True))


def starts(stage):
    return stage.seen(lambda key: len(stage.world.tries[key]))


def acts(stage, what):
    return stage.seen(lambda key: sum(one[0] == what for one in stage.world.acts[key]))


def errors(caplog):
    return [one.getMessage() for one in caplog.records if one.levelno >= logging.ERROR]


@pytest.mark.parametrize("how", ["stall", "restart"])
@with_grace(Plain, Saved)
async def test_an_object_goes_on_with_its_memory_and_its_messages(stage, how, caplog):
    await stage.tell("note", "before")
    await stage.tell("work_on")
    await stage.tell("ring_in", 10)
    before = starts(stage)
    async with outage(stage, 20, how):
        slow = calls(stage, "save_slowly", "slow", 5)
        await stage.sim.run_for(0.1)
        queued = calls(stage, "note", "queued")
        await stage.sim.run_for(6)
        held = calls(stage, "note", "held")
        worked = acts(stage, "task")
    await asyncio.gather(slow, queued, held)
    await stage.sim.run_for(3)
    await calls(stage, "save", "after")
    assert await words(stage) == stage.all_are(["before", "slow", "queued", "held", "after"])
    assert all(count > worked[key] for key, count in acts(stage, "task").items())
    assert acts(stage, "ring") == stage.all_are(1)
    assert starts(stage) == before
    assert errors(caplog) == []


@pytest.mark.parametrize("via", [FIRST, SECOND])
@with_grace(Plain)
async def test_a_call_that_times_out_in_the_router_has_not_happened(stage, via):
    refs = await stage.each(lambda one: stage.sim.start(via, stage.ref(one, via)))

    async def note(ref):
        with pytest.raises(quorate.CallTimeout, match="waits for the store") as raised:
            await ref.within(2).call(Plain.note, "late")
        return raised.value.outcome

    async with outage(stage, 10):
        await stage.sim.run_for(5)
        assert await asyncio.gather(*[stage.sim.start(via, note(ref)) for ref in refs]) == ["no"] * len(refs)
    assert await words(stage) == stage.all_are([])


@pytest.mark.parametrize("how", ["stall", "restart"])
@with_grace(Plain, Saved)
async def test_a_save_that_meets_the_outage_is_repeated(stage, how, caplog):
    before, saving = starts(stage), calls(stage, "save_slowly", "a", 1)
    await stage.sim.run_for(0.5)
    async with outage(stage, how=how):
        pass
    await saving
    assert starts(stage) == before
    assert errors(caplog) == []
    stage.sim.kill(FIRST)
    await stage.until_on(SECOND)
    assert await words(stage) == stage.all_are(["a"])


@pytest.mark.parametrize(("method", "act"), [("close_in", "retired"), ("ring_soon_in", "ring")])
@with_grace(Plain, Saved)
async def test_a_retirement_or_a_reminder_that_meets_the_outage_is_repeated(stage, method, act, caplog):
    writing = calls(stage, method, 1)
    await stage.sim.run_for(0.5)
    async with outage(stage):
        pass
    await writing
    await stage.sim.run_for(5)
    assert acts(stage, act) == stage.all_are(1)
    assert errors(caplog) == []


@with_grace(Saved)
async def test_a_message_of_the_outbox_is_delivered_once_afterwards(stage):
    before, sending = starts(stage), calls(stage, "tell_itself_in", 1)
    await stage.sim.run_for(0.5)
    async with outage(stage):
        pass
    await sending
    await stage.sim.run_for(5)
    assert await words(stage) == stage.all_are(["mail"])
    assert starts(stage) == before


class Ticks(Plain):
    @quorate.every(20)
    async def tick(self):
        self._act("job")
        await asyncio.sleep(1)

    async def run(self):
        await self._work()


def test_a_job_and_run_go_on(caplog):
    async def main():
        subjects = [one for one in subjects_of(Ticks) if one.kind != "entity"]
        async with staged(subjects, grace_s=GRACE_S) as stage:
            await stage.until(lambda: acts(stage, "job") == stage.all_are(1))
            before = starts(stage)
            async with outage(stage):  # the end of that run cannot be recorded
                pass
            worked = acts(stage, "task")
            await stage.until(lambda: acts(stage, "job") == stage.all_are(2), 25)
            await stage.sim.run_for(1)
            assert all(count > worked[key] for key, count in acts(stage, "task").items())
            assert starts(stage) == before

    simulate(main)
    assert errors(caplog) == []
    assert "interrupted" not in caplog.text


@with_grace(Plain, Saved)
async def test_a_move_waits_for_a_message_that_waits(stage, caplog):
    await stage.tell("note", "a")
    slow = calls(stage, "save_slowly", "b", 6)
    moving = asyncio.ensure_future(stage.pin(SECOND))
    await stage.sim.run_for(1)
    async with outage(stage):
        pass
    await slow
    await asyncio.gather(moving, return_exceptions=True)  # its caller may have given up
    await stage.until_on(SECOND)
    assert await words(stage) == stage.all_are(["a", "b"])
    assert errors(caplog) == []
    assert "cancelled" not in caplog.text


@with_grace(Plain, Saved, idle_after_s=8)
async def test_an_idle_entity_stops_only_afterwards(stage):
    stage.subjects = [one for one in stage.subjects if one.kind == "entity"]
    await stage.tell("note", "a")
    async with outage(stage, 30):
        pass
    await stage.until(lambda: acts(stage, "terminate") == stage.all_are(1))
    assert await words(stage) == stage.all_are(["a"])


@with_grace(Plain, Saved)
async def test_an_object_that_exits_meanwhile_starts_only_afterwards(stage):
    await stage.tell("save", "a")
    before = starts(stage)
    async with outage(stage, 20):
        queued = calls(stage, "save_slowly", "lost", 10)
        await stage.sim.run_for(0.1)
        reading = calls(stage, "read")
        await stage.sim.run_for(5)
        await stage.sim.start(FIRST, kill_all(stage))
    with pytest.raises(quorate.CalleeExited):
        await queued
    assert await reading == [["a"]] * len(stage.subjects)
    assert starts(stage) == {key: count + 1 for key, count in before.items()}


async def kill_all(stage):
    for pid in stage.world.pids.values():
        stage.sim.node(FIRST).exit(pid, "kill")


class StartsSlowly(Plain):
    async def take_over(self, state):
        await asyncio.sleep(self.world.start_s)
        self._act("take_over")
        super().take_over(state)


@with_grace(StartsSlowly, Saved)
async def test_a_start_that_meets_the_outage_goes_on_afterwards(stage, caplog):
    await stage.tell("save", "a")
    stage.world.start_s = 6
    await stage.sim.start(FIRST, kill_all(stage))
    reading = calls(stage, "read")
    async with outage(stage, how="restart"):
        pass
    assert await reading == [["a"]] * len(stage.subjects)
    assert errors(caplog) == []


class MergesSlowly(Watched, Merges):
    async def reconcile(self, parked):
        self._act("reconcile")
        await asyncio.sleep(1)
        await super().reconcile(parked)


@with_grace(MergesSlowly)
async def test_after_a_real_cut_the_state_is_parked_and_its_merge_outlasts_an_outage(stage, caplog):
    await stage.tell("save", "a")
    await stage.tell("note", "b")
    stage.sim.isolate(FIRST)
    await stage.sim.run_for(LEASE_S)
    await stage.until_on(SECOND)
    await stage.tell("note", "c")
    await stage.pin(SECOND)
    stage.sim.heal()
    await stage.until(lambda: any(acts(stage, "reconcile").values()), step_s=0.01)
    async with outage(stage):
        pass
    await stage.sim.run_for(10)
    assert {key: sorted(some) for key, some in (await words(stage)).items()} == stage.all_are(["a", "b", "c"])
    assert acts(stage, "reconcile") == stage.all_are(1)
    assert errors(caplog) == []


def test_messages_that_wait_on_a_node_without_the_store_reach_the_next_owner(monkeypatch):
    monkeypatch.setattr(contract, "STORE", "sql")  # with voters, a node that has any link keeps its lease

    @with_grace(Plain, DurableProbe)
    async def story(stage):
        stage.cut_from_store(FIRST)
        await stage.until(lambda: not stage.sim.node(FIRST).store.session.peek(), step_s=0.01)
        await calls(stage, "note", "a", within=10)
        assert await words(stage) == stage.all_are(["a"])
        assert stage.seen(lambda key: stage.world.tries[key][-1].node) == stage.all_are(SECOND)

    story()


def test_nothing_begins_although_a_separate_state_store_works():
    async def main():
        database = Database()
        async with staged(subjects_of(Saved), grace_s=GRACE_S, states=database) as stage:
            await stage.tell("ring_in", 8)
            before = starts(stage)
            async with outage(stage, 20):
                waiting = calls(stage, "save_slowly", "a", 5), calls(stage, "note", "b")
                await stage.sim.run_for(LEASE_S)
                writes = len(database.written)
            assert len(database.written) == writes
            await asyncio.gather(*waiting)
            assert await words(stage) == stage.all_are(["a", "b"])
            assert starts(stage) == before

    simulate(main)


@with_grace(Plain, Saved)
async def test_after_the_grace_an_object_starts_again_with_its_parked_state(stage):
    await stage.tell("note", "a")
    fences = stage.seen(lambda key: stage.world.tries[key][-1].fence)
    async with outage(stage, GRACE_S + 10):
        pass
    assert acts(stage, "terminate") == stage.all_are(1)
    await stage.sim.run_for(10)
    assert await words(stage) == stage.all_are(["a"])
    assert all(stage.world.tries[key][-1].fence > fence for key, fence in fences.items())
