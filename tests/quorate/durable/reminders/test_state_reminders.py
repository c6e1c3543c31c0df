"""In a class with a model, reminders are saved and undone with the state."""

import asyncio
from datetime import UTC, datetime

import pytest

from quorate import Retry, transaction
from quorate.durable.reminders.reminder import ATTEMPTS
from quorate.durable.reminders.rows import decode_row, part_of
from quorate.jepsen_like import Simulation, simulate
from tests.quorate.durable.stores.support import Database, both, cluster, find, kill_owner, owner

from .support import Bell, PartitionedBell, PlainBell, deploy, seen

YEAR = 365 * 86_400


def alone(kind=Bell):
    return Simulation(seed=1, nodes=1, exports=[kind])


@pytest.mark.long
@pytest.mark.parametrize(("kind", "entity"), [(Bell, True), (Bell, False), (PartitionedBell, False)])
def test_a_reminder_runs_at_its_time_after_a_death_a_move_and_a_restart_of_all(kind, entity):
    async def main():
        async with cluster(kind) as sim:
            await (await find(sim, kind, entity=entity)).call(Bell.set, "ring", "once", after_s=30)
            due = sim.now + 30
            sim.crash("n2")
            await sim.run_for(6)
            sim.restart("n2")
            await sim.up("n2")
            sim.node("n3").singletons.draining = True
            await sim.run_for(4)
            for short in sim.names:
                sim.crash(short)
                sim.restart(short)
            await sim.run_for(due - 0.5 - sim.now)
            assert seen.rang == []
            await sim.run_for(1)
            assert seen.rang == ["once"]
            assert await (await find(sim, kind, entity=entity)).call(Bell.look) == (["once"], [])

    simulate(main)


@pytest.mark.parametrize("declared", [True, False])
def test_an_error_undoes_what_its_message_has_set_and_cancelled(declared):
    async def main():
        async with alone() as sim:
            ref = await find(sim, Bell, entity=True)
            await ref.call(Bell.set, "ring", "kept", after_s=5, name="kept")
            with pytest.raises(LookupError) if declared else pytest.raises(Exception, match="ValueError"):
                await ref.call(Bell.change_and_fail, declared)
            assert list((await sim.node("n1").entities(Bell).show("x")).reminders) == ["kept"]
            await sim.run_for(5.5)
            assert seen.rang == ["kept"]

    simulate(main)


@both
def test_a_delivery_that_fails_is_undone_and_repeated_and_its_end_is_saved_with_its_changes(entity):
    async def main():
        async with cluster(Bell, states=database, nodes=2) as sim:
            ref, seen.failures = await find(sim, Bell, entity=entity), 2
            await ref.call(Bell.set, "ring", "a", after_s=0)
            await sim.run_for(0.8)
            assert (seen.rang, seen.starts, await ref.call(Bell.look)) == (["a"] * 3, ["x"], (["a"], []))

    database, part = Database(), part_of("ring")
    simulate(main)
    *steps, end = [changes for changes in database.written if part in changes]
    assert end[part] is None and b"notes" in end
    assert decode_row(b"", "ring", steps[-2][part]).status().error == "ValueError('as asked')"


@pytest.mark.parametrize(
    ("call", "when", "failures", "rang"),
    [
        (("snooze", 2), {"after_s": 0}, 1, ["2", "2", "1", "0"]),
        (("ring", "a"), {"every_s": 3}, 0, ["a"] * 3),
        (("cancel_commit_and_ring",), {"every_s": 1}, 1, ["owed"] * 2),
    ],
)
def test_a_reminder_goes_on_by_itself_across_idle_stops(call, when, failures, rang):
    async def main():
        async with alone() as sim:
            seen.failures = failures
            await (await find(sim, Bell, entity=True)).call(Bell.set, *call, **when)
            await sim.run_for(9.3)

    simulate(main)
    assert seen.rang == rang


