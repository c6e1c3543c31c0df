"""The state of a class with `reconcile` waits for its node for days. Nothing else waits that long."""

import pytest

from quorate.consensus import Put
from quorate.core import Codec
from quorate.registry.records.keys import ENTITIES, HISTORIES, MERGE_MARKS
from quorate.registry.records.singleton_records import decode_history
from quorate.registry.singletons.custody.merge_marks import mark_key
from tests.registry.support import shrink

from .probes import Probe
from .stage import CLIENT, SECOND, on_stage
from .test_merges import Merges, only, park, words

PATIENCE_S = 10.0
DAY_S = 86_400


@pytest.fixture(autouse=True)
def little_patience(monkeypatch):
    shrink(monkeypatch, patience_s=PATIENCE_S)


def stored(stage, prefix):
    return stage.sim.node(CLIENT).store.peek_range(prefix).value


def missing(stage):
    """The entries of all histories, with the names of their shards."""
    histories = {
        one.key.removeprefix(HISTORIES): decode_history(Codec(), one) for one in stored(stage, HISTORIES)
    }
    return [(name, one) for name, history in histories.items() for one in history.missing]


def running_partitions(stage):
    return [one.name for one in stage.singletons.partitions() if one.owner]


async def pass_days(stage, days):
    """The present owner is restarted meanwhile."""
    await stage.sim.stop(SECOND)
    for node in stage.sim.names:
        stage.sim.jump(node, days * DAY_S)
    await stage.start(SECOND)
    await stage.tell("read")
    await stage.sim.run_for(2 * PATIENCE_S)


@pytest.mark.long
@pytest.mark.parametrize(("days", "kept"), [(3, ["parked"]), (4, [])])
@on_stage(Merges)
async def test_the_days_of_a_state_count_across_restarts(stage, caplog, days, kept):
    await park(stage)
    await stage.tell("save", "b")
    await pass_days(stage, days)
    await pass_days(stage, days)
    stage.sim.heal()
    await stage.sim.run_for(70)
    assert await words(stage) == stage.all_are(["a", "b", *kept])
    assert ("has expired" in caplog.text) == (not kept)


@pytest.mark.long
@on_stage(Probe)
async def test_the_state_of_a_class_without_reconcile_is_given_up_soon(stage):
    await park(stage)
    assert missing(stage)
    await stage.sim.run_for(2 * PATIENCE_S)
    assert not missing(stage)


@pytest.mark.long
@on_stage(Merges)
async def test_a_merge_mark_ends_long_before_its_state_expires(stage):
    await park(stage)
    entries = missing(stage)
    marks = [Put(mark_key(name, one.fence), name) for name, one in entries]
    await stage.sim.start(CLIENT, stage.sim.node(CLIENT).store.txn([], marks))
    await stage.sim.run_for(PATIENCE_S / 3)
    assert len(stored(stage, MERGE_MARKS)) == len(stage.subjects)
    await stage.sim.run_for(2 * PATIENCE_S)
    assert not stored(stage, MERGE_MARKS)
    assert missing(stage) == entries


@pytest.mark.long
@on_stage(Merges, idle_after_s=20)
async def test_an_idle_partition_is_released_and_starts_again_for_its_state(stage):
    only(stage, key := "entity/Merges")
    await park(stage)
    await stage.tell("save", "b")
    (entity,) = stage.subjects
    await stage.sim.start(CLIENT, stage.singletons.move(stage.owned_as(entity), None))  # a pin would keep it
    await stage.until(lambda: stage.owned_as(entity) not in running_partitions(stage), limit_s=200)
    stage.sim.heal()
    await stage.until(lambda: stage.world.offered, limit_s=100)
    assert await words(stage) == {key: ["a", "b", "parked"]}


@pytest.mark.long
@on_stage(Merges)
async def test_a_state_expires_early_if_the_traces_of_deletions_pile_up(stage, caplog, monkeypatch):
    shrink(monkeypatch, traces=1)
    only(stage, "entity/Merges")
    await park(stage)
    await stage.sim.run_for(2 * PATIENCE_S)
    assert "has expired" not in caplog.text
    before = len(stored(stage, ENTITIES))
    await stage.tell("close")
    await stage.sim.run_for(2 * PATIENCE_S)
    assert caplog.text.count("has expired") == 1
    assert len(stored(stage, ENTITIES)) == before - 1
