"""A class with `hand_over` and `reconcile` keeps each acknowledged change through failures of the cluster, and counts it once."""

import asyncio
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.keys import ENTITIES
from quorate.registry.records.singleton_records import MISSING_LIMIT
from tests.registry.support import next_write

from . import stage as contract
from .probes import Probe
from .stage import FIRST, SECOND, on_stage, staged, subject_of
from .test_merges import Merges, MergesInMemory, only, park, words

ERRORS = {
    "store": lambda: quorate.NoQuorum("no majority"),
    "call": lambda: quorate.CallTimeout("no reply"),
    "callee's call": lambda: quorate.RemoteError("quorate.registry.errors.OwnerUnreachable", "no link"),
    "group": lambda: ExceptionGroup("tasks", [quorate.CallTimeout("no reply")]),
    "bug": lambda: KeyError("typo"),
    "callee's bug": lambda: quorate.RemoteError("KeyError", "typo"),
    "group with a bug": lambda: ExceptionGroup("tasks", [quorate.CallTimeout("no reply"), KeyError()]),
    "mistake": lambda: quorate.NotCallable("no such method"),
}


class Failures:
    def plain(self, error):
        raise ERRORS[error]()

    async def awaited(self, error):
        await asyncio.sleep(0.1)
        self.plain(error)

    @quorate.reentrant
    async def reentrant(self, error):
        await self.awaited(error)


class Interrupted(Failures, Merges):
    def take_over(self, state):
        super().take_over(state)
        self.world.rings[self.name].append(list(self.words))

    async def reconcile(self, parked):
        assert parked.interrupted
        await super().reconcile(parked)

    async def terminate(self, reason):
        if isinstance(reason, quorate.NoQuorum):
            with suppress(quorate.ClaimLost):
                await self._commit()


class HandsOverSlowly(Interrupted):
    async def hand_over(self):
        await asyncio.sleep(8)
        return self.words


@pytest.mark.parametrize(
    ("method", "error"),
    [("plain", "store"), ("awaited", "call"), ("reentrant", "callee's call"), ("awaited", "group")],
)
@on_stage(Interrupted, HandsOverSlowly)
async def test_a_failure_of_the_cluster_sends_the_state_to_reconcile(stage, method, error):
    await stage.tell("save", "a")
    await stage.tell("note", "b")
    assert await stage.ask(method, error) == stage.all_are(quorate.RemoteError)
    assert await words(stage) == stage.all_are(["a", "b"])
    assert stage.world.offered == stage.all_are([["a", "b"]])
    assert stage.world.rings == stage.all_are([[], ["a"]])


@pytest.mark.parametrize("error", ["bug", "callee's bug", "group with a bug", "mistake"])
@on_stage(Interrupted)
async def test_any_other_error_is_a_crash(stage, error):
    await stage.tell("save", "a")
    await stage.tell("note", "b")
    await stage.ask("plain", error)
    assert await words(stage) == stage.all_are(["a"])
    assert not stage.world.handed_over


class WithoutReconcile(Failures, Probe):
    pass


@on_stage(WithoutReconcile)
async def test_a_class_without_reconcile_crashes(stage):
    await stage.tell("note", "b")
    await stage.ask("plain", "store")
    assert await words(stage) == stage.all_are([])
    assert not stage.world.handed_over


@pytest.mark.parametrize("fate", ["is lost", "is unconfirmed", "fails"])
@pytest.mark.parametrize("kind", ["singleton", "entity"])
@on_stage(Merges)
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
        self.words.append(f"~{self.fence}")
        raise ERRORS["call"]()

    async def _merged(self):
        await asyncio.sleep(0.5)
        await self._commit()


@pytest.mark.long
@on_stage(Polls)
async def test_a_run_that_fails_at_each_start_displaces_no_state(stage):
    await stage.tell("note", "a")
    stage.world.broken = "peer"
    await stage.sim.run_for(150)
    stage.world.broken = None
    await stage.sim.run_for(70)
    for some in (await words(stage)).values():
        assert some[0] == "a" and len(set(some)) == len(some) < MISSING_LIMIT


class NeedsThePeer(Failures, Merges):
    async def reconcile(self, parked):
        if self.world.broken == "peer":
            self.plain("call")
        await super().reconcile(parked)


@pytest.mark.long
@on_stage(Interrupted, NeedsThePeer)
async def test_an_object_that_is_interrupted_again_and_again_piles_up_no_states(stage):
    node, stage.world.broken = stage.sim.node(FIRST), "peer"

    async def use(one):
        for number in range(2 * MISSING_LIMIT):
            await stage.call(one, "note", f"{number:02}", within=600)
            with pytest.raises(quorate.RemoteError):
                await stage.call(one, "plain", "call", within=600)

    using = asyncio.ensure_future(stage.each(use))
    await stage.sim.run_for(200)
    assert node.singletons.parked() < MISSING_LIMIT
    assert len(node.store.peek_range(ENTITIES).value) < 2 * MISSING_LIMIT
    stage.world.broken = None
    await using
    await stage.sim.run_for(70)
    assert await words(stage) == stage.all_are([f"{number:02}" for number in range(2 * MISSING_LIMIT)])


