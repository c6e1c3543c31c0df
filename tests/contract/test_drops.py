"""Each dropped state is reported once, with its name and the reason. A state that is kept or deleted is not."""

import asyncio
from collections import Counter

import pytest
from prometheus_client import CollectorRegistry

import quorate
from quorate.core.runtime.safe_logger import RECORDS_LIMIT
from quorate.metrics import NodeCollector
from quorate.monitoring.troubles import list_troubles

from .probes import Probe
from .stage import CLIENT, FIRST, SECOND, on_stage
from .test_interruptions import Failures
from .test_merges import Merges, only, park, words


async def drops(stage):
    """The metric of both workers, by reason."""
    found = Counter()

    async def scrape(node):
        for family in NodeCollector(node, CollectorRegistry()).collect():
            if family.name == "quorate_states_dropped":
                found.update({one.labels["reason"]: one.value for one in family.samples})

    await stage.sim.run_for(5)
    for worker in (FIRST, SECOND):
        await stage.sim.start(worker, scrape(stage.sim.node(worker)))
    return +found


async def assert_reported(stage, caplog, reason, text):
    assert await drops(stage) == {reason: len(stage.subjects)}
    keys = sorted(one.key for one in stage.subjects)
    assert sorted(one.quorate_name for one in caplog.records if text in one.getMessage()) == keys
    client = stage.sim.node(CLIENT)
    troubles = list_troubles(client.store, client.singletons.survey.directory, None)
    listed = [(one["names"], one["method"]) for one in troubles if one["kind"] == "drop"]
    assert sorted(listed) == [([key], reason) for key in keys]
    assert stage.sim.node(FIRST).health().ready


class Ends(Failures, Merges):
    def leave(self):
        raise quorate.Exit("normal", reply=None)

    async def hand_over(self):
        if self.world.broken == "raises":
            raise OSError("no state")
        if self.world.broken == "hangs":
            await asyncio.Event().wait()
        return object() if self.world.broken == "unsavable" else self.words

    async def reconcile(self, parked):
        if self.world.broken == "merge":
            raise OSError("no merge")
        await super().reconcile(parked)


@pytest.mark.parametrize(("method", "reason"), [("leave", "exit"), ("fail", "crash")])
@on_stage(Ends)
async def test_an_end_without_hand_over_is_reported(stage, caplog, method, reason):
    await stage.tell("note", "a")
    await stage.ask(method)
    await assert_reported(stage, caplog, reason, "are dropped [advice]")


@pytest.mark.long
@pytest.mark.parametrize("cause", ["cut", "interruption"])
@pytest.mark.parametrize("fault", ["raises", "hangs", "unsavable"])
@on_stage(Ends)
async def test_a_hand_over_that_fails_is_reported_once(stage, caplog, fault, cause):
    await stage.tell("note", "a")
    stage.world.broken = fault
    await (park(stage) if cause == "cut" else stage.ask("plain", "store"))
    await stage.sim.run_for(15)
    stage.world.broken = None
    stage.sim.heal()
    await stage.sim.run_for(30)
    reason = "unsavable" if fault == "unsavable" else "hand_over"
    await assert_reported(stage, caplog, reason, "since its last checkpoint")


@pytest.mark.long
@on_stage(Probe)
async def test_a_parked_state_that_needs_reconcile_is_reported(stage, caplog):
    await park(stage)
    await stage.tell("save", "later")
    stage.sim.heal()
    await stage.sim.run_for(15)
    await assert_reported(stage, caplog, "no_reconcile", "define reconcile()")


@pytest.mark.long
@on_stage(Probe)
async def test_a_stop_without_a_disk_names_the_objects(stage, caplog):
    await park(stage)
    await stage.sim.stop(FIRST)
    (line,) = [text for text in caplog.messages if "no data directory" in text]
    assert all(
        text in line for text in ("'singleton/Probe'", "singleton 'partitioned/Probe'", " 'entity/Probe'")
    )


@pytest.mark.long
@on_stage(Ends)
async def test_a_rescue_a_failed_merge_and_a_move_drop_nothing(stage, caplog):
    await stage.tell("note", "a")
    stage.world.broken = "merge"
    await stage.ask("plain", "store")
    await stage.ask("read")
    await stage.sim.run_for(3)
    stage.world.broken = None
    await stage.sim.run_for(20)
    await stage.pin(SECOND)
    assert await words(stage) == stage.all_are(["a"])
    assert await drops(stage) == {}
    assert sum("is kept for reconcile()" in text for text in caplog.messages) == len(stage.subjects)


@pytest.mark.parametrize("end", ["retire", "remove", "pause"])
@on_stage(Ends)
async def test_an_intended_end_drops_nothing(stage, end):
    await stage.tell("note", "a")
    await (stage.tell("close") if end == "retire" else stage.steer(end))
    assert await drops(stage) == {}


@pytest.mark.long
@pytest.mark.parametrize("room", [0, 1])
@on_stage(Ends)
async def test_a_state_that_is_set_aside_is_reported(stage, caplog, monkeypatch, room):
    monkeypatch.setattr("quorate.registry.singletons.shards.merges.KEPT_LIMIT", room)
    await stage.tell("note", "a")
    stage.world.broken = "merge"
    await stage.ask("plain", "store")
    await stage.ask("read")
    await stage.sim.run_for(570)
    assert await drops(stage) == {}
    await stage.sim.run_for(170)
    await assert_reported(stage, caplog, "set_aside", "is not offered")
    stage.world.broken = None
    await stage.pin(SECOND)
    await stage.sim.run_for(10)
    assert await words(stage) == stage.all_are(["a"] * room) | {"singleton/Ends": []}


@on_stage(Ends, idle_after_s=2)
async def test_an_idle_entity_that_can_neither_save_nor_go_on_is_reported(stage, caplog):
    only(stage, "entity/Ends")
    await stage.tell("note", "a")
    stage.world.broken = "unsavable"
    await stage.sim.run_for(10)
    await assert_reported(stage, caplog, "unsavable", "is dropped [notice]")


class Tab(quorate.Singleton[int]):
    def take_over(self, state):
        pass

    def hand_over(self):
        return 1

    def look(self):
        pass

    def leave(self):
        raise quorate.Exit("normal", reply=None)


def test_a_sandbox_shows_a_drop_and_does_not_fail():
    with quorate.Sandbox(Tab) as box:
        box.entity(Tab, "ada").call(Tab.leave)
        box.settle()
        (problem,) = box.problems(advice=True)
        assert "'ada' (Tab) has ended with 'normal'" in problem
        for crash in (False, True):
            box.entity(Tab, "ada").call(Tab.look)
            box.restart(crash=crash)
        assert box.problems(advice=True) == []
        for key in range(5):
            box.entity(Tab, key).call(Tab.leave)
        box.advance(5)


@pytest.mark.long
def test_a_flood_of_drops_does_not_flood_the_log():
    with quorate.Sandbox(Tab) as box:
        for key in [*["ada"] * 100, *range(200)]:
            box.entity(Tab, key).call(Tab.leave)
        box.advance(60)
        assert RECORDS_LIMIT < len(box.problems(advice=True)) <= 3 * RECORDS_LIMIT
