"""A partition without work has no owner, and nobody can tell from its entities."""

import asyncio
import gc
from dataclasses import dataclass, field

import pytest

import quorate
from quorate.consensus import Delete
from quorate.durable.hosting.node_storage import node_storage
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.keys import RELEASES
from quorate.registry.routing.delivery_machine import Delivery
from quorate.registry.singletons import host
from quorate.registry.singletons.partitions.partition_machine import KEEP_HISTORY
from quorate.registry.singletons.shards.site import Site
from tests.quorate.durable.stores.support import Database

RELEASED_S = 4  # an entity stops within two seconds, and its partition rests for one
HINTED_S = 10  # hints are tidied first


@dataclass
class Items:
    items: list[int] = field(default_factory=list)


class Cart(quorate.Durable[Items], name="cart"):
    idle_after_s = 1

    def add(self, item: int) -> int:
        self.state.items.append(item)
        return self.fence

    def read(self) -> list[int]:
        return self.state.items

    async def add_later(self, item: int, after_s: float) -> None:
        await self.set_reminder(Cart.add, item, after_s=after_s, name="later")


class Lasting(Cart, name="lasting"):
    idle_after_s = None


class Notes(quorate.Singleton[list[int]], name="notes"):
    idle_after_s = 1

    def take_over(self, state):
        self.items = state or []

    def hand_over(self):
        return self.items

    def reconcile(self, parked):
        self.items += parked.state

    def add(self, item: int) -> list[int]:
        self.items.append(item)
        return self.items

    async def add_later(self, item: int, after_s: float) -> None:
        await self.set_reminder(Notes.add, item, after_s=after_s)


def run(steps, store="sql", **options):
    async def main():
        async with Simulation(
            seed=1, nodes=3, store=store, exports=[Cart, Lasting, Notes], start=False
        ) as sim:
            for name in sim.names:
                sim.configure(name, **options)
                sim.restart(name)
            await sim.run_for(2)
            await steps(sim)

    simulate(main)


async def call(sim, name, method, *args, kind=Cart, key="x"):
    async def calling():
        return await sim.node(name).entity(kind, key).within(30).call(method, *args)

    return await sim.start(name, calling())


def owners(sim, name="n1"):
    return [one.owner and sim.short(one.owner) for one in sim.node(name).singletons.partitions()]


def other_than(sim, *names):
    return next(name for name in sim.names if name not in names)


async def stored(sim, name="n1", kind=Cart):
    return (await sim.start(name, sim.node(name).entities(kind).show("x"))).state["items"]


def deliveries(sim, name):
    host = next(one.host for one in sim.node(name).singletons.members() if one.node == sim.full(name))
    gc.collect()
    return [one for one in gc.get_objects() if type(one) is Delivery and one._me == host]


@pytest.mark.long
@pytest.mark.parametrize("store", ["sql", "raft"])
def test_a_released_partition_is_listed_and_starts_with_a_higher_fence(store):
    async def steps(sim):
        node, before = sim.node("n1"), await call(sim, "n1", Cart.add, 1)
        await sim.run_for(RELEASED_S)
        assert not any(node.store.peek_range(prefix).value for prefix in (b"so/", b"sa/", b"sn/"))
        assert await sim.start("n1", node.entities(Cart).count()) == 1
        assert await stored(sim) == [1] and owners(sim) == []
        assert node.singletons.status_of(node.singletons.partition_of(Cart, "x")).owner is None
        assert await call(sim, "n2", Cart.add, 2) > before
        assert await stored(sim) == [1, 2]
        await sim.run_for(RELEASED_S)
        assert owners(sim) == []
        assert await sim.start("n1", node.entities(Cart).delete("x"))

    run(steps, store)


@pytest.mark.long
def test_nodes_free_a_released_partition_unless_it_is_monitored():
    async def steps(sim):
        await call(sim, "n1", Cart.add, 1)
        [owner], downs = owners(sim), []

        async def refer(name):
            return sim.node(name).entity(Cart, "x")

        ref, watched = [await sim.start(name, refer(name)) for name in ("n1", "n2")]
        sim.node("n2").watch(watched.pid, downs.append)
        proxy = ref.pid
        assert deliveries(sim, owner)
        await sim.run_for(RELEASED_S + host.RELEASED_S + 2)
        assert not deliveries(sim, owner) and sim.node("n1").lowlevel.kernel.has_ended(proxy) and not downs

        async def read():
            return await ref.call(Cart.read)

        assert await sim.start("n1", read()) == [1]

    run(steps)