@pytest.mark.long
@both
def test_a_reminder_that_ends_its_object_is_given_up(entity, monkeypatch, caplog):
    async def main():
        async with alone() as sim:
            ref = await find(sim, Bell, entity=entity)
            await ref.call(Bell.set, "end_object", after_s=0.1)
            await sim.run_for(30)
            assert len(seen.rang) == ATTEMPTS and await ref.call(Bell.look) == ([], [])

    monkeypatch.setattr("quorate.durable.reminders.reminder.REPEAT_AFTER_S", (0.0, 0.2, 0.4, 0.8))
    simulate(main)
    assert caplog.text.count("so it is given up") == 1


@pytest.mark.long
@both
@pytest.mark.parametrize("orderly", [True, False])
def test_a_delivery_that_is_cut_off_changes_the_state_once_and_only_a_death_counts(entity, orderly, caplog):
    async def main():
        async with cluster(Bell) as sim:
            ref = await find(sim, Bell, entity=entity)
            await ref.call(Bell.set, "ring_slowly", 1000, after_s=0)
            await sim.run_for(1)
            await (sim.stop(owner(sim)) if orderly else kill_owner(sim))
            await sim.run_for(2)
            assert seen.rang == ["slow"] * 2 and await ref.call(Bell.look) == (["slow"], [])

    simulate(main)
    assert caplog.text.count("was interrupted by") == (not orderly)


def test_reminders_follow_a_class_that_becomes_durable():
    async def main():
        async with alone(PlainBell) as sim:
            ref = await find(sim, PlainBell, entity=True)
            for name, after_s in {"a": 8, "b": 30, "c": 31, "d": 32, "e": 33}.items():
                await ref.call(PlainBell.set, "ring", name, after_s=after_s, name=name)
            await deploy(sim, Bell)
            await sim.run_for(10)
            assert seen.rang == ["a"]
            ref = await find(sim, Bell, entity=True)
            await ref.call(Bell.cancel, "b")
            await ref.call(Bell.set, "ring", "new c", after_s=8, name="c")
            assert await ref.call(Bell.look) == (["a"], ["c", "d", "e"])
            await ref.call(Bell.cancel, "d")
            await sim.run_for(30)
            assert await ref.call(Bell.look) == (["a", "new c", "e"], [])

    simulate(main)


def test_a_periodic_reminder_that_each_start_sets_keeps_its_time():
    class Ticking(Bell, name="ticking"):
        def take_over(self, state):
            self.set_reminder(self.ring, "tick", every_s=5)

    async def main():
        async with alone(Ticking) as sim:
            for _ in range(4):
                await sim.node("n1").entity(Ticking, "x").call(Bell.look)
                await sim.run_for(4)
            assert seen.rang == ["tick"] * 3

    simulate(main)


def test_a_reminder_from_a_clock_that_was_ahead_waits_no_longer_than_it_was_set_for(caplog):
    async def main():
        async with alone() as sim:
            sim.jump("n1", YEAR)
            await (await find(sim, Bell, entity=True)).call(Bell.set, "ring", "a", after_s=10)
            sim.jump("n1", -YEAR)
            await deploy(sim, Bell)
            await sim.run_for(13)
            assert seen.rang == ["a"]

    simulate(main)
    assert caplog.text.count("set by a clock that was far ahead") == 1


@pytest.mark.parametrize("ahead_s", [50, 90, YEAR])
@pytest.mark.parametrize("kind", [Bell, PlainBell])
def test_a_clock_that_was_ahead_at_most_doubles_the_wait_for_a_repeat(kind, ahead_s):
    class Failing(kind, name="bell"):
        def fail(self):
            seen.rang.append("failed")
            raise Retry

    async def main():
        async with alone(Failing) as sim:
            sim.jump("n1", ahead_s)
            await (await find(sim, Failing, entity=True)).call(Failing.set, "fail", after_s=0)
            await sim.run_for(2)
            assert len(seen.rang) == 5  # the next delay is 1.6 s
            sim.jump("n1", -ahead_s)
            await deploy(sim, Failing)
            await sim.run_for(4)  # an entity that is woken for it may wait once more
            assert len(seen.rang) == 6

    simulate(main)