async def heal_with_unsaved(stage, word="living"):
    await park(stage)
    await stage.pin(SECOND)
    await stage.tell("note", word)
    stage.sim.heal()


class FailsMidway(Merges):
    async def _merged(self):
        if len(self.world.offered[self.name]) == 1:
            self.fail()


class Releases(FailsMidway):
    async def hand_over(self):
        await asyncio.sleep(0.1)
        return vars(self).pop("words")


class StartsOnlyOnce(Merges):
    def take_over(self, state):
        if "words" in vars(self):
            self.fail()
        super().take_over(state)


class CannotHandOver(Merges):
    def hand_over(self):
        return self.fail() if "living" in self.words else self.words


@on_stage(FailsMidway, Releases, StartsOnlyOnce, CannotHandOver)
async def test_a_hook_that_fails_in_a_merge_loses_neither_state(stage):
    await heal_with_unsaved(stage)
    await stage.sim.run_for(20)
    assert await words(stage) == stage.all_are(["a", "living", "parked"])


@pytest.mark.long
@on_stage(FailsMidway)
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


class Ticks(MergesInMemory):
    async def take_over(self, state):
        super().take_over(state)
        await self._commit()
        self.handle_info("tick")

    def handle_info(self, message):
        self.world.rings[self.name].append(message)
        self.process.send_after(1, self.pid, message)


class Holds(Merges):
    def take_over(self, state):
        super().take_over(state)
        self.world.rings[self.name].append("acquires")

    def terminate(self, reason):
        self.world.rings[self.name].append("releases")


class WaitsForItself(Merges):
    async def take_over(self, state):
        await vars(self).setdefault("lock", asyncio.Lock()).acquire()
        super().take_over(state)


@on_stage(Ticks, Holds, WaitsForItself)
async def test_a_merge_doubles_nothing_that_only_an_exit_releases(stage):
    await heal_with_unsaved(stage)
    await stage.sim.run_for(20)
    assert not any("acquires acquires" in " ".join(some) for some in stage.world.rings.values())
    stage.world.rings.clear()
    await stage.sim.run_for(10)
    assert [len(ticks) for ticks in stage.world.rings.values()] == [10, 10, 10]
    assert await words(stage) == stage.all_are(["a", "living", "parked"])


class AsksInHandOver(Failures, FailsMidway):
    def hand_over(self):
        if "living" in self.words and not self.world.rings[self.name]:
            self.world.rings[self.name].append("asked")
            self.plain("call")
        return self.words


@on_stage(AsksInHandOver)
async def test_a_merge_waits_if_the_cluster_fails_hand_over(stage):
    await heal_with_unsaved(stage)
    await stage.sim.run_for(25)
    assert await words(stage) == stage.all_are(["a", "living", "parked"])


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


class SavesInRun(FailsMidway):
    async def run(self):
        while True:
            await asyncio.sleep(0.1)
            await self._commit()

    async def _merged(self):
        await asyncio.sleep(0.5)
        await super()._merged()


@pytest.mark.long
@on_stage(SavesInRun)
async def test_run_cannot_save_a_merge_that_then_fails(stage):
    await heal_with_unsaved(stage)
    await stage.sim.run_for(20)
    assert await words(stage) == stage.all_are(["a", "living", "parked"])


async def stop_with_unmerged(stage, *, paused, drain_s=10):
    only(stage, "singleton/NeedsThePeer")
    stage.world.broken = "peer"
    for word in "ab":
        await stage.tell("note", word)
        await stage.ask("plain", "call")
    await stage.tell("note", "c")
    if paused:
        await stage.steer("pause")
    await stage.sim.stop(FIRST, drain_s=drain_s)


@pytest.mark.long
@pytest.mark.parametrize(("pause_s", "drain_s"), [(0, 10), (0, 0), (700, 10)])
@on_stage(NeedsThePeer)
async def test_a_node_without_a_disk_leaves_unmerged_states_in_the_store(stage, caplog, pause_s, drain_s):
    await stop_with_unmerged(stage, paused=pause_s > 0, drain_s=drain_s)
    stage.world.broken = None
    await stage.sim.run_for(pause_s)
    await stage.steer("resume")
    await stage.sim.run_for(70)
    assert await words(stage) == stage.all_are(["a", "b", "c"])
    assert not stage.sim.node(SECOND).store.peek_range(b"sl/").value
    assert "may be lost" not in caplog.text
    await stage.start(FIRST)
    await stage.sim.run_for(20)
    assert stage.world.offered == stage.all_are([["a"], ["b"]])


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