@pytest.mark.parametrize("drains", [False, True])
def test_messages_that_cross_a_release_arrive_once_and_in_order(drains):
    async def steps(sim):
        kind = Lasting if drains else Cart
        await call(sim, "n1", Cart.read, kind=kind)
        [owner] = owners(sim)
        sender = other_than(sim, owner)
        await call(sim, sender, Cart.add, 0, kind=kind)
        while not drains and (await sim.start(owner, sim.node(owner).entities(Cart).show("x"))).running:
            await sim.run_for(0.1)

        async def send(*items):
            ref = sim.node(sender).entity(kind, "x")
            ref.cast(Cart.add, items[0])
            await ref.call(Cart.add, items[1])

        await sim.run_for(1.5 if drains else 0.5)
        sim.hold(sender, owner, one_way=True)
        steps = [sim.start(sender, send(1, 2))]
        if drains:
            steps.append(asyncio.create_task(sim.stop(owner)))
        await sim.run_for(0.8)
        assert owners(sim, sender) == []
        steps.append(sim.start(sender, send(3, 4)))
        await sim.run_for(0.2)
        sim.heal()
        await asyncio.gather(*steps)
        assert await stored(sim, sender, kind) == [0, 1, 2, 3, 4]

    run(steps)


def test_a_draining_node_releases_entities_that_rest():
    async def steps(sim):
        await call(sim, "n1", Cart.add, 1, kind=Lasting)
        await sim.run_for(2)
        [owner] = owners(sim)
        other = other_than(sim, owner)
        await sim.stop(owner)
        await sim.run_for(1)
        assert owners(sim, other) == []
        assert await call(sim, other, Cart.read, kind=Lasting) == [1]

    run(steps)


@pytest.mark.parametrize("store", ["sql", "raft"])
@pytest.mark.parametrize("reminds", [None, Lasting])
def test_a_partition_of_a_dead_node_starts_only_if_it_may_have_something_due(store, reminds):
    async def steps(sim):
        kind = reminds or Lasting
        await call(sim, "n1", kind.add, 1, kind=kind)
        if reminds:
            await call(sim, "n1", kind.add_later, 2, 6, kind=kind)
        [owner] = owners(sim)
        other = other_than(sim, owner)
        sim.kill(owner)
        await sim.run_for(7)
        assert bool(owners(sim, other)) == bool(reminds)
        assert (await stored(sim, other, kind))[-1] == (2 if reminds else 1)
        await call(sim, other, kind.add, 3, kind=kind)

    run(steps, store)


@pytest.mark.long
def test_a_partition_of_a_lost_node_gets_an_owner_if_a_state_may_be_parked():
    async def steps(sim):
        await call(sim, "n1", Notes.add, 1, kind=Notes)
        [owner] = owners(sim)
        other = other_than(sim, owner)
        sim.isolate(owner)
        await sim.run_for(8)
        assert any(owners(sim, other))
        sim.heal()
        await sim.run_for(10)
        assert sim.node(owner).singletons.parked() == 0
        assert await call(sim, other, Notes.add, 2, kind=Notes) == [1, 2]

    run(steps, "raft")


@pytest.mark.long
def test_a_state_that_is_saved_into_a_released_partition_is_listed(monkeypatch):
    async def steps(sim):
        await call(sim, "n1", Notes.add, 1, kind=Notes)
        [owner] = owners(sim)
        other = other_than(sim, owner)
        with monkeypatch.context() as patch:  # the leader has a version without `hand_over`
            kind_of = Site.kind_of
            patch.setattr(
                Site,
                "kind_of",
                lambda site, name: kind_of(site, name) if site.node.name == sim.full(owner) else Cart,
            )
            sim.isolate(owner)
            await sim.run_for(8)
            assert owners(sim, other) == []
        stop = asyncio.create_task(sim.stop(owner))
        await sim.run_for(3)
        sim.heal()
        await stop
        await sim.run_for(RELEASED_S)
        assert (await sim.start(other, sim.node(other).entities(Notes).show("x"))).state == [1]

    run(steps)


@pytest.mark.parametrize("drain_s", [None, 10])
def test_a_cast_to_a_released_partition_leaves_before_its_node_stops(drain_s):
    async def steps(sim):
        await call(sim, "n1", Cart.add, 1)
        [owner] = owners(sim)
        sender = other_than(sim, owner)
        await sim.run_for(RELEASED_S)

        async def cast():
            sim.node(sender).entity(Cart, "x").cast(Cart.add, 2)

        await sim.start(sender, cast())
        await sim.stop(sender, drain_s=drain_s)
        await sim.run_for(1)
        assert await stored(sim, owner) == [1, 2]

    run(steps)


@pytest.mark.long
@pytest.mark.parametrize("store", ["sql", "raft"])
@pytest.mark.parametrize("kills", [False, True])
def test_a_released_partition_starts_for_its_reminder(store, kills):
    async def steps(sim):
        await call(sim, "n1", Cart.add, 1)
        await call(sim, "n1", Cart.add_later, 2, 25)
        await sim.run_for(HINTED_S)
        assert owners(sim) == []
        assert (await sim.start("n1", sim.node("n1").entities(Cart).show("x"))).reminders
        for name in sim.names if kills else ():
            sim.kill(name)
            sim.restart(name)
        await sim.run_for(13)
        assert owners(sim) == [] and await stored(sim) == [1]
        await sim.run_for(2.5)
        assert await stored(sim) == [1, 2]
        await sim.run_for(HINTED_S)
        assert owners(sim) == [] and not sim.node("n1").store.peek_range(b"st/").value

    run(steps, store)


