"""A class with `hand_over` and `reconcile` keeps each acknowledged change through failures of the cluster, and counts it once."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate
from tests.registry.support import next_write

from . import stage as contract
from .stage import FIRST, SECOND, on_stage, staged, subject_of
from .test_merges import (
    AssignsLast,
    Merges,
    MergesInMemory,
    NeedsThePeer,
    Terminates,
    heal_with_unsaved,
    lose_two_owners,
    only,
    park,
    words,
)


@pytest.mark.parametrize("fate", ["is lost", "is unconfirmed", "fails"])
@pytest.mark.parametrize("kind", ["singleton", "entity"])
@on_stage(Merges, grace_s=0)  # a grace repeats the write
async def test_a_checkpoint_that_fails_counts_once(stage, kind, fate):
    only(stage, key := f"{kind}/Merges")
    await stage.tell("note", "a")
    next_write(stage.sim.node(FIRST).store, b"s", fate, only=lambda put: b"doubt" in put.value)
    assert await stage.ask("save", "doubt") == {key: quorate.RemoteError}
    await stage.sim.run_for(3)
    assert await words(stage) == {key: ["a", "doubt"]}


class Polls(Merges):
    async def run(self):
        while self.world.broken != "peer":  # noqa: ASYNC110 -- as a poller does
            await asyncio.sleep(1)
        self.words.append("half")
        raise quorate.CallTimeout("no reply")


@pytest.mark.long
@on_stage(Polls)
async def test_a_run_that_fails_at_each_start_displaces_no_state(stage):
    await stage.tell("note", "a")
    stage.world.broken = "peer"
    await stage.sim.run_for(150)
    stage.world.broken = None
    await stage.sim.run_for(70)
    assert await words(stage) == stage.all_are(["a"])


class FailsMidway(Merges):
    async def _merged(self):
        if len(self.world.offered[self.name]) == 1:
            self.fail()


class FailsBeforeItTerminates(FailsMidway, Terminates):
    pass


@on_stage(FailsMidway, FailsBeforeItTerminates)
async def test_a_merge_that_fails_loses_neither_state(stage, caplog):
    caplog.set_level("INFO", "quorate.registry")
    await heal_with_unsaved(stage)
    await stage.sim.run_for(20)
    assert await words(stage) == stage.all_are(["a", "living", "parked"])
    assert caplog.text.count("has merged the state that was parked on") == len(stage.subjects)


@pytest.mark.long
@on_stage(FailsMidway, copy_every_s=60)
async def test_a_state_that_is_too_large_for_a_checkpoint_survives_a_failed_merge(stage):
    only(stage, key := "singleton/FailsMidway")
    await heal_with_unsaved(stage, "l" * 1_200_000)
    await stage.sim.run_for(20)
    assert await words(stage) == {key: ["a", "l" * 20, "parked"]}


@pytest.mark.long
@on_stage(MergesInMemory)
async def test_a_merge_is_saved_although_reconcile_makes_no_checkpoint(stage):
    await heal_with_unsaved(stage)
    await stage.sim.run_for(10)
    stage.sim.kill(SECOND)
    await stage.until_on(FIRST)
    await stage.sim.run_for(5)
    assert await words(stage) == stage.all_are(["a", "living", "parked"])
    assert stage.world.offered == stage.all_are([["a", "parked"]])


class Overlaps(Merges):
    @quorate.reentrant
    async def think(self):
        await asyncio.sleep(0.5)


@pytest.mark.long
@on_stage(Overlaps)
async def test_short_calls_that_always_overlap_neither_fail_nor_keep_a_merge_out(stage):
    await heal_with_unsaved(stage)
    async with asyncio.TaskGroup() as calls:
        for _ in range(50):
            calls.create_task(stage.tell("think"))
            await asyncio.sleep(0.2)
        assert await words(stage) == stage.all_are(["a", "living", "parked"])


@pytest.mark.long
@pytest.mark.parametrize("fate", ["is lost", "is unconfirmed", "fails"])
@pytest.mark.parametrize("style", ["Merges", "AssignsLast"])
@pytest.mark.parametrize("kind", ["singleton", "entity"])
@on_stage(Merges, AssignsLast)
async def test_a_failed_save_of_a_merge_loses_and_doubles_nothing(stage, kind, style, fate):
    only(stage, key := f"{kind}/{style}")
    await heal_with_unsaved(stage)
    store = stage.sim.node(SECOND).store
    write = next_write(store, b"s", fate, only=lambda put: b"living" in put.value and b"parked" in put.value)
    await stage.sim.run_for(30)
    assert write.count == 1
    assert await words(stage) == {key: ["a", "living", "parked"]}


class ChangesAndFails(Terminates):
    async def reconcile(self, parked):
        if self.world.broken == "merge":
            self.words.append("half")
            self.fail()
        await super().reconcile(parked)


class FailsBesideASavingTask(Terminates):
    async def run(self):
        while True:
            await asyncio.sleep(0.1)
            await self._commit()

    async def reconcile(self, parked):
        if self.world.broken == "merge":
            self.words.append("half")
            await asyncio.sleep(0.5)
            self.fail()
        await super().reconcile(parked)


@pytest.mark.long
@pytest.mark.nightly
@on_stage(ChangesAndFails, FailsBesideASavingTask)
async def test_the_repeats_of_a_failing_merge_leave_none_of_its_changes(stage):
    stage.world.broken = "merge"
    await heal_with_unsaved(stage)
    notes = [f"{number:02}" for number in range(12)]
    for note in notes:
        await stage.sim.run_for(10)
        await stage.tell("note", note)
    stage.world.broken = None
    await stage.sim.run_for(70)
    assert await words(stage) == stage.all_are([*notes, "a", "living", "parked"])


class StartsSlowly(MergesInMemory):
    async def take_over(self, state):
        super().take_over(state)
        await asyncio.sleep(3)


@pytest.mark.long
@on_stage(Terminates, StartsSlowly)
async def test_a_merge_costs_no_restart_while_a_later_state_is_missing(stage):
    await lose_two_owners(stage)
    await stage.sim.run_for(120)
    assert await words(stage) == stage.all_are(["a", "parked", "third"])
    assert not stage.world.tries


class TakesBack(Terminates):
    """Its state is a number, in a list. A change can so cancel a merge out."""

    def add(self, amount):
        self.words = [sum(self.words) + amount]

    def total(self):
        return sum(self.words)

    async def add_and_save(self, amount):
        self.add(amount)
        await self._commit()

    async def reconcile(self, parked):
        if self.world.broken == "second":
            self.world.broken = None
            self.world.sim.isolate(SECOND)
        self.add(sum(parked.state) - sum(parked.base or []))
        await self._commit()


@pytest.mark.long
@pytest.mark.parametrize("kind", ["singleton", "entity"])
@on_stage(TakesBack)
async def test_a_state_that_equals_its_checkpoint_after_a_merge_is_parked(stage, kind):
    only(stage, key := f"{kind}/TakesBack")
    await stage.tell("add_and_save", 10)
    await stage.tell("add", 1)
    stage.sim.isolate(FIRST)
    await stage.until_on(SECOND)
    await stage.tell("add", -1)
    stage.world.broken = "second"
    stage.sim.heal()
    await stage.until_on(FIRST)
    stage.sim.heal()
    await stage.sim.run_for(40)
    assert await stage.ask("total") == {key: 10}


async def stop_with_unmerged(stage, *, paused, drain_s=10):
    """The first worker stops with a parked state that `reconcile` has refused so far."""
    only(stage, "singleton/NeedsThePeer")
    await park(stage)
    await stage.pin(SECOND)
    await stage.tell("note", "b")
    stage.world.broken = "peer"
    stage.sim.heal()
    await stage.sim.run_for(15)
    if paused:
        await stage.steer("pause")
    await stage.sim.stop(FIRST, drain_s=drain_s)


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize(("pause_s", "drain_s"), [(0, 10), (0, 0), (700, 10)])
@on_stage(NeedsThePeer)
async def test_a_node_without_a_disk_leaves_unmerged_states_in_the_store(stage, caplog, pause_s, drain_s):
    await stop_with_unmerged(stage, paused=pause_s > 0, drain_s=drain_s)
    stage.world.broken = None
    await stage.sim.run_for(pause_s)
    await stage.steer("resume")
    await stage.sim.run_for(70)
    assert await words(stage) == stage.all_are(["a", "b", "parked"])
    assert not stage.sim.node(SECOND).store.peek_range(b"sl/").value
    assert "may be lost" not in caplog.text
    await stage.start(FIRST)
    await stage.sim.run_for(20)
    assert stage.world.offered == stage.all_are([["a", "parked"]])


@pytest.mark.long
@pytest.mark.parametrize("owner_stays", [False, True])
@pytest.mark.parametrize("drain_s", [0, 10])
@on_stage(Merges)
async def test_a_node_without_a_disk_that_stops_after_the_heal_loses_no_kind_of_state(
    stage, caplog, drain_s, owner_stays
):
    await park(stage)
    await stage.tell("save", "b")
    if not owner_stays:
        await stage.sim.stop(SECOND)
    stage.sim.heal()
    await stage.until(stage.sim.node(FIRST).store.session.valid, step_s=0.001)
    await stage.sim.stop(FIRST, drain_s=drain_s)
    await stage.start(FIRST, *[SECOND] * (not owner_stays))
    await stage.sim.run_for(40)
    assert await words(stage) == stage.all_are(["a", "b", "parked"])
    assert not stage.sim.node(SECOND).store.peek_range(b"sl/").value
    assert "may be lost" not in caplog.text


@pytest.mark.long
@on_stage(Merges)
async def test_a_node_without_a_disk_that_closes_at_the_heal_waits_for_its_new_session(stage):
    await park(stage)
    await stage.tell("save", "b")
    stage.sim.heal()
    await stage.sim.stop(FIRST, drain_s=None)
    await stage.sim.run_for(40)
    assert await words(stage) == stage.all_are(["a", "b", "parked"])


@on_stage(NeedsThePeer)
async def test_a_removal_deletes_the_states_that_were_left_in_the_store(stage):
    await stop_with_unmerged(stage, paused=True)
    store = stage.sim.node(SECOND).store
    assert store.peek_range(b"sl/").value
    await stage.steer("remove")
    await stage.sim.run_for(5)
    assert not store.peek_range(b"sl/").value


class Works(Merges):
    @quorate.every(1)
    async def work(self):
        self.world.rings[self.name].append("begins")
        await asyncio.sleep(7)
        self.world.rings[self.name].append("ends")


@pytest.mark.long
@pytest.mark.parametrize("kind", ["singleton", "partitioned"])
def test_a_merge_cancels_no_job_and_the_jobs_go_on(kind):
    async def main():
        async with staged([one := subject_of(kind, Works)]) as stage:
            await heal_with_unsaved(stage)
            stage.world.rings.clear()
            await stage.sim.run_for(90)
            assert await words(stage) == {one.key: ["a", "living", "parked"]}
            runs = " ".join(stage.world.rings[one.key])
            assert "begins begins" not in runs and runs.count("ends") >= 9

    simulate(main)


class Peer(quorate.Singleton):
    def weight(self):
        return 1


class Views(quorate.Singleton[int]):
    def take_over(self, state):
        self.views = state or 0

    def hand_over(self):
        return self.views

    def reconcile(self, parked):
        self.views += parked.state - (parked.base or 0)

    def add(self, views):
        self.views += views
        return self.views

    async def view(self):
        peer = await self.node.singleton(quorate.Name(Peer, "peer"))
        self.add(await peer.call(Peer.weight))

    async def save(self):
        await self.checkpoint(self.views)


@asynccontextmanager
async def ten_views(store, **options):
    """The counter runs on n2, and its peer on n3."""
    async with Simulation(store=store, exports=[Peer, Views], **options) as sim:
        await sim.run_for(5)
        singletons = sim.node("n1").singletons
        await singletons.get(quorate.Name(Peer, "peer"), pin=sim.full("n3"))
        views = (await singletons.get(quorate.Name(Views, "views"), pin=sim.full("n2"))).within(60)
        for _ in range(10):
            await views.call(Views.view)
        yield sim, views


@pytest.mark.parametrize(("cut", "method"), [("n2", Views.view), ("n3", Views.view), ("n2", Views.save)])
def test_a_call_or_checkpoint_that_fails_before_the_lease_ends_loses_nothing(cut, method):
    async def main():
        timing = replace(quorate.Timing.lan(), session_ttl_s=20)
        async with ten_views(contract.STORE, timing=timing) as (sim, views):
            local = await sim.node("n2").singleton(quorate.Name(Views, "views"))
            sim.isolate(cut)
            with pytest.raises(quorate.RemoteError):
                await sim.start("n2", local.within(60).call(method))
            await sim.run_for(30)
            await views.call(Views.add, 100)
            sim.heal()
            await sim.run_for(20)
            assert await views.call(Views.add, 0) == 110

    simulate(main)


def test_a_drain_just_after_the_heal_passes_the_parked_state_on():
    async def main():
        async with ten_views(contract.STORE) as (sim, views):
            sim.isolate("n2")
            await sim.run_for(10)
            await views.call(Views.add, 100)
            sim.heal()
            await sim.stop("n2", drain_s=30)
            assert await views.call(Views.add, 0) == 110

    simulate(main)
