"""No size loses a state in a routine."""

import asyncio
from unittest.mock import patch

import pytest

import quorate
from quorate.consensus import NoQuorum
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.keys import PIECES
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES
from quorate.registry.routing.messages import ParkedStateRequest
from quorate.registry.singletons.custody.tenure import Tenure
from quorate.registry.singletons.shards.by_key import StatesByKey

from .probes import Probe
from .stage import CLIENT, FIRST, SECOND, on_stage
from .test_merges import (
    AssignsLast,
    Merges,
    NeedsThePeer,
    Seldom,
    Terminates,
    only,
    park,
    words,
)

NEARLY_ALL = "x" * (CHECKPOINT_BYTES - 100)
TOO_MUCH = "x" * (CHECKPOINT_BYTES + 100)
SHOWN = "x" * 20


def pieces(stage):
    return stage.sim.node(CLIENT).store.peek_range(PIECES).value


@pytest.mark.long
@on_stage(Merges)
async def test_a_state_that_fits_a_checkpoint_is_merged_whatever_its_base(stage):
    await stage.tell("save", NEARLY_ALL)
    await park(stage)
    await stage.pin(SECOND)
    await stage.tell("note", "living")
    stage.sim.heal()
    await stage.sim.run_for(15)
    assert await words(stage) == stage.all_are(["a", "living", "parked", SHOWN])
    assert not pieces(stage)


@pytest.mark.long
@on_stage(NeedsThePeer)
async def test_a_large_state_waits_in_the_store_while_its_nodes_are_replaced(stage, caplog):
    await stage.tell("save", NEARLY_ALL)
    await park(stage)
    await stage.tell("save", "b")
    await stage.sim.stop(SECOND)
    stage.world.broken = "peer"
    stage.sim.heal()
    await stage.until(stage.sim.node(FIRST).store.session.valid, step_s=0.001)
    await stage.sim.stop(FIRST, drain_s=10)
    assert pieces(stage)
    await stage.start(SECOND)
    await stage.sim.run_for(10)
    await stage.sim.stop(SECOND, drain_s=10)
    stage.world.broken = None
    await stage.start(FIRST)
    await stage.sim.run_for(30)
    assert await words(stage) == stage.all_are(["a", "b", "parked", SHOWN])
    assert not pieces(stage)
    assert "may be lost" not in caplog.text


@pytest.mark.long
@on_stage(Seldom)
async def test_a_partition_moves_when_its_state_can_be_saved_again(stage):
    stage.subjects = [one for one in stage.subjects if one.kind != "singleton"]
    await stage.tell("note", TOO_MUCH)
    await stage.pin(SECOND)
    await stage.sim.run_for(5)
    singletons = stage.sim.node(FIRST).singletons
    for one in stage.subjects:
        assert one.key in singletons.status_of(stage.owned_as(one)).cannot_move
    await stage.tell("close", subjects=[one for one in stage.subjects if one.kind == "entity"])
    stage.subjects = [one for one in stage.subjects if one.kind == "entity"]
    await stage.tell("note", "small")
    await stage.until_on(SECOND)
    assert await words(stage) == stage.all_are(["small"])


@pytest.mark.long
@on_stage(Seldom)
async def test_a_drain_lists_what_it_cannot_move_and_the_next_owner_still_gets_it(stage):
    stage.subjects = [one for one in stage.subjects if one.kind != "singleton"]
    await stage.tell("save", "a")
    await stage.tell("note", TOO_MUCH)
    report = await stage.sim.start(FIRST, stage.sim.node(FIRST).drain(20))
    assert len(report.left) == len(stage.subjects)
    assert set(report.left) >= {stage.owned_as(one) for one in stage.subjects if one.kind == "entity"}
    await stage.sim.stop(FIRST)
    await stage.sim.run_for(10)
    assert await words(stage) == stage.all_are(["a", SHOWN])


@pytest.mark.long
@on_stage(Seldom)
async def test_a_state_that_is_too_large_outlasts_two_stops_without_a_message(stage):
    stage.subjects = [one for one in stage.subjects if one.kind != "singleton"]
    await stage.tell("note", TOO_MUCH)
    await stage.sim.stop(FIRST, drain_s=10)
    await stage.sim.run_for(10)
    await stage.start(FIRST)
    await stage.sim.stop(SECOND, drain_s=10)
    await stage.sim.run_for(10)
    assert await words(stage) == stage.all_are([SHOWN])


@pytest.mark.long
@on_stage(Seldom)
async def test_a_state_that_is_too_large_for_a_checkpoint_survives_a_cut(stage):
    await stage.tell("note", TOO_MUCH)
    stage.sim.isolate(FIRST)
    await stage.until_on(SECOND)
    await stage.pin(SECOND)
    await stage.tell("note", "living")
    stage.sim.heal()
    await stage.sim.run_for(15)
    assert await words(stage) == stage.all_are(["living", SHOWN])


