"""What is deleted, or has expired, leaves the store."""

import asyncio
import sqlite3
from contextlib import closing
from dataclasses import dataclass

import pytest

import quorate
from quorate.durable.stores.hints import EXPIRY, FRONT
from quorate.registry.routing.once import DIGEST_BYTES, FORGOTTEN, ONCE, Variant
from tests.models import Nothing
from tests.support import run

from .support import Database, cluster, find
from .test_durable import deploy, simulate

pytestmark = pytest.mark.long

MAIL = "erased@example.com"


def desk(idle_s):
    class Desk(quorate.Durable[Nothing], name="desk"):
        once_for_s, idle_after_s, state_version = 60, idle_s, 1
        starts = calls = 0

        def take_over(self, state):
            Desk.starts += 1

        def echo(self, text):
            Desk.calls += 1
            return text

    return Desk


@pytest.mark.nightly
@pytest.mark.parametrize(("entity", "idle_s"), [(True, 1), (True, None), (False, None)])
def test_replies_expire_together_and_without_a_start(entity, idle_s):
    async def main():
        async with cluster(kind := desk(idle_s), states=(database := Database()), nodes=2) as sim:
            ref = await find(sim, kind, entity=entity)
            for key in range(20):
                await ref.once(str(key)).call(kind.echo, MAIL)
            database.written.clear()
            await sim.run_for(50)
            assert repr(database.parts).count(MAIL) == 20
            assert idle_s is None or not sim.node("n1").singletons.partitions()
            await sim.run_for(20)
            assert MAIL not in repr(database.parts)
            await sim.run_for(130)
            assert not any(database.parts.values())
            assert kind.starts == 1 and len(database.written) < 10

    simulate(main)


@pytest.mark.parametrize(("idle_s", "after_s"), [(1, 61), (1, 80), (None, 80)])
def test_a_call_that_began_just_before_the_expiry_does_not_run_again(idle_s, after_s):
    async def main():
        async with cluster(kind := desk(idle_s), nodes=2) as sim:
            kind.once_limit = 1
            ref = await find(sim, kind, entity=True)
            call = Variant("echo" + ONCE, drops_late=False), bytes(2 * DIGEST_BYTES)
            await ref.call(*call, None, MAIL)
            first = ref._kernel.clock.wall() + 59
            await sim.run_for(after_s)
            await ref.once("other").call(kind.echo, "")
            assert (await ref.call(*call, first, MAIL))[0] == FORGOTTEN
            assert kind.calls == 2

    simulate(main)


def test_a_lowered_time_applies_from_the_next_start():
    async def main():
        async with cluster(kind := desk(1), states=(database := Database()), nodes=2) as sim:
            ref = await find(sim, kind, entity=True)
            await ref.once("k").call(kind.echo, MAIL)
            await sim.run_for(5)
            kind.once_for_s = 10
            await ref.call(kind.echo, "")
            await sim.run_for(10)
            assert MAIL not in repr(database.parts)

    simulate(main)


def test_the_time_of_the_class_ends_no_key_of_an_instance_with_a_longer_one():
    kind = desk(1)
    kind.__init__ = lambda self: setattr(self, "once_for_s", 300)
    with quorate.Sandbox(kind) as box:
        for key in "a", "b", "b":
            box.entity(kind, 1).once(key).call(kind.echo, MAIL)
            box.advance(200)
        assert kind.calls == 2 and "once_for_s" in box.problems(advice=True)[0]


def test_a_huge_time_means_for_ever(caplog):
    (kind := desk(1)).once_for_s = 1e20
    with quorate.Sandbox(kind) as box:
        box.entity(kind, 1).once("k").call(kind.echo, MAIL)
        box.advance(900)
    assert "bug in quorate" not in caplog.text


def test_replies_without_a_hint_expire_after_any_call():
    async def main():
        async with cluster(kind := desk(1), states=(database := Database())) as sim:
            ref = await find(sim, kind, entity=True)
            await ref.once("k").call(kind.echo, MAIL)
            for (_, key), parts in database.parts.items():
                parts.clear() if key == FRONT else parts.pop(EXPIRY)
            await deploy(sim)
            await sim.run_for(70)
            assert MAIL in repr(database.parts)
            await ref.call(kind.echo, "")
            await sim.run_for(10)
            assert MAIL not in repr(database.parts)

    simulate(main)


@dataclass
class Person:
    mail: str = ""
    refused: bool = False


class Event(quorate.Durable[Nothing]):
    once_for_s = 1

    def greet(self, mail):
        return mail

    @quorate.raises(ValueError)
    def book(self, mail):
        raise ValueError(mail)


class Customer(quorate.Durable[Person]):
    def join(self, mail):
        self.state.mail = mail
        self.set_reminder(self.join, mail, after_s=3600)
        self.node.entity(Event, 1).after_save(Event.book, mail)
        return mail

    @quorate.on_refused
    def note(self, refusal):
        self.state.refused = True


def test_no_row_of_the_database_keeps_an_erased_address(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))

    def found():
        with closing(sqlite3.connect(tmp_path / "q.db")) as database:
            tables = database.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
            return any(
                MAIL in repr(row) for (name,) in tables for row in database.execute(f"SELECT * FROM {name}")
            )

    async def main():
        store = f"sqlite://{tmp_path}/q.db"
        async with quorate.Node(store=store, exports=[Customer, Event], preset="wan", tune_gc=False) as node:
            await node.entity(Customer, 7).within(60).once("k").call(Customer.join, MAIL)
            await node.entity(Event, 1).within(60).once("k").call(Event.greet, MAIL)
            while "outbox" in (shown := await node.entities(Customer).show(7)).also_stored:  # noqa: ASYNC110 -- no event
                await asyncio.sleep(0.1)
            assert shown.state["refused"] and found()
            assert shown.also_stored == {"reminders": 1, "replies": 1}
            await node.entities(Customer).delete(7)
            while found():  # noqa: ASYNC110 -- the database has no event
                await asyncio.sleep(0.1)

    run(asyncio.wait_for(main(), 100))