def test_a_reminder_in_the_coordination_store_keeps_the_owner():
    async def steps(sim):
        await call(sim, "n1", Notes.add_later, 1, 8, kind=Notes)
        await sim.run_for(8 + RELEASED_S)
        assert owners(sim) == [] and await call(sim, "n1", Notes.add, 2, kind=Notes) == [1, 2]

    run(steps, "raft")


@pytest.mark.long
def test_a_partition_waits_for_a_parked_state():
    async def steps(sim):
        await call(sim, "n1", Notes.add, 1, kind=Notes)
        [owner] = owners(sim)
        other = other_than(sim, owner)
        sim.isolate(owner)
        await sim.run_for(5)
        await call(sim, other, Notes.add, 2, kind=Notes)
        await sim.run_for(RELEASED_S)
        assert owners(sim, other)
        sim.heal()
        await sim.run_for(30)
        assert owners(sim) == []
        assert sorted(await call(sim, other, Notes.add, 3, kind=Notes)) == [1, 2, 3]

    run(steps, "raft")


@pytest.mark.long
def test_a_class_whose_partitions_are_all_released_can_be_renamed():
    class Basket(Cart, name="basket"):
        pass

    async def steps(sim):
        partition_of = sim.node("n1").singletons.partition_of
        keys = ["x", next(key for key in range(1000) if partition_of(Cart, key).number in KEEP_HISTORY)]
        for key in keys:
            await call(sim, "n1", Cart.add, 1, key=key)
        await sim.run_for(RELEASED_S)
        assert owners(sim) == [] and len(sim.node("n1").store.peek_range(b"sh/").value) == 1
        for name in sim.names:
            await sim.stop(name)
        sim.configure("n1", exports=[])
        sim.restart("n1")
        (await sim.up("n1")).export(Basket, formerly=["cart"])
        for _ in range(2):
            assert [await call(sim, "n1", Cart.read, kind=Basket, key=key) for key in keys] == [[1], [1]]
            await sim.run_for(RELEASED_S + HINTED_S)

    run(steps)


def test_the_loss_of_the_last_write_before_a_release_is_noticed(caplog):
    async def steps(sim):
        await call(sim, "n1", Cart.add, 1)
        await sim.run_for(0.2)
        go_back = database.snapshot()
        await call(sim, "n1", Cart.add, 2)
        await sim.run_for(RELEASED_S)
        assert owners(sim) == []
        go_back()
        assert await call(sim, "n1", Cart.read) == [1]

    database = Database()
    run(steps, states=database)
    assert "has gone back in time" in caplog.text


@pytest.mark.long
def test_an_accepted_database_may_have_an_earlier_hint_than_the_release_has_recorded():
    async def steps(sim):
        await call(sim, "n1", Cart.add_later, 1, 8)
        go_back = database.snapshot()
        await call(sim, "n1", Cart.add_later, 2, 500)
        await sim.run_for(8 + HINTED_S)  # the first hint stays until its time
        assert owners(sim) == []
        go_back()
        await sim.start("n1", sim.node("n1").singletons.accept_state_store())
        await sim.run_for(RELEASED_S)
        assert await stored(sim) == [1]

    database = Database()
    run(steps, states=database)


@pytest.mark.long
def test_a_partition_that_runs_forgets_a_worker_that_has_left(monkeypatch):
    async def steps(sim):
        for name in sim.names:
            await call(sim, name, Cart.add, 1, kind=Lasting)
        [owner] = owners(sim)
        await sim.stop(left := other_than(sim, owner))
        await sim.run_for(11)
        [delivery] = deliveries(sim, owner)
        for routers in (delivery.known_routers(), delivery.senders()):
            assert {sim.short(one.node) for one in routers} - {owner} == {other_than(sim, owner, left)}

    monkeypatch.setattr(host, "FORGET_S", 5.0)
    run(steps)


@pytest.mark.long
def test_an_upgraded_cluster_releases_nothing_until_its_states_are_moved():
    async def steps(sim):
        await call(sim, "n1", Cart.add, 1)
        await sim.start("n1", sim.node("n1").store.txn([], [Delete(RELEASES)]))  # as up to 0.3.0
        for name in sim.names:
            await sim.stop(name)
            sim.restart(name)
            await sim.run_for(2)
        await sim.run_for(HINTED_S + RELEASED_S)
        assert any(owners(sim)) and (await sim.start("n1", sim.node("n1").entities(Cart).show("x"))).owner
        await sim.start(
            "n1", node_storage(sim.node("n1").singletons).mover.requests.begin("coordination")
        )  # where they are
        await sim.run_for(RELEASED_S)
        assert owners(sim) == []

    run(steps, store="raft")
