"""A parked state counts once, whatever happens while it is taken in."""

import asyncio
from functools import partial

import pytest

import quorate
from quorate.consensus import Delete, Put
from quorate.registry.records.keys import ENTITIES
from tests.registry.support import next_write

from .probes import Probe
from .stage import FIRST, KINDS, SECOND, THIRD, on_stage


class Merges(Probe):
    """Adds the words that a parked state has beyond its base."""

    async def reconcile(self, parked):
        self.world.offered[self.name].append(parked.state)
        self.words += [word for word in parked.state if word not in (parked.base or [])]
        await self._merged()

    async def _merged(self):
        await self._commit()

    async def close_after(self, wait_s):
        await asyncio.sleep(wait_s)
        await self.retire()


class MergesInMemory(Merges):
    async def _merged(self):
        pass


class Seldom(MergesInMemory):
    """Only such a class can have a state that is too large to be saved."""

    copy_every_s = 60


class NeedsThePeer(Merges):
    async def reconcile(self, parked):
        if self.world.broken == "peer":
            raise quorate.CallTimeout("no reply")
        await super().reconcile(parked)


class Terminates(Merges):
    def terminate(self, reason):
        self.world.rings[self.name].append("terminate")


class AssignsLast(Terminates):
    async def reconcile(self, parked):
        merged = self.words + [word for word in parked.state if word not in (parked.base or [])]
        await self.checkpoint(merged)
        self.words = merged


async def park(stage):
    """The first worker is cut off with the unsaved word "parked"."""
    await stage.tell("save", "a")
    await stage.tell("note", "parked")
    stage.sim.isolate(FIRST)
    await stage.until_on(SECOND)
    await stage.sim.run_for(1)


async def heal_with_unsaved(stage, word="living"):
    await park(stage)
    await stage.pin(SECOND)
    await stage.tell("note", word)
    stage.sim.heal()


async def lose_two_owners(stage):
    """The second one has a state too, and stays cut off."""
    await park(stage)
    await stage.tell("note", "second")
    await stage.start(THIRD)
    stage.sim.isolate(SECOND)
    await stage.until_on(THIRD)
    await stage.pin(THIRD)
    await stage.tell("note", "third")
    stage.world.tries.clear()
    stage.sim.heal()
    stage.sim.isolate(SECOND)


async def words(stage):
    return {key: sorted(some) for key, some in (await stage.ask("read")).items()}


def only(stage, key):
    """Leave the other subjects unused, because writes of several may share a transaction."""
    stage.subjects = [one for one in stage.subjects if one.key == key]


async def cut_off(stage, worker):
    stage.sim.isolate(worker)
    await asyncio.sleep(15)


async def cut_off_in_the_merge(stage, key, *, lands):
    """The second worker is cut off when it writes that it has merged the state. Then it comes back."""
    write = next_write(
        stage.sim.node(SECOND).store,
        b"s",
        "is unconfirmed" if lands else "is lost",
        only=lambda put: key in stage.world.offered and key.encode() in put.key,
        **{"after" if lands else "before": partial(cut_off, stage, SECOND)},
    )
    await stage.pin(SECOND)
    stage.sim.heal()
    await stage.until(lambda: write.count)
    await stage.until_on(FIRST)
    await stage.sim.run_for(15)
    stage.sim.heal()
    await stage.sim.run_for(10)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("lands", [False, True], ids=["lost", "unconfirmed"])
@pytest.mark.parametrize(
    "key", ["singleton/Merges", "partitioned/Merges", "entity/Merges", "entity/MergesInMemory"]
)
@on_stage(Merges, MergesInMemory)
async def test_an_owner_that_is_cut_off_in_a_merge_does_not_double_the_state(stage, key, lands):
    only(stage, key)
    await park(stage)
    await stage.tell("note", "second")
    await cut_off_in_the_merge(stage, key, lands=lands)
    assert await words(stage) == {key: ["a", "parked", "second"]}


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("style", ["Merges", "MergesInMemory"])
@pytest.mark.parametrize("kind", KINDS)
@on_stage(Merges, MergesInMemory)
async def test_an_owner_that_is_cut_off_in_a_merge_keeps_its_unsaved_changes(stage, kind, style):
    only(stage, key := f"{kind}/{style}")
    await park(stage)
    await stage.tell("save", "saved")
    await stage.tell("note", "unsaved")
    await cut_off_in_the_merge(stage, key, lands=False)
    assert await words(stage) == {key: ["a", "parked", "saved", "unsaved"]}


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("key", ["partitioned/Merges", "entity/Merges"])
@on_stage(Merges)
async def test_an_object_does_not_start_while_its_adoption_is_in_doubt(stage, key):
    only(stage, key)
    await park(stage)
    await stage.pin(SECOND)
    write = next_write(stage.sim.node(SECOND).store, ENTITIES, "is lost")
    stage.sim.heal()
    await stage.until(lambda: write.count)
    await stage.tell("note", "b")
    await stage.sim.start(SECOND, write.arrive())
    await stage.sim.run_for(8)
    assert await words(stage) == {key: ["a", "b", "parked"]}