class Shrinks(Merges):
    async def shorten(self):
        self.words = [word[:20] for word in self.words]
        await self._commit()


class ShrinksAndAssignsLast(Shrinks, AssignsLast):
    pass


@pytest.mark.long
@on_stage(Shrinks, ShrinksAndAssignsLast)
async def test_a_merged_state_that_is_too_large_is_kept_and_may_only_shrink(stage):
    await stage.tell("note", "p" * 600_000)
    stage.sim.isolate(FIRST)
    await stage.until_on(SECOND)
    await stage.pin(SECOND)
    await stage.tell("note", "l" * 600_000)
    stage.sim.heal()
    await stage.sim.run_for(10)
    assert await stage.ask("save", "refused") == stage.all_are(quorate.RemoteError)
    await stage.tell("shorten")
    await stage.tell("save", "later")
    await stage.sim.run_for(70)
    assert await words(stage) == stage.all_are(["later", "l" * 20, "p" * 20])


@pytest.mark.long
@on_stage(Seldom)
async def test_many_requests_for_a_large_state_do_not_delay_its_next_offer(stage):
    only(stage, key := "singleton/Seldom")
    await stage.tell("note", TOO_MUCH)
    stage.sim.isolate(FIRST)
    await stage.until_on(SECOND)
    await stage.pin(SECOND)
    await stage.tell("note", "living")
    ignored = []

    def ask_again(tenure, offer):
        """As an owner does whose inquiry has not been answered yet."""
        if len(ignored) < 8:
            site = tenure.lease.site
            site.send(offer.host, tenure.lease.name, ParkedStateRequest(site.pid, offer.fence))
        ignored.append(offer.fence)
        return False

    with patch.object(Tenure, "offered", ask_again):
        stage.sim.heal()
        await stage.until(lambda: len(ignored) > 8)
    await stage.sim.run_for(70)
    assert await words(stage) == {key: ["living", SHOWN]}


class WaitsForThePeer(NeedsThePeer, Seldom):
    pass


@pytest.mark.long
@pytest.mark.nightly
@on_stage(WaitsForThePeer)
async def test_a_large_state_whose_merges_have_failed_is_offered_as_soon_as_a_small_one(stage):
    only(stage, key := "singleton/WaitsForThePeer")
    await stage.tell("note", TOO_MUCH)
    stage.sim.isolate(FIRST)
    await stage.until_on(SECOND)
    await stage.pin(SECOND)
    await stage.tell("note", "living")
    stage.world.broken = "peer"
    stage.sim.heal()
    await stage.sim.run_for(330)
    stage.world.broken = None
    await stage.sim.run_for(125)
    assert await words(stage) == {key: ["living", SHOWN]}


class Ticks(Seldom):
    def take_over(self, state):
        super().take_over(state)
        self.handle_info("tick")

    def handle_info(self, message):
        self.world.rings[self.name].append(message)
        self.process.send_after(10, self.pid, message)


class StartsOnlyOnce(Seldom):
    async def take_over(self, state):
        await vars(self).setdefault("lock", asyncio.Lock()).acquire()
        super().take_over(state)


@pytest.mark.long
@pytest.mark.nightly
@on_stage(Ticks, StartsOnlyOnce)
async def test_an_object_that_keeps_its_partition_takes_nothing_over_twice(stage):
    stage.subjects = [one for one in stage.subjects if one.kind != "singleton"]
    await stage.tell("note", TOO_MUCH)
    await stage.pin(SECOND)
    await stage.sim.run_for(600)
    assert await words(stage) == stage.all_are([SHOWN])
    assert all(len(starts) <= 5 for starts in stage.world.tries.values())
    stage.world.rings.clear()
    await stage.sim.run_for(100)
    assert all(len(stage.world.rings[one.key]) == 10 for one in stage.subjects if "Ticks" in one.key)


@pytest.mark.long
@on_stage(Ticks, idle_after_s=15)
async def test_an_idle_entity_that_cannot_be_saved_keeps_its_state_and_doubles_no_timer(stage):
    only(stage, key := "entity/Ticks")
    await stage.tell("note", TOO_MUCH)
    await stage.sim.run_for(200)
    assert len(stage.world.rings[key]) <= 4
    assert await words(stage) == {key: [SHOWN]}


@pytest.mark.long
@on_stage(Seldom)
async def test_a_paused_object_keeps_a_state_that_is_too_large_and_gets_a_parked_one(stage):
    stage.subjects = [one for one in stage.subjects if one.kind == "partitioned"]
    await park(stage)
    await stage.pin(SECOND)
    await stage.tell("note", TOO_MUCH)
    await stage.steer("pause")
    stage.sim.heal()
    await stage.sim.run_for(15)
    await stage.steer("resume")
    await stage.sim.run_for(15)
    assert await words(stage) == stage.all_are(["a", "parked", SHOWN])


