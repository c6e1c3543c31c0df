"""A merge never ends a healthy object, and runs no other hook in one that holds anything."""

import asyncio

import pytest

import quorate
from tests.registry.support import next_write

from .stage import FIRST, SECOND, THIRD, on_stage
from .test_interruptions import heal_with_unsaved
from .test_merges import Merges, MergesInMemory, only, park, words


class Peer(quorate.GenServer):
    pass


class Watched(Merges):
    """Notes its hooks in `world.rings`."""

    def take_over(self, state):
        self._hook("take_over")
        super().take_over(state)

    def hand_over(self):
        self._hook("hand_over")
        return super().hand_over()

    def _hook(self, name):
        self.world.rings[self.name].append(name)

    def _peer(self):
        return self.world.peers[self.world.sim.short(self.pid.node)]


class Terminates(Watched):
    def terminate(self, reason):
        self._hook("terminate")


class TerminatesAndMakesNoCheckpoint(Terminates, MergesInMemory):
    pass


class Monitors(Watched):
    def hold(self):
        self.process.monitor(self._peer())


class Links(Watched):
    def hold(self):
        self.process.link(self._peer())


class TimesAnother(Watched):
    def hold(self):
        self.process.send_after(1000, self._peer(), "late")


class LinksBesideRun(Links):
    async def run(self):
        await asyncio.Event().wait()


async def start_peers(stage):
    stage.world.peers = {}
    for worker in (FIRST, SECOND):
        stage.world.peers[worker] = (await stage.sim.start(worker, stage.sim.node(worker).start(Peer))).pid


@pytest.mark.long
@on_stage(Terminates, TerminatesAndMakesNoCheckpoint, Monitors, Links, TimesAnother, LinksBesideRun)
async def test_an_object_that_holds_anything_runs_no_other_hook(stage, caplog):
    await start_peers(stage)
    await park(stage)
    await stage.pin(SECOND)
    await stage.tell("note", "living")
    await stage.tell("hold", subjects=[one for one in stage.subjects if hasattr(one.cls, "hold")])
    stage.world.rings.clear()
    stage.sim.heal()
    await stage.sim.run_for(15)
    assert await words(stage) == stage.all_are(["a", "living", "parked"])
    assert not stage.world.rings
    advised = [one.quorate_name for one in caplog.records if "only in its memory" in one.getMessage()]
    assert sorted(advised) == sorted(one.key for one in stage.subjects if "NoCheckpoint" in one.key)


class HandlesDownLate(Monitors):
    def take_over(self, state):
        super().take_over(state)
        if "watched" in self.words:
            self.hold()

    async def watch_and_wait(self):
        self.note("watched")
        self.hold()
        await asyncio.sleep(10)

    def handle_info(self, message):
        self.words.remove("watched")


@pytest.mark.long
@on_stage(HandlesDownLate)
async def test_a_down_that_waits_behind_a_merge_comes_once(stage):
    await start_peers(stage)
    await park(stage)
    await stage.pin(SECOND)
    calls = asyncio.ensure_future(stage.tell("watch_and_wait"))
    stage.sim.heal()
    await stage.sim.run_for(9)
    stage.sim.node(SECOND).exit(stage.world.peers[SECOND], "kill")
    stage.world.rings.clear()
    await calls
    await stage.sim.run_for(5)
    assert await words(stage) == stage.all_are(["a", "parked"])
    assert not stage.world.rings


class RunsOnly(Watched):
    async def run(self):
        await asyncio.Event().wait()


@on_stage(Watched, RunsOnly)
async def test_an_object_that_holds_nothing_is_saved_first(stage, caplog):
    caplog.set_level("INFO", "quorate.registry")
    await heal_with_unsaved(stage)
    stage.world.rings.clear()
    await stage.sim.run_for(15)
    assert await words(stage) == stage.all_are(["a", "living", "parked"])
    assert stage.world.rings == stage.all_are(["hand_over", "take_over"])
    assert caplog.text.count("has merged the state that was parked on") == len(stage.subjects)


class StartsSlowly(Watched):
    async def take_over(self, state):
        super().take_over(state)
        await asyncio.sleep(3)


class StartsSlowlyAndMakesNoCheckpoint(StartsSlowly, MergesInMemory):
    pass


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


@pytest.mark.long
@on_stage(Terminates, StartsSlowly, StartsSlowlyAndMakesNoCheckpoint)
async def test_a_merge_costs_at_most_one_restart_while_a_later_state_is_missing(stage):
    await lose_two_owners(stage)
    await stage.sim.run_for(120)
    assert await words(stage) == stage.all_are(["a", "parked", "third"])
    for key, starts in stage.world.tries.items():
        assert "StartsSlowly" in key
        assert len({start.fence for start in starts}) == 2, "the second take_over, and one new start"


class AssignsLast(Terminates):
    async def reconcile(self, parked):
        merged = self.words + [word for word in parked.state if word not in (parked.base or [])]
        await self.checkpoint(merged)
        self.words = merged


@pytest.mark.long
@pytest.mark.parametrize("fate", ["is lost", "is unconfirmed", "fails"])
@pytest.mark.parametrize("style", ["Terminates", "AssignsLast", "Watched"])
@pytest.mark.parametrize("kind", ["singleton", "entity"])
@on_stage(Terminates, AssignsLast, Watched)
async def test_a_failure_of_the_checkpoint_of_reconcile_loses_and_doubles_nothing(stage, kind, style, fate):
    only(stage, key := f"{kind}/{style}")
    await heal_with_unsaved(stage)
    store = stage.sim.node(SECOND).store
    write = next_write(store, b"s", fate, only=lambda put: b"living" in put.value and b"parked" in put.value)
    await stage.sim.run_for(30)
    assert write.count == 1
    assert await words(stage) == {key: ["a", "living", "parked"]}


class ChangesAndFails(Terminates):
    async def reconcile(self, parked):
        if self.world.broken == "merge" and not parked.interrupted:
            self.words.append("half")
            self.fail()
        await super().reconcile(parked)


class FailsBesideASavingTask(Terminates):
    async def run(self):
        while True:
            await asyncio.sleep(0.1)
            await self._commit()

    async def reconcile(self, parked):
        if self.world.broken == "merge" and not parked.interrupted:
            self.words.append("half")
            await asyncio.sleep(0.5)
            self.fail()
        await super().reconcile(parked)


@pytest.mark.long
@on_stage(ChangesAndFails, FailsBesideASavingTask)
async def test_the_repeats_of_a_failing_merge_do_not_multiply_its_change(stage, caplog):
    stage.world.broken = "merge"
    await heal_with_unsaved(stage)
    notes = [f"{number:02}" for number in range(12)]
    for note in notes:
        await stage.sim.run_for(10)
        await stage.tell("note", note)
    stage.world.broken = None
    await stage.sim.run_for(70)
    assert await words(stage) == stage.all_are([*notes, "a", "half", "living", "parked"])
    assert caplog.text.count("counts twice") == len(stage.subjects)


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


class DeclinesOnce(Merges):
    async def reconcile(self, parked):
        self.words += [word for word in parked.state if word not in (parked.base or [])]
        if not self.world.offered[self.name]:
            self.world.offered[self.name].append(parked.state)
            raise quorate.CallerError(ValueError("not now"))


@on_stage(DeclinesOnce)
async def test_a_declared_error_of_reconcile_is_undone_too(stage):
    await park(stage)
    await stage.pin(SECOND)
    await stage.tell("note", "living")
    stage.sim.heal()
    await stage.sim.run_for(15)
    assert await words(stage) == stage.all_are(["a", "living", "parked"])