def test_only_a_time_of_day_follows_a_clock_that_is_set_while_its_entity_is_stopped():
    async def main():
        async with alone() as sim:
            node = sim.node("n1")
            at = datetime.fromtimestamp(node.lowlevel.runtime.clock.wall() + 500, UTC)
            await node.entity(Bell, "a").call(Bell.set, "ring", "time", at=at)
            await node.entity(Bell, "b").call(Bell.set, "ring", "duration", after_s=500)
            await sim.run_for(3)
            sim.jump("n1", 500)
            await sim.run_for(61)
            assert seen.rang == ["time"]

    simulate(main)


@pytest.mark.parametrize(
    ("kind", "when", "delivered", "refused"),
    [
        (Bell, {"after_s": 0}, "0123456789", 0),
        (Bell, {"after_s": 1}, "0", 9),
        (Bell, {"after_s": 1, "name": "ring"}, "9", 0),
        (PlainBell, {"after_s": 1}, "0", 9),
        (PlainBell, {"after_s": 1, "name": "ring"}, "9", 0),
    ],
)
@both
def test_ten_reminders_of_one_method_lose_no_call_silently(kind, when, delivered, refused, entity):
    async def main():
        async with alone(kind) as sim:
            ref = await find(sim, kind, entity=entity)
            calls = [ref.call(kind.set, "ring", str(order), **when) for order in range(10)]
            replies = await asyncio.gather(*calls, return_exceptions=True)
            assert sum("pass name='ring'" in str(reply) for reply in replies) == refused
            await sim.run_for(60)  # a singleton that has crashed so often waits before its next start

    simulate(main)
    assert sorted(seen.rang) == list(delivered)


def test_a_cancellation_drops_all_immediate_reminders_of_a_method():
    class Undecided(Bell, name="undecided"):
        def order(self):
            for note in "abc":
                self.set_reminder(self.ring, note, after_s=0)
            self.set_reminder(self.ring, "other", after_s=0, name="ring twice")
            self.cancel_reminder(self.ring)

    async def main():
        async with alone(Undecided) as sim:
            await sim.node("n1").entity(Undecided, "x").call(Undecided.order)
            await sim.run_for(1)

    simulate(main)
    assert seen.rang == ["other"]


def test_a_reminder_that_retires_its_entity_leaves_nothing():
    async def main():
        async with cluster(Bell, states=database, nodes=2) as sim:
            ref = await find(sim, Bell, entity=True)
            await ref.call(Bell.set, "ring", "never", after_s=5)
            await ref.call(Bell.set, "finish", every_s=0.5)
            await sim.run_for(12)

    database = Database()
    simulate(main)
    assert (seen.rang, seen.starts) == ([], ["x"]) and database.is_empty()


def test_a_reminder_waits_for_a_version_that_has_its_method(caplog):
    class Renamed(Bell, name="bell"):
        ring = None

    async def main():
        async with alone() as sim:
            await (await find(sim, Bell, entity=True)).call(Bell.set, "ring", "a", after_s=1)
            for kind in (Renamed, Bell):
                await deploy(sim, kind)
                await sim.run_for(10)

    simulate(main)
    assert seen.rang == ["a"] and caplog.text.count("there is no such public method") == 1


def test_run_sets_reminders_only_inside_a_transaction():
    class Running(Bell, name="running"):
        async def run(self):
            with pytest.raises(RuntimeError, match=r"quorate\.transaction"):
                self.set_reminder(self.ring, "outside", after_s=0)
            async with transaction():
                await asyncio.gather(*(self.set_reminder(self.ring, note, after_s=0) for note in "ab"))

    async def main():
        async with alone(Running) as sim:
            await find(sim, Running, entity=False)
            await sim.run_for(3)

    simulate(main)
    assert sorted(seen.rang) == ["a", "b"]


def test_a_reminder_that_is_cancelled_while_it_waits_in_the_mailbox_is_not_delivered():
    class Busy(Bell, name="busy"):
        async def work(self):
            await asyncio.sleep(1)

    async def main():
        async with alone(Busy) as sim:
            ref = await find(sim, Busy, entity=True)
            await ref.call(Bell.set, "ring", "a", after_s=0.5)
            assert await asyncio.gather(ref.call(Busy.work), ref.call(Bell.cancel, "ring")) == [None, None]
            assert await ref.call(Bell.look) == ([], [])

    simulate(main)