class StartsOnceAndTerminates(StartsOnlyOnce, Terminates):
    pass


@pytest.mark.parametrize("is_killed", [False, True])
@on_stage(StartsOnceAndTerminates, idle_after_s=15)
async def test_an_idle_entity_whose_save_fails_is_saved_later_and_takes_nothing_over_twice(stage, is_killed):
    only(stage, key := "entity/StartsOnceAndTerminates")
    await stage.tell("note", "a")
    with patch.object(StatesByKey, "_save", side_effect=NoQuorum("no reply")) as save:
        await stage.until(lambda: save.called)
        if not is_killed:
            assert await words(stage) == {key: ["a"]}
    if is_killed:
        await stage.sim.run_for(5)
        stage.sim.kill(FIRST)
        await stage.sim.run_for(10)
    assert await words(stage) == {key: ["a"]}


@on_stage(StartsOnceAndTerminates, idle_after_s=15)
async def test_an_idle_entity_that_is_killed_does_not_repeat_its_save(stage):
    only(stage, key := "entity/StartsOnceAndTerminates")
    await stage.tell("note", "a")
    node = stage.sim.node(FIRST)
    (pid,) = [
        cell.pid
        for cell in node.lowlevel.kernel.cells.values()
        if isinstance(getattr(cell, "server", None), Probe) and cell.server.name == key
    ]
    with patch.object(StatesByKey, "_save", side_effect=NoQuorum("no reply")) as save:
        await stage.until(lambda: save.called)
    node.exit(pid, "kill")
    await stage.tell("save", "b")
    await stage.sim.run_for(1)
    stage.sim.kill(FIRST)
    await stage.sim.run_for(10)
    assert await words(stage) == {key: ["a", "b"]}


class RefusesTwice(StartsOnlyOnce, Terminates):
    async def reconcile(self, parked):
        if self.world.starts[self.name] < 2:
            self.world.starts[self.name] += 1
            self.fail()
        await super().reconcile(parked)


@pytest.mark.long
@on_stage(RefusesTwice)
async def test_the_repeat_of_a_merge_takes_no_large_state_over_twice(stage):
    await park(stage)
    await stage.pin(SECOND)
    await stage.tell("note", TOO_MUCH)
    stage.sim.heal()
    await stage.sim.run_for(60)
    assert await words(stage) == stage.all_are(["a", "parked", SHOWN])


@on_stage(Probe)
async def test_a_state_close_to_its_limit_gets_advice_once(stage, caplog):
    await stage.tell("save", "x" * (CHECKPOINT_BYTES * 79 // 100))
    assert "cannot be saved above" not in caplog.text
    await stage.tell("save", "y" * (CHECKPOINT_BYTES * 2 // 100))
    await stage.tell("save", "z")
    advised = [one for one in caplog.records if "cannot be saved above" in one.getMessage()]
    assert sorted(one.quorate_name for one in advised) == sorted(one.key for one in stage.subjects)
    assert all(one.getMessage().endswith("[advice]") for one in advised)


class Blob(quorate.Singleton[bytes], name="blob"):
    copy_every_s = 60

    def take_over(self, state):
        self.data = state or b""

    def hand_over(self):
        return self.data

    def reconcile(self, parked):
        self.data += parked.state.removeprefix(parked.base or b"")

    def grow(self, size):
        self.data += bytes(size)
        return len(self.data), self.pid.node


async def grow(sim, name, size):
    return await (await sim.up(name)).entity(Blob, "b").within(30).call(Blob.grow, size)


@pytest.mark.long
def test_a_state_that_is_too_large_survives_the_close_of_a_node_with_a_disk():
    async def main():
        async with Simulation(seed=1, nodes=3, exports=[Blob]) as sim:
            size, owner = await grow(sim, "n1", len(TOO_MUCH))
            await sim.stop(sim.short(owner), drain_s=None)
            assert (await grow(sim, next(filter(sim.running, sim.names)), 0))[0] == size

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("seed", [5, 7])
def test_a_state_that_is_too_large_survives_a_restart_of_all_nodes_without_disks(seed):
    async def main():
        async with Simulation(seed=seed, nodes=3, store="sql", exports=[Blob]) as sim:
            size, _ = await grow(sim, "n1", len(TOO_MUCH))
            await asyncio.gather(*(sim.stop(name, drain_s=None) for name in sim.names))
            for name in sim.names:
                sim.restart(name)
            assert (await grow(sim, "n1", 0))[0] == size

    simulate(main)
