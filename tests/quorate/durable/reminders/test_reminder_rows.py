"""A `Durable` has its reminders in its state, and those that it has left in the coordination store are carried there."""

import asyncio
from functools import partial

import pytest

from quorate import Durable, Ref, commit
from quorate.durable.reminders import moves
from quorate.durable.reminders.rows import PREFIX
from quorate.durable.reminders.shared_reminders import Reminders
from quorate.durable.stores import reminder_place
from quorate.durable.stores.hints import DUE
from quorate.durable.stores.records import SETTING
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.keys import PARTS, encode_name
from tests.models import Nothing
from tests.quorate.durable.stores import test_reminder_failures as failures
from tests.quorate.durable.stores import test_reminders as basics
from tests.quorate.durable.stores.support import Database, both, cluster

from . import test_hints
from .support import Bell, PlainBell, deploy, seen
from .test_hints import ANNEX, PARTITION, Audited, Batching, alone

keys = test_hints.keys
DAY_S = 86_400


class WithoutFields(Durable[Nothing]): ...


class Sending(Bell, name="bell"):
    async def send_and_cancel(self):
        Ref.of(self).after_save(Sending.ring_slowly, 1)
        await commit()
        self.cancel_reminder("ring")

    def send(self):
        Ref.of(self).after_save(Sending.ring, "sent")

    async def ring_slowly(self, seconds):
        await asyncio.sleep(seconds)
        self.ring("slow")


def run(story, database=None, kind=Bell):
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


async def leave_in_coordination_store(sim, reminders, after_s):
    """As a `Durable` without a model did. `reminders` has the argument of each, by key."""
    await keep_in_states(sim, False)
    await deploy(sim, PlainBell)
    for key, note in reminders.items():
        await (
            sim.node("n1")
            .entity(PlainBell, key)
            .within(30)
            .call(PlainBell.set, "ring", note, after_s=after_s)
        )
    assert in_coordination_store(sim)
    await deploy(sim, Bell)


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
        monkeypatch.setattr(
            module, kind.__name__, type("Stored", (kind, WithoutFields), lists, name="stored")
        )
        monkeypatch.setattr(module, "cluster", partial(cluster, states=database))
    monkeypatch.setattr("quorate.durable.reminders.reminder.REPEAT_AFTER_S", (0.0, 0.2, 0.4, 0.8))
    test(*(entity, caplog)[: test.__code__.co_argcount])
    assert any(part.startswith(PREFIX) for changes in database.written for part in changes)


@pytest.mark.long
def test_a_new_owner_reads_no_far_reminder_and_the_operator_sees_them(keys):
    async def story(sim, call, database):
        await asyncio.gather(*(call(Bell.set, "ring", key, after_s=DAY_S, key=key) for key in keys))
        await sim.run_for(6)
        assert rows_in(database) == len(keys) and not in_coordination_store(sim)
        database.loads.clear()
        await kill(sim)
        await sim.run_for(6)
        assert not [key for owner, key in database.loads if key and owner in (PARTITION, ANNEX)]
        entities = sim.node("n1").entities(Bell)
        assert list((await entities.show(keys[0])).reminders) == ["ring"]
        assert await entities.delete(keys[0]) and await entities.count() == len(keys) - 1
        sim.jump("n1", DAY_S)
        await sim.run_for(70)
        assert sorted(seen.rang) == sorted(keys[1:])

    run(story)


@pytest.mark.parametrize(("store", "states"), [("sql", None), ("raft", "voters")])
def test_a_new_cluster_on_a_database_keeps_no_reminder_in_its_coordination_store(store, states):
    async def main():
        async with Simulation(seed=1, nodes=1, store=store, exports=[Bell], start=False) as sim:
            sim.configure("n1", states=states)
            sim.restart("n1")
            await sim.up("n1")
            await sim.node("n1").entity(Bell, "x").within(30).call(Bell.set, "ring", "a", after_s=8)
            assert not in_coordination_store(sim)
            await kill(sim)
            await sim.run_for(10)
            assert seen.rang == ["a"]

    simulate(main)


def test_the_outbox_and_the_reminders_keep_each_others_hint():
    async def story(sim, call, database):
        await call(Sending.set, "ring", "late", after_s=15)
        await call(Sending.send)
        await sim.run_for(20)
        await call(Sending.set, "ring", "cancelled", after_s=15)
        await call(Sending.send_and_cancel)
        await kill(sim)
        await sim.run_for(20)
        assert seen.rang == ["sent", "late", "slow"]
        assert DUE not in database.parts[PARTITION, encode_name("x")]

    run(story, kind=Sending)


def test_an_entity_with_only_reminders_has_no_state_to_upgrade():
    class Later(Bell, name="bell"):
        state_version = 1

        def upgrade(self, old):
            seen.rang.append("upgraded")

    async def story(sim, call, _):
        await call(Bell.set, "ring", "a", after_s=5)
        await deploy(sim, Later)
        await sim.run_for(6)
        assert seen.rang == ["a"]

    run(story)


def test_reminders_are_carried_into_the_states_without_a_start(keys):
    async def story(sim, _, database):
        await leave_in_coordination_store(sim, {key: key for key in keys}, 25)
        await keep_in_states(sim, True)
        await sim.run_for(8)
        assert rows_in(database) == len(keys) and not seen.starts and not in_coordination_store(sim)
        await sim.run_for(20)
        assert sorted(seen.rang) == sorted(keys)

    run(story)


@pytest.mark.parametrize("event", ["kill", "cancel", "delete", "set", "start"])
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
        await leave_in_coordination_store(sim, {"x": "old"}, 15)
        database.reached = asyncio.Event()
        await keep_in_states(sim, True)
        await database.reached.wait()
        await {
            "kill": partial(kill, sim),
            "cancel": partial(call, Bell.cancel, "ring"),
            "delete": partial(sim.node("n1").entities(Bell).delete, "x"),
            "set": partial(call, Bell.set, "ring", "new", after_s=5, name="ring"),
            "start": partial(call, Bell.look),
        }[event]()
        await sim.run_for(15)
        assert seen.rang == {"kill": ["old"], "start": ["old"], "set": ["new"]}.get(event, [])
        assert not rows_in(database) and not in_coordination_store(sim)

    run(story, Slow())


@pytest.mark.long
@pytest.mark.parametrize("writes", [1, 2, 3, 4])
def test_a_kill_after_any_write_of_a_move_loses_and_doubles_no_reminder(writes, monkeypatch):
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
        await deploy(sim, PlainBell)
        for name in "ab":
            await (
                sim.node("n1").entity(PlainBell, "x").call(PlainBell.set, "ring", name, after_s=10, name=name)
            )
        monkeypatch.setattr(moves, "AT_ONCE", 1)
        for place in (moves.StateRows, Reminders):
            for step in ("adopt", "forget"):
                monkeypatch.setattr(place, step, counting(getattr(place, step)))
        await deploy(sim, Bell)
        await reached.wait()
        await kill(sim)
        await sim.run_for(15)
        assert sorted(seen.rang) == ["a", "b"] and not rows_in(database) and not in_coordination_store(sim)

    run(story)
