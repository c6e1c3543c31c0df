"""A merge leaves the work of an object alone, as in earlier releases."""

import asyncio
from functools import partial

import pytest

import quorate
from quorate.jepsen_like import simulate
from quorate.registry.records.keys import ENTITIES, MERGE_MARKS
from quorate.registry.singletons.custody.merge_marks import mark_key
from tests.registry.support import next_write

from .stage import FIRST, KINDS, SECOND, on_stage, staged, subject_of
from .test_merges import Merges, MergesInMemory, cut_off, only, park, words


class Works(Merges):
    def by_task(self):
        self.task = asyncio.create_task(self.by_call())

    def by_timer(self):
        self.process.send_after(45, self.pid, "late")

    def handle_info(self, message):
        self.note(message)

    @quorate.reentrant
    async def by_call(self):
        await asyncio.sleep(45)
        self.note("late")

    @quorate.reentrant
    async def by_stream(self):
        for second in range(45):
            yield second
            await asyncio.sleep(1)
        self.note("late")


class Runs(Works, MergesInMemory):
    async def run(self):
        await asyncio.Event().wait()


async def begin_work(stage, method="by_task"):
    """Returns the calls, on a second owner that has a checkpoint and an unsaved word."""

    async def listen(one):
        return [item async for item in (await stage.ref(one)).stream(one.cls.by_stream)]

    await park(stage)
    await stage.pin(SECOND)
    await stage.tell("save", "b")
    await stage.tell("note", "living")
    calls = asyncio.ensure_future(stage.each(listen) if method == "by_stream" else stage.tell(method))
    await stage.sim.run_for(1)
    return calls


@pytest.mark.long
@pytest.mark.parametrize("method", ["by_task", "by_timer", "by_call", "by_stream"])
@on_stage(Works, Runs)
async def test_a_merge_neither_ends_nor_awaits_the_work_of_an_object(stage, method):
    calls = await begin_work(stage, method)
    stage.world.tries.clear()
    stage.sim.heal()
    await stage.sim.run_for(15)
    assert await words(stage) == stage.all_are(["a", "b", "living", "parked"])
    await stage.sim.run_for(35)
    await calls
    assert await words(stage) == stage.all_are(["a", "b", "late", "living", "parked"])
    assert not stage.world.tries


class HasLongJob(Merges):
    @quorate.every(1)
    async def work(self):
        self.world.rings[self.name].append("begins")
        await asyncio.sleep(900)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["singleton", "partitioned"])
def test_a_merge_does_not_wait_for_a_long_job(kind):
    async def main():
        async with staged([one := subject_of(kind, HasLongJob)]) as stage:
            await begin_work(stage, "read")
            await stage.sim.run_for(4)  # the job waits for its interrupted predecessor
            stage.world.rings.clear()
            stage.sim.heal()
            await stage.sim.run_for(15)
            assert await words(stage) == {one.key: ["a", "b", "living", "parked"]}
            assert not stage.world.rings

    simulate(main)


class Refuses(Works):
    def take_over(self, state):
        super().take_over(state)
        self.task = asyncio.create_task(asyncio.Event().wait())

    async def reconcile(self, parked):
        if self.world.broken == "merge":
            self.fail()
        await super().reconcile(parked)


@pytest.mark.long
@on_stage(Refuses)
async def test_a_busy_object_whose_reconcile_keeps_raising_goes_on_and_loses_nothing(stage):
    await begin_work(stage)
    stage.world.broken = "merge"
    stage.sim.heal()
    notes = [f"{number:02}" for number in range(20)]
    for note in notes:
        await stage.sim.run_for(10)
        await stage.tell("note", note)
    stage.world.broken = None
    await stage.sim.run_for(130)
    assert await words(stage) == stage.all_are([*notes, "a", "b", "living", "parked"])


class FailsMidway(Works):
    async def reconcile(self, parked):
        if not self.world.starts[self.name]:
            self.world.starts[self.name] += 1
            self.words.append("half")
            await self._break_off()
        await super().reconcile(parked)

    async def _break_off(self):
        self.fail()


class FailsBesideRun(FailsMidway):
    async def run(self):
        while True:
            await asyncio.sleep(1)
            await self.checkpoint(self.words)

    async def _break_off(self):
        await asyncio.sleep(15)
        self.fail()


@pytest.mark.long
@pytest.mark.parametrize("work", ["read", "by_task"])
@on_stage(FailsMidway, FailsBesideRun)
async def test_half_a_merge_is_undone(stage, work):
    await begin_work(stage, work)
    stage.sim.heal()
    await stage.sim.run_for(40)
    assert stage.seen(stage.world.starts.get) == stage.all_are(1)
    assert await words(stage) == stage.all_are(["a", "b", "living", "parked"])


@pytest.mark.long
@pytest.mark.parametrize("fate", ["is lost", "is unconfirmed", "fails"])
@pytest.mark.parametrize("key", ["singleton/Works", "entity/Works"])
@on_stage(Works)
async def test_a_busy_object_whose_save_fails_in_a_merge_counts_each_change_once(stage, key, fate):
    only(stage, key)
    await begin_work(stage)
    store = stage.sim.node(SECOND).store
    write = next_write(store, b"s", fate, only=lambda put: b"living" in put.value and b"parked" in put.value)
    stage.sim.heal()
    await stage.sim.run_for(30)
    assert write.count == 1
    assert await words(stage) == {key: ["a", "b", "living", "parked"]}


async def lose_the_record_of_the_merge(stage, key, *, kills=False):
    """The second owner is cut off with the merge in its memory, and the first node takes over for a long time."""
    only(stage, key)
    await begin_work(stage)
    write = next_write(
        stage.sim.node(SECOND).store,
        b"s",
        "is lost",
        only=lambda put: key in stage.world.offered and put.key.startswith((b"sh/", ENTITIES)),
        before=partial(cut_off, stage, SECOND),
    )
    stage.sim.heal()
    await stage.until(lambda: write.count)
    if kills:
        stage.sim.kill(SECOND)
        stage.sim.heal()
    await stage.until_on(FIRST)
    await stage.tell("note", "third")
    await stage.sim.run_for(40)


@pytest.mark.long
@pytest.mark.parametrize("style", ["Works", "Runs"])
@pytest.mark.parametrize("kind", KINDS)
@on_stage(Works, Runs)
async def test_a_busy_object_that_is_cut_off_in_a_merge_counts_each_change_once(stage, kind, style):
    await lose_the_record_of_the_merge(stage, key := f"{kind}/{style}")
    stage.sim.heal()
    await stage.sim.run_for(15)
    assert await words(stage) == {key: ["a", "b", "living", "parked", "third"]}


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("returns", [True, False])
@pytest.mark.parametrize("key", ["singleton/Works", "entity/Works"])
@on_stage(Works)
async def test_a_state_is_merged_again_if_its_busy_owner_is_killed(stage, key, returns):
    await lose_the_record_of_the_merge(stage, key, kills=True)
    if returns:
        await stage.start(SECOND)
    await stage.sim.run_for(70 if returns else 670)
    assert await words(stage) == {key: ["a", "b", "living", "parked", "third"]}
    assert not stage.sim.node(FIRST).store.peek_range(MERGE_MARKS).value


def test_a_mark_of_version_1_is_found():
    assert mark_key(b"sviews", 7) == bytes.fromhex("736d2f010000000000000007a1356095efc07759")
