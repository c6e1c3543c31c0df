"""With states in a database, a `Durable` without a model has its reminders there too, and they behave as ever."""

import asyncio
from functools import partial

import pytest

from quorate import Durable, Ref, TooLarge
from quorate.consensus import Delete
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.keys import PARTS, encode_name
from quorate.registry.state.due import moves
from quorate.registry.state.due.rows import PREFIX
from quorate.registry.state.due.shared_reminders import Reminders
from quorate.registry.state.stores import reminder_place
from quorate.registry.state.stores.hints import DUE
from quorate.registry.state.stores.records import SETTING
from tests.registry.states import test_reminder_failures as failures
from tests.registry.states import test_reminders as basics
from tests.registry.states.support import Database, both, cluster

from . import test_hints
from .support import Bell, PlainBell, deploy, seen
from .test_hints import ANNEX, PARTITION, Audited, Batching, alone

keys = test_hints.keys
DAY_S = 86_400


class Plain(PlainBell, name="bell"):
    idle_after_s = 1.0

    def take_over(self, state):
        seen.starts.append(self.name)

    async def look(self):
        return dict(self.state["notes"]), sorted(await self.list_reminders())

    def note(self, text):
        self.state["notes"][text] = True
        seen.rang.append(text)
        if seen.failures:
            seen.failures -= 1
            raise ValueError("as asked")

    async def change_and_crash(self):
        self.state["notes"]["undone"] = True
        await self.cancel_reminder("cancelled")
        await self.set_reminder(self.ring, "kept", after_s=2)
        raise ValueError("as asked")

    async def send_and_cancel(self):
        Ref.of(self).after_save(Plain.ring_slowly)
        await self.state.save()
        await self.cancel_reminder("ring")

    def send(self):
        Ref.of(self).after_save(Plain.ring, "sent")

    async def ring_slowly(self):
        await asyncio.sleep(1)
        self.ring("slow")


def run(story, database=None, kind=Plain):
    async def main():
        async with alone(database) as sim:
            await deploy(sim, kind)

            async def call(method, *args, key="x", **kwargs):
                return await sim.node("n1").entity(kind, key).within(30).call(method, *args, **kwargs)

            await story(sim, call, database)
        assert not database.missing

    database = database or Batching()
    simulate(main)


def rows_in(database):
    return sum(part.startswith(PREFIX) for parts in database.parts.values() for part in parts)


def in_coordination_store(sim):
    return any(b"ring" in one.value for one in sim.node("n1").store.peek_range(PARTS).value)


async def keep_in_states(sim, wanted):
    await sim.node("n1").ready()
    assert await sim.node("n1").store.get(SETTING)
    await sim.node("n1").store.txn([], [reminder_place.record(wanted)])


async def kill(sim):
    sim.kill("n1")
    sim.restart("n1")
    await sim.up("n1")


@pytest.mark.long
@both
@pytest.mark.parametrize(
    "test",
    [
        basics.test_a_reminder_runs_once_at_its_time_after_a_death_and_a_move,
        basics.test_a_reminder_runs_again_if_its_node_dies_in_the_middle_but_not_after_a_move,
        basics.test_a_periodic_reminder_runs_until_it_is_cancelled_even_if_it_is_due_already,
        basics.test_a_reminder_can_set_itself_again,
        basics.test_reminders_end_with_their_owner,
        failures.test_an_orderly_stop_that_cancels_a_reminder_costs_no_attempt,
        failures.test_a_reminder_that_ends_its_object_is_given_up_until_it_is_set_again,
    ],
)
def test_rows_keep_the_rules_of_the_coordination_store(test, entity, monkeypatch, caplog):
    database = Database()
    for module, kind in ((basics, basics.Alarm), (failures, failures.Timer)):
        lists = {name: [] for name in ("rang", "starts", "failures", "begun")}
        monkeypatch.setattr(module, kind.__name__, type("Stored", (kind, Durable), lists, name="stored"))
        monkeypatch.setattr(module, "cluster", partial(cluster, states=database))
    monkeypatch.setattr("quorate.registry.state.due.reminder.REPEAT_AFTER_S", (0.0, 0.2, 0.4, 0.8))
    test(*(entity, caplog)[: test.__code__.co_argcount])
    assert any(part.startswith(PREFIX) for changes in database.written for part in changes)