@pytest.mark.long
@pytest.mark.slow
@on_stage(Merges)
async def test_an_object_that_retires_does_not_get_the_state_that_waits_in_its_mailbox(stage):
    await park(stage)
    await stage.pin(SECOND)
    closing = asyncio.ensure_future(stage.tell("close_after", 10))
    await stage.sim.run_for(1)
    stage.sim.heal()
    await stage.sim.run_for(8)
    await stage.ask("read")  # waits behind the state, and starts a new entity
    await closing
    await stage.sim.run_for(8)
    assert await words(stage) == stage.all_are([])


@pytest.mark.long
@pytest.mark.slow
@on_stage(Merges)
async def test_a_pause_keeps_the_copy_although_the_store_has_refused_a_write(stage):
    only(stage, key := "partitioned/Merges")
    await stage.tell("save", "a")
    await stage.tell("note", "unsaved")
    call = asyncio.ensure_future(stage.ask("save_slowly", "half", 1000))
    await stage.sim.run_for(1)
    write = next_write(stage.sim.node(FIRST).store, ENTITIES, "fails")
    await stage.steer("pause")
    await call
    await stage.until(lambda: write.count)
    await stage.steer("resume")
    await stage.tell("note", "b")
    await stage.pin(SECOND)
    await stage.until_on(SECOND)
    assert await words(stage) == {key: ["a", "b", "unsaved"]}


class MergesAndSavesInTerminate(Merges):
    async def terminate(self, reason):
        await self._commit()


@pytest.mark.long
@pytest.mark.slow
@on_stage(MergesAndSavesInTerminate)
async def test_terminate_cannot_save_half_a_message(stage):
    await stage.tell("save", "a")
    calls = asyncio.ensure_future(stage.ask("save_slowly", "half", 1000))
    await stage.sim.run_for(1)
    await stage.sim.stop(FIRST, drain_s=20)
    await stage.start(FIRST)
    await calls
    await stage.sim.run_for(8)
    assert await words(stage) == stage.all_are(["a"])


@on_stage(MergesAndSavesInTerminate)
async def test_terminate_of_an_unused_object_does_not_displace_a_parked_state(stage):
    await park(stage)
    await stage.pin(SECOND)
    stage.sim.heal()
    await stage.sim.run_for(8)
    assert await words(stage) == stage.all_are(["a", "parked"])
    assert not stage.world.offered


class Clears(Merges):
    async def clear(self):
        self.words = []
        await self.checkpoint(None)

    async def reconcile(self, parked):
        self.words = [word for word in self.words if word in parked.state or word not in (parked.base or [])]
        await super().reconcile(parked)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("method", ["clear", "close"])
@on_stage(Clears)
async def test_a_deletion_counts_although_its_owner_has_not_heard_of_it(stage, method):
    only(stage, key := "entity/Clears")
    await stage.tell("save", "a")
    await stage.tell("note", "deleted")
    store = stage.sim.node(FIRST).store
    next_write(store, ENTITIES, "is unconfirmed", op=Put | Delete, after=partial(cut_off, stage, FIRST))
    await stage.ask(method)
    await stage.until_on(SECOND)
    await stage.tell("save", "a")
    stage.sim.heal()
    await stage.sim.run_for(20)
    assert await words(stage) == {key: ["a"]}
    await stage.tell(method)
    await stage.sim.run_for(1)
    assert not [one for one in store.peek_range(ENTITIES).value if key.encode() in one.key]


class FailsOnceAfterTheMerge(MergesAndSavesInTerminate):
    async def _merged(self):
        if len(self.world.offered[self.name]) == 1:
            self.fail()


@pytest.mark.long
@pytest.mark.slow
@on_stage(FailsOnceAfterTheMerge)
async def test_terminate_cannot_save_a_merge_that_has_failed(stage):
    await park(stage)
    await stage.pin(SECOND)
    await stage.tell("save", "b")
    stage.sim.heal()
    await stage.sim.run_for(15)
    assert await words(stage) == stage.all_are(["a", "b", "parked"])
