"""A state that can still come is awaited, and the entry of any other is deleted."""

from functools import partial

import pytest

from quorate.core import Codec
from quorate.registry.records.keys import ENTITIES, HISTORIES
from quorate.registry.records.singleton_records import MISSING_LIMIT, STEADY_S, decode_history
from quorate.registry.singletons.custody.histories import EXPIRY_S, PATIENCE_S
from quorate.registry.singletons.shards.tries import CROWDED
from tests.registry.support import next_write

from .stage import CLIENT, FIRST, SECOND, THIRD, on_stage
from .test_merges import Merges, NeedsThePeer, Terminates, cut_off, lose_two_owners, only, park, words


def histories(stage):
    return [decode_history(Codec(), one) for one in stage.sim.node(CLIENT).store.peek_range(HISTORIES).value]


async def kill_and_return(stage, times):
    for _ in range(times):
        await stage.pin(FIRST)
        await stage.until_on(FIRST)
        await stage.tell("read")
        await stage.sim.run_for(2 * STEADY_S)  # or the deaths would hold it back
        stage.sim.kill(FIRST)
        await stage.until_on(SECOND)
        await stage.start(FIRST)
    await stage.sim.run_for(5)


@pytest.mark.long
@pytest.mark.nightly
@on_stage(Merges)
async def test_the_history_does_not_grow_with_kills(stage):
    await kill_and_return(stage, MISSING_LIMIT + 2)
    assert [one.missing for one in histories(stage)] == [()] * len(stage.subjects)
    assert all(len(one.given_up) <= MISSING_LIMIT for one in histories(stage))


@pytest.mark.long
@pytest.mark.nightly
@on_stage(NeedsThePeer)
async def test_earlier_kills_do_not_stop_an_object_whose_merge_waits(stage):
    only(stage, key := "singleton/NeedsThePeer")
    await kill_and_return(stage, CROWDED)
    await stage.pin(FIRST)
    await stage.until_on(FIRST)
    await park(stage)
    await stage.pin(SECOND)
    await stage.tell("save", "b")
    stage.world.broken = "peer"
    stage.sim.heal()
    await stage.sim.run_for(200)
    stage.world.tries.clear()
    await stage.sim.run_for(60)
    assert len(stage.world.tries[key]) <= 2
    assert await words(stage) == {key: ["a", "b"]}


@pytest.mark.long
@pytest.mark.parametrize("kind", ["entity", "partitioned"])
@on_stage(Merges)
async def test_a_deleted_state_stays_deleted_if_its_node_leaves_it_in_the_store(stage, kind):
    only(stage, key := f"{kind}/Merges")
    await park(stage)
    await stage.tell("close")
    await stage.sim.run_for(1)
    await stage.sim.stop(SECOND)
    stage.sim.heal()
    await stage.until(stage.sim.node(FIRST).store.session.valid, step_s=0.001)
    await stage.sim.stop(FIRST, drain_s=None)
    await stage.start(FIRST, SECOND)
    await stage.sim.run_for(20)
    assert await words(stage) == {key: []}


@pytest.mark.long
@pytest.mark.nightly
@on_stage(Terminates)
async def test_a_state_that_was_merged_is_not_reported_when_a_later_one_expires(stage, caplog):
    only(stage, key := "singleton/Terminates")
    await lose_two_owners(stage)
    await stage.until(lambda: stage.world.offered)
    stage.sim.isolate(FIRST)
    for node in stage.sim.names:
        stage.sim.jump(node, EXPIRY_S)
    await stage.sim.run_for(PATIENCE_S)
    stage.sim.heal()
    await stage.sim.run_for(70)
    assert await words(stage) == {key: ["a", "parked", "third"]}
    set_aside = [one.getMessage() for one in caplog.records if "is not offered" in one.getMessage()]
    assert [stage.sim.full(SECOND) in text for text in set_aside] == [True]


def upgraded(cls):
    body = {"state_version": 1, "upgrade": lambda self, old: old.state, "__module__": cls.__module__}
    return type(cls.__name__, (cls,), {**body, "__qualname__": cls.__qualname__})


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("is_used", [True, False])
@on_stage(Merges)
async def test_a_state_of_a_later_version_waits_for_an_owner_that_can_read_it(stage, caplog, is_used):
    await stage.tell("save", "a")
    for one in stage.subjects:
        one.cls = upgraded(one.cls)
    stage.export(nodes=[THIRD])
    await stage.start(THIRD)
    await stage.pin(THIRD)
    await stage.until_on(THIRD)
    await stage.tell("note", "canary")
    stage.sim.isolate(THIRD)
    await stage.pin(SECOND)
    await stage.until_on(SECOND)
    if is_used:
        await stage.tell("note", "older")
    await stage.sim.run_for(5)
    stage.world.tries.clear()
    stage.sim.heal()
    await stage.sim.run_for(1.2 * PATIENCE_S)
    assert not stage.world.tries
    assert caplog.text.count("waits for a node that can") == len(stage.subjects)
    assert await words(stage) == stage.all_are(["a", *["older"] * is_used])
    await stage.pin(THIRD)
    await stage.until_on(THIRD)
    await stage.sim.run_for(70)
    assert await words(stage) == stage.all_are(["a", "canary", *["older"] * is_used])


@pytest.mark.long
@on_stage(Merges, idle_after_s=2, grace_s=0)
async def test_a_save_that_is_under_way_when_the_lease_ends_does_not_delay_the_parking(stage):
    node = stage.sim.node(FIRST)
    await stage.tell("note", "idle")
    next_write(node.store, ENTITIES, "is lost", before=partial(cut_off, stage, FIRST))
    await stage.until(lambda: not node.store.session.valid())
    await stage.sim.run_for(1)
    assert node.singletons.parked() == len(stage.subjects)