@pytest.mark.long
def test_a_new_owner_reads_no_far_reminder_and_the_operator_sees_them(keys):
    async def story(sim, call, database):
        await asyncio.gather(*(call(Plain.set, "ring", key, after_s=DAY_S, key=key) for key in keys))
        await sim.run_for(6)
        assert rows_in(database) == len(keys) and not in_coordination_store(sim)
        database.loads.clear()
        await kill(sim)
        await sim.run_for(6)
        assert not [key for owner, key in database.loads if key and owner in (PARTITION, ANNEX)]
        entities = sim.node("n1").entities(Plain)
        assert list((await entities.show(keys[0])).reminders) == ["ring"]
        assert await entities.delete(keys[0]) and await entities.count() == len(keys) - 1
        sim.jump("n1", DAY_S)
        await sim.run_for(70)
        assert sorted(seen.rang) == sorted(keys[1:]) and await entities.count() == 0

    run(story)


@pytest.mark.parametrize(("store", "states"), [("sql", None), ("raft", "voters")])
def test_a_new_cluster_on_a_database_keeps_no_reminder_in_its_coordination_store(store, states):
    async def main():
        async with Simulation(seed=1, nodes=1, store=store, exports=[Plain], start=False) as sim:
            sim.configure("n1", states=states)
            sim.restart("n1")
            await sim.up("n1")
            await sim.node("n1").entity(Plain, "x").within(30).call(Plain.set, "ring", "a", after_s=8)
            assert not in_coordination_store(sim)
            await kill(sim)
            await sim.run_for(10)
            assert seen.rang == ["a"]

    simulate(main)


def test_a_crash_undoes_the_state_but_no_reminder():
    async def story(sim, call, _):
        await call(Plain.set, "ring", "cancelled", after_s=1, name="cancelled")
        with pytest.raises(Exception, match="as asked"):
            await call(Plain.change_and_crash)
        await sim.run_for(3)
        assert seen.rang == ["kept"] and await call(Plain.look) == ({}, [])

    run(story)


@pytest.mark.long
@pytest.mark.parametrize("trouble", ["raises", "too large"])
def test_a_method_whose_changes_are_lost_is_repeated_without_limit(trouble, caplog):
    class Small(Audited):
        async def save(self, owner, key, fence, changes):
            if len(seen.rang) < 7 and any(part.startswith(b"notes") for part in changes):
                raise TooLarge("as asked", size_bytes=2, limit_bytes=1)
            await super().save(owner, key, fence, changes)

    async def story(sim, call, _):
        seen.failures = 6 * (trouble == "raises")
        await call(Plain.set, "note", "a", after_s=0)
        await sim.run_for(15)
        assert seen.rang == ["a"] * 7 and await call(Plain.look) == ({"a": True}, [])

    run(story, Small())
    assert trouble == "too large" or "was interrupted" not in caplog.text


def test_a_postponed_reminder_does_not_start_its_entity_at_the_earlier_time():
    async def story(sim, call, _):
        for after_s in (6, 12):
            await call(Plain.set, "ring", "a", after_s=after_s)
        await kill(sim)
        await sim.run_for(15)
        assert (seen.starts, seen.rang) == (["x", "x"], ["a"])

    run(story)


def test_the_outbox_and_the_reminders_keep_each_others_hint():
    async def story(sim, call, database):
        await call(Plain.set, "ring", "late", after_s=15)
        await call(Plain.send)
        await sim.run_for(20)
        await call(Plain.set, "ring", "cancelled", after_s=15)
        await call(Plain.send_and_cancel)
        await kill(sim)
        await sim.run_for(20)
        assert seen.rang == ["sent", "late", "slow"]
        assert DUE not in database.parts[PARTITION, encode_name("x")]

    run(story)


@pytest.mark.parametrize("in_states", [True, False])
def test_an_entity_with_only_reminders_has_no_state_to_upgrade(in_states):
    class Later(Plain, name="bell"):
        state_version = 1

        def upgrade(self, old):
            seen.rang.append("upgraded")

    async def story(sim, call, _):
        await call(Plain.set, "ring", "a", after_s=5)
        await keep_in_states(sim, in_states)
        await deploy(sim, Later)
        await sim.run_for(6)
        assert seen.rang == ["a"]

    run(story)


