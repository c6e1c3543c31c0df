"""Each dropped state is reported once, with its name and the reason. A state that is kept or deleted is not."""

from collections import Counter

import pytest
from prometheus_client import CollectorRegistry

import quorate
from quorate.core.runtime.safe_logger import RECORDS_LIMIT
from quorate.metrics import NodeCollector
from quorate.monitoring.troubles import list_troubles

from .stage import CLIENT, FIRST, SECOND, on_stage
from .test_merges import Merges, heal_with_unsaved, park, words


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
    troubles = list_troubles(client.store, client.singletons.lowlevel.survey.directory, None)
    listed = [(one["names"], one["method"]) for one in troubles if one["kind"] == "drop"]
    assert sorted(listed) == [([key], reason) for key in keys]
    assert stage.sim.node(FIRST).health().ready


class Ends(Merges):
    def leave(self):
        raise quorate.Exit("normal")

    async def reconcile(self, parked):
        if self.world.broken == "merge":
            raise OSError("no merge")
        await super().reconcile(parked)


@pytest.mark.parametrize(("method", "reason"), [("leave", "exit"), ("fail", "crash")])
@on_stage(Ends, copy_every_s=60)
async def test_an_end_between_two_seldom_copies_is_reported(stage, caplog, method, reason):
    await stage.tell("note", "a")
    await stage.ask(method)
    await assert_reported(stage, caplog, reason, "are dropped [advice]")


@pytest.mark.long
@on_stage(Merges)
async def test_a_stop_without_a_disk_names_the_objects(stage, caplog):
    await park(stage)
    await stage.sim.stop(FIRST)
    (line,) = [text for text in caplog.messages if "no data directory" in text]
    assert all(
        text in line for text in ("'singleton/Merges'", "singleton 'partitioned/Merges'", " 'entity/Merges'")
    )


@pytest.mark.long
@on_stage(Ends)
async def test_a_crash_a_failed_merge_and_a_move_drop_nothing(stage):
    stage.world.broken = "merge"
    await heal_with_unsaved(stage)
    await stage.ask("fail")
    await stage.sim.run_for(15)
    stage.world.broken = None
    await stage.sim.run_for(30)
    await stage.pin(FIRST)
    await stage.until_on(FIRST)
    assert await words(stage) == stage.all_are(["a", "living", "parked"])
    assert await drops(stage) == {}


@pytest.mark.parametrize("end", ["retire", "remove", "pause"])
@on_stage(Ends, copy_every_s=60)
async def test_an_intended_end_drops_nothing(stage, end):
    await stage.tell("note", "a")
    await (stage.tell("close") if end == "retire" else stage.steer(end))
    assert await drops(stage) == {}


@pytest.mark.long
@pytest.mark.parametrize("room", [0, 1])
@on_stage(Ends)
async def test_a_state_that_is_set_aside_is_reported(stage, caplog, monkeypatch, room):
    monkeypatch.setattr("quorate.registry.singletons.shards.merges.KEPT_LIMIT", room)
    stage.world.broken = "merge"
    await heal_with_unsaved(stage)
    await stage.sim.run_for(570)
    assert await drops(stage) == {}
    await stage.sim.run_for(170)
    await assert_reported(stage, caplog, "set_aside", "is not offered")
    reports = [text for text in caplog.messages if "is not offered" in text]
    assert "parked" not in str(reports), "a word of the state is in the log"
    stage.world.broken = None
    await stage.pin(FIRST)
    await stage.sim.run_for(10)
    assert await words(stage) == stage.all_are(["a", "living", *["parked"] * room]) | {
        "singleton/Ends": ["a", "living"]
    }


class Tab(quorate.Singleton[int]):
    copy_every_s = 60

    def take_over(self, state):
        pass

    def hand_over(self):
        return 1

    def reconcile(self, parked):
        pass

    def look(self):
        pass

    def leave(self):
        raise quorate.Exit("normal")


def use_and_leave(tab):
    tab.call(Tab.look)
    with pytest.raises(quorate.CalleeExited):
        tab.call(Tab.leave)


def test_a_sandbox_shows_a_drop_but_no_restart():
    with quorate.Sandbox(Tab) as box:
        use_and_leave(box.entity(Tab, "ada"))
        box.settle()
        (problem,) = box.problems(advice=True)
        assert "'ada' (Tab) has ended in the middle of its work" in problem
        for crash in (False, True):
            box.entity(Tab, "ada").call(Tab.look)
            box.restart(crash=crash)
        assert box.problems(advice=True) == []


@pytest.mark.long
def test_a_flood_of_drops_does_not_flood_the_log():
    with quorate.Sandbox(Tab) as box:
        for key in [*["ada"] * 100, *range(200)]:
            use_and_leave(box.entity(Tab, key))
        box.advance(60)
        assert RECORDS_LIMIT < len(box.problems(advice=True)) <= 3 * RECORDS_LIMIT
