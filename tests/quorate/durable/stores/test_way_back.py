"""An upgrade can be rolled back on request, until the state changes."""

import re
from contextlib import asynccontextmanager
from dataclasses import dataclass
from itertools import count

import pytest

import quorate
from quorate.durable.stores.buckets import by_bucket
from quorate.durable.transactions.parts import FORMER
from tests.models import store_by_name

from .support import Database, cluster, find
from .test_durable import deploy, simulate

pytestmark = pytest.mark.long


@dataclass
class Sums:
    price: int | str = 0
    drawn: int = 0
    paid: int = 0


def release(version, upgrade=None, model=Sums, **attributes):
    class Order(quorate.Durable[model]):
        state_version = version
        idle_after_s = 1
        roll_back_before = "2023-11-14T22:23:00Z"  # nearly ten minutes after the start of a simulation

        def put(self, *, fails=False, **values):
            vars(self.state).update(values)
            assert not fails

        def put_by_name(self, values):
            store_by_name(values)

        def read(self):
            return list(vars(self.state).values())

        def remind(self):
            self.set_reminder(self.read, after_s=3600)

        def send(self):
            self.node.entity(type(self), "other").after_save(Order.read)

    return type("Order", (Order,), attributes | ({"upgrade": upgrade} if upgrade else {}), name="order")


Order = release(0)


def double(self, old):
    old.state["price"] *= 2


@asynccontextmanager
async def order(database, price=2, model=Sums):
    """Yields the simulation, an entity of version 0, and a function that deploys a release and reads."""
    async with cluster(old := release(0, model=model), states=database) as sim:
        ref = await find(sim, old, entity=True)
        await ref.call(old.put, price=price)

        async def read_by(*args, **attributes):
            await deploy(sim, exports=[release(*args, model=model, **attributes)])
            return await ref.call(old.read)

        yield sim, ref, read_by


def test_a_rollback_is_saved_and_logged_and_may_span_upgrades(caplog):
    numbers = count(1)

    def draw(self, old):
        old.state.update(price=3, drawn=next(numbers))

    async def main():
        async with order(database := Database()) as (_, ref, read_by):
            [parts] = [parts for parts in database.parts.values() if b"price" in parts]
            before = dict(parts)
            assert await read_by(1, draw) == await read_by(1, draw) == [3, 1, 0]
            with pytest.raises(quorate.QuorateError):
                await ref.call(Order.put, price=9, fails=True)
            assert await read_by(2, double) == [6, 1, 0]
            assert await read_by(3, double) == [12, 1, 0]
            assert await read_by(2, double) == [6, 1, 0]
            assert await read_by(0) == [2, 0, 0]
            assert before in database.parts.values()
            assert await read_by(1, double) == await ref.once("k").call(Order.read) == [4, 0, 0]
            assert await read_by(0) == [2, 0, 0]

    simulate(main)
    assert "from version 2 to 0" in caplog.text


def test_a_rollback_needs_a_request_which_spares_later_upgrades():
    numbers = count(1)

    def draw(self, old):
        old.state["drawn"] = next(numbers)

    async def main():
        async with order(Database()) as (sim, _, read_by):
            assert await read_by(1, draw) == [2, 1, 0]
            with pytest.raises(quorate.DoesNotStart, match="has version 1") as refusal:
                await read_by(0, roll_back_before=None)
            with pytest.raises(quorate.DoesNotStart, match="in the future"):
                await read_by(0, roll_back_before="2999-01-01T00:00:00Z")
            assert await read_by(1, draw) == [2, 1, 0]

            [time] = re.findall('roll_back_before = "(.*?)"', str(refusal.value))
            assert await read_by(0, roll_back_before=time) == [2, 0, 0]

            await sim.run_for(1)
            assert await read_by(1, draw) == [2, 2, 0]
            with pytest.raises(quorate.DoesNotStart, match="roll_back_before"):
                await read_by(0, roll_back_before=time)
            assert await read_by(1, draw) == [2, 2, 0]

    simulate(main)


@pytest.mark.parametrize("time", [True, 1, "", "today", "2027-01-02T08:00"])
def test_a_request_needs_a_time_with_a_zone(time):
    with pytest.raises(TypeError, match=r"Order\.roll_back_before must be"):
        release(0, roll_back_before=time)