def test_a_class_keeps_its_rows_when_it_gains_and_loses_a_model():
    async def story(sim, call, _):
        await call(Plain.set, "ring", "a", every_s=5)
        for times, kind in enumerate((Bell, Plain), 1):
            await deploy(sim, kind)
            await sim.run_for(5.1)
            assert len(seen.rang) == times and not in_coordination_store(sim)

    run(story)


def test_a_cluster_that_has_stored_states_keeps_its_reminders_where_they_are():
    async def story(sim, call, database):
        await call(Plain.note, "a")
        await keep_in_states(sim, False)
        await sim.node("n1").store.txn([], [Delete(SETTING)])  # as up to 0.3.0
        await deploy(sim, Plain)
        await call(Plain.set, "ring", "a", after_s=DAY_S)
        await sim.run_for(12)
        assert in_coordination_store(sim) and not rows_in(database)

    run(story)


def test_reminders_are_carried_into_the_states_without_a_start_and_back_with_one(keys):
    async def story(sim, call, database):
        await keep_in_states(sim, False)
        await asyncio.gather(*(call(Plain.set, "ring", key, after_s=15, key=key) for key in keys))
        await keep_in_states(sim, True)
        await sim.run_for(8)
        assert rows_in(database) == len(seen.starts) == len(keys) and not in_coordination_store(sim)
        await keep_in_states(sim, False)
        assert await call(Plain.look, key=keys[0]) == ({}, ["ring"])
        assert rows_in(database) == len(keys) - 1 and in_coordination_store(sim)
        await sim.run_for(10)
        assert sorted(seen.rang) == sorted(keys)

    run(story)


@pytest.mark.parametrize("event", ["kill", "cancel", "delete", "set", "back"])
@pytest.mark.parametrize("step", ["load", "save"])
def test_what_meets_a_carry_neither_loses_a_reminder_nor_brings_one_back(step, event):
    class Slow(Audited):
        reached = None

        async def load(self, owner, key):
            parts = await super().load(owner, key)
            await self.pause("load", key)
            return parts

        async def save(self, owner, key, fence, changes):
            await super().save(owner, key, fence, changes)
            await self.pause("save", key)

        async def pause(self, at, key):
            if at == step and key and self.reached and not self.reached.is_set():
                self.reached.set()
                await asyncio.sleep(0.5)

    async def story(sim, call, database):
        await keep_in_states(sim, False)
        await call(Plain.set, "ring", "old", after_s=12)
        database.reached = asyncio.Event()
        await keep_in_states(sim, True)
        await database.reached.wait()
        await keep_in_states(sim, event != "back")
        await {
            "kill": partial(kill, sim),
            "cancel": partial(call, Plain.cancel, "ring"),
            "delete": partial(sim.node("n1").entities(Plain).delete, "x"),
            "set": partial(call, Plain.set, "ring", "new", after_s=5, name="ring"),
            "back": partial(call, Plain.look),
        }[event]()
        await sim.run_for(15)
        assert seen.rang == {"kill": ["old"], "back": ["old"], "set": ["new"]}.get(event, [])
        assert not rows_in(database) and not in_coordination_store(sim)

    run(story, Slow())


@pytest.mark.long
@pytest.mark.parametrize("writes", [1, 2, 3, 4])
@pytest.mark.parametrize(("before", "after"), [(Plain, Bell), (Bell, Plain)])
def test_a_kill_after_any_write_of_a_move_loses_and_doubles_no_reminder(before, after, writes, monkeypatch):
    async def story(sim, _, database):
        def counting(write):
            async def counted(*args):
                result = await write(*args)
                done.append(write)
                if len(done) == writes:
                    reached.set()
                    await asyncio.Event().wait()
                return result

            return counted

        done, reached = [], asyncio.Event()
        await keep_in_states(sim, False)
        await deploy(sim, before)
        for name in "ab":
            await sim.node("n1").entity(before, "x").call(before.set, "ring", name, after_s=10, name=name)
        monkeypatch.setattr(moves, "AT_ONCE", 1)
        for place in (moves.StateRows, Reminders):
            for step in ("adopt", "forget"):
                monkeypatch.setattr(place, step, counting(getattr(place, step)))
        await deploy(sim, after)
        await reached.wait()
        await kill(sim)
        await sim.run_for(15)
        assert sorted(seen.rang) == ["a", "b"] and not rows_in(database) and not in_coordination_store(sim)

    run(story)