def test_nothing_is_rolled_back_beside_a_node_of_a_later_version():
    async def main():
        async with order(Database()) as (sim, ref, read_by):
            await read_by(1, double)
            for short, version in [("n2", 0), ("n3", 1)]:
                await sim.stop(short)
                sim.configure(short, exports=[release(version)])
                sim.restart(short)
                await sim.up(short)
            sim.node("n3").singletons.draining = True
            await sim.run_for(3)
            with pytest.raises(quorate.DoesNotStart, match="has version 1"):
                await ref.call(Order.read)
            await sim.stop("n3")
            await sim.run_for(10)
            assert await ref.call(Order.read) == [2, 0, 0]

    simulate(main)


@pytest.mark.parametrize("idle_s", [1, None])
def test_the_replaced_values_expire(idle_s):
    async def main():
        async with order(database := Database(), "secret") as (sim, _, read_by):
            await read_by(1, lambda _, old: old.state.update(price=1), once_for_s=10, idle_after_s=idle_s)
            await sim.run_for(8)
            assert "secret" in repr(database.parts)
            await sim.run_for(5)
            assert "secret" not in repr(database.parts)

    simulate(main)


def test_an_upgrade_is_final_if_the_coordination_store_may_lack_the_room():
    names = (f"v{number}" for number in count())
    neighbour = next(one for one in names if len(by_bucket(b"", {one.encode(): b"", FORMER: b""})) == 1)

    async def main():
        async with order(None, "x" * 100_000) as (sim, ref, _):
            await ref.call(Order.put_by_name, {neighbour: "x" * 1_000_000})
            await deploy(sim, exports=[release(1, lambda _, old: old.state.update(price=1, drawn=0, paid=0))])
            assert await ref.call(Order.read) == [1, 0, 0]

    simulate(main)


@pytest.mark.parametrize("how", ["remind", "send", "take_over"])
def test_a_later_reminder_or_message_or_a_change_at_the_start_ends_the_way_back(how):
    async def main():
        async with order(database := Database()) as (_, ref, read_by):
            if how == "take_over":
                await read_by(1, double, take_over=lambda self, _: self.put(price=7))
            else:
                await read_by(1, double)
                await ref.call(getattr(Order, how))
            assert not any(FORMER in parts for parts in database.parts.values())

    simulate(main)


@pytest.mark.parametrize("database", [True, False])
def test_only_an_earlier_reminder_leaves_the_way_back(database):
    async def main():
        async with order(Database() if database else None) as (_, ref, read_by):
            await ref.call(Order.remind)
            await read_by(1, double)
            assert await read_by(0) == [2, 0, 0]
            await read_by(1, double)
            await ref.call(Order.remind)
            with pytest.raises(quorate.DoesNotStart, match="has version 1"):
                await read_by(0)

    simulate(main)


@pytest.mark.parametrize("why", ["change", "change by 0.4.0", "cast", "after_save", "async"])
def test_a_change_or_an_effect_makes_an_upgrade_final(why):
    def upgrade(self, state):
        state.state["price"] *= 100
        if why in ("cast", "after_save"):
            getattr(self.node.entity(type(self), "other"), why)(old.read)

    async def awaiting(self, state):
        upgrade(self, state)

    old, new = release(0), release(1, awaiting if why == "async" else upgrade)

    async def main():
        async with cluster(old, states=(database := Database())) as sim:
            ref = await find(sim, old, entity=True)
            await ref.call(old.put, price=2)
            await deploy(sim, exports=[new])
            await ref.call(old.put, **({"paid": 1} if why == "change" else {}))
            [parts] = [parts for parts in database.parts.values() if b"price" in parts]
            assert (FORMER in parts) == (why == "change by 0.4.0")
            parts[b"paid"] = parts[b"price"]
            await deploy(sim, exports=[old])
            with pytest.raises(quorate.DoesNotStart, match="has version 1"):
                await ref.call(old.read)

    simulate(main)


def test_the_mark_of_an_import_leaves_the_way_back_open():
    old, new = release(0), release(1, lambda _, old: old.state.update(price=200))

    async def main():
        async with cluster(old, states=(database := Database())) as sim:
            ref = await find(sim, old, entity=True)
            await ref.call(old.put, price=2)
            await deploy(sim, exports=[new])
            assert await ref.call(old.read) == [200, 0, 0]
            [parts] = [parts for parts in database.parts.values() if b"price" in parts]
            parts[b"\0imported1"] = bytes(12)
            await deploy(sim, exports=[old])
            assert await ref.call(old.read) == [2, 0, 0]

    simulate(main)
