"""`quorate states move` in the simulation. `test_move_databases.py` has the real stores and the command."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass
from itertools import count, islice

import pytest

from quorate import Durable, Name, StateUnavailable, Table
from quorate.consensus import Delete, Put
from quorate.durable.hosting.node_storage import node_storage
from quorate.durable.stores.checked import LOWEST
from quorate.durable.stores.journal import FLOOR
from quorate.jepsen_like import Simulation, simulate
from quorate.jepsen_like.simulation.state_tables import SimStates
from quorate.jepsen_like.simulation.tables import Tables
from quorate.registry.records.keys import (
    IN_USE,
    OWNERS,
    PARTS,
    STORED,
    annex_of,
    encode_name,
    entities_partition,
)

from .support import Database

OLD, NEW = "postgresql://old/app", "postgresql://app:s3cret@new/app"


@dataclass
class Count:
    total: int = 0


class Counter(Durable[Count], name="counter"):
    def add(self, amount: int = 1) -> int:
        self.state.total += amount
        return self.state.total

    async def add_after(self, seconds: float) -> None:
        await self.set_reminder(self.add, 100, after_s=seconds)


@dataclass
class RowsState:
    rows: Table[int, bytes]


class Rows(Durable[RowsState], name="rows"):
    def put(self, first, rows, size_bytes):
        for number in range(first, first + rows):
            self.state.rows[number] = b"x" * size_bytes

    def size_bytes(self):
        return sum(map(len, self.state.rows.values()))


class StateTables(Tables):
    """Has no log, and loses nothing."""

    def store(self, writes, *, adds=False):
        return [self._store(*write, adds=adds) for write in writes]

    def erase(self, owner, fence):
        if stored := self._store(owner, fence, LOWEST, {}, adds=True):
            self.states.pop(owner, None)
        return stored

    def _store(self, owner, fence, since, states, *, adds):
        if not (since <= self.fences[owner] <= fence if owner in self.fences else adds):
            return False
        self.fences[owner] = fence
        for key, changes in states.items():
            parts = {**self.state(owner, key), **changes}.items()
            self.states.setdefault(owner, {})[key] = {
                part: value for part, value in parts if value is not None
            }
        return True


class Server:
    """A database. `after(call)` is awaited between a statement and its reply."""

    def __init__(self, clock):
        self.tables = StateTables(clock)
        self.after = None

    def owners(self):
        return [owner for owner, states in self.tables.states.items() if any(states.values())]

    async def ask(self, call, work):
        await asyncio.sleep(0.002)
        result = work(self.tables)
        if self.after is not None:
            await self.after(call)
        return result

    def hold_first_copy(self):
        """Returns a barrier, at which the write that stores the first state waits twice."""
        barrier = asyncio.Barrier(2)

        async def after(_):
            if self.owners():
                self.after = None
                await barrier.wait()
                await barrier.wait()

        self.after = after
        return barrier


class Cluster:
    def __init__(self, sim):
        self.sim = sim
        self.old, self.new = Server(sim.clock), Server(sim.clock)
        self.servers = {"old/app": self.old, "alias/app": self.old, "new/app": self.new}

    def open(self, address, **_):
        where = address.removeprefix("postgresql://").rpartition("@")[2]
        states = SimStates(self.servers[where].ask)
        states.where = f"postgresql://{where}"
        return states

    @property
    def node(self):
        return self.sim.node("n1")

    async def begin(self, address):
        await self.sim.start("n1", node_storage(self.node.singletons).mover.requests.begin(address))

    async def until(self, holds=lambda status: status.phase == "settled"):
        for _ in range(500):
            if holds(status := await node_storage(self.node.singletons).mover.requests.status()):
                return status
            await self.sim.run_for(0.1)
        raise AssertionError(status)

    async def move(self, address):
        await self.begin(address)
        return await self.until()

    async def add(self, amount=1, keys=range(6)):
        refs = [self.node.entity(Counter, key).within(30) for key in keys]
        return set(await asyncio.gather(*(ref.call(Counter.add, amount) for ref in refs)))

    async def single(self, kind=Counter):
        return (await self.node.singleton(Name(kind, "one"))).within(30)

    async def pause(self):
        await self.node.singletons.lowlevel.change("pause", "one")
        await self.until(lambda _: self.node.store.peek(OWNERS + encode_name("one")).value is None)

    async def restart(self, *names, **settings):
        for name in names or self.sim.names:
            self.sim.crash(name)
            self.sim.configure(name, **settings)
            self.sim.restart(name)
        await asyncio.gather(*map(self.sim.up, self.sim.names))
        await self.sim.run_for(5)


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setenv("QUORATE_STATES_URLS", NEW)

    @asynccontextmanager
    async def make(states=OLD, **options):
        async with Simulation(**{"nodes": 3, **options}, exports=[Counter, Rows], start=False) as sim:
            made = Cluster(sim)
            monkeypatch.setattr("quorate.durable.state_store", made.open)
            for name in sim.names:
                sim.configure(name, states=states)
                sim.restart(name)
            await asyncio.gather(*map(sim.up, sim.names))
            await sim.run_for(2)
            yield made

    return make


def run(making):
    async def main(body):
        async with making as made:
            await body(made)

    return lambda body: simulate(lambda: main(body))


@pytest.mark.long
@pytest.mark.parametrize(("store", "inner"), [("raft", "voters"), ("sql", "tables")])
def test_no_call_fails_while_the_states_go_through_all_stores(cluster, store, inner):
    @run(cluster(None, store=store))
    async def _(c):
        single, totals = await c.single(), count(1)
        for address in (OLD, NEW, inner, "coordination", inner, OLD, "coordination", NEW):
            moving = asyncio.ensure_future(c.move(address))
            while not moving.done():
                assert await c.add() == {await single.call(Counter.add)} == {total := next(totals)}
                await c.sim.run_for(0.1)
            await moving
            assert [len(c.old.owners()), len(c.new.owners())] == [7 * (address == one) for one in (OLD, NEW)]
            assert bool(await c.node.store.range(PARTS)) == (address == "coordination")
        await c.restart()
        assert await c.add(0) == {total}


@pytest.mark.long
@pytest.mark.parametrize("during", [True, False], ids=["during", "after"])
def test_nodes_restart_with_the_old_setting_the_new_one_or_none(cluster, during, caplog):
    @run(cluster())
    async def _(c):
        await c.add()
        if during:
            held = c.new.hold_first_copy()
            await c.begin(NEW)
            await held.wait()
        else:
            await c.move(NEW)
        c.sim.configure("n2", states=NEW)
        c.sim.configure("n3", states=None)
        await c.restart()
        assert await c.add() == {2}
        await c.until()
        await c.sim.run_for(3)
        assert await c.add() == {3}
        assert [c.sim.node(name).health().why for name in c.sim.names] == [""] * 3
        assert not c.old.owners()
        assert not any(b"s3cret" in item.value for item in await c.node.store.range(b""))

    assert "still names postgresql://old/app" in caplog.text
    assert "s3cret" not in caplog.text


def test_an_owner_that_comes_and_goes_during_a_copy_keeps_its_write(cluster):
    @run(cluster(nodes=1))
    async def _(c):
        single, held = await c.single(), asyncio.Barrier(2)
        await single.call(Counter.add)
        await c.pause()

        async def after_last_look(_):
            if c.new.owners():
                c.old.after = None
                await held.wait()
                await held.wait()

        c.old.after = after_last_look
        await c.begin(NEW)
        await held.wait()
        await c.node.singletons.lowlevel.change("resume", "one")
        assert await single.call(Counter.add) == 2
        await c.pause()
        await held.wait()
        await c.until()
        await c.node.singletons.lowlevel.change("resume", "one")
        assert await single.call(Counter.add) == 3


def test_a_singleton_that_is_removed_during_its_copy_leaves_nothing(cluster):
    @run(cluster(nodes=1))
    async def _(c):
        await (await c.single()).call(Counter.add)
        await c.pause()
        held = c.new.hold_first_copy()
        await c.begin(NEW)
        await held.wait()
        await c.node.singletons.lowlevel.change("remove", "one")
        await held.wait()
        await c.until(lambda status: status.phase == "settled" and not status.total)
        assert c.old.owners() == c.new.owners() == []
        assert await (await c.single()).call(Counter.add) == 1


def test_states_move_without_their_class_and_without_a_record(cluster):
    @run(cluster(nodes=1))
    async def _(c):
        await c.add()
        await c.restart(exports=[])
        name = entities_partition("counter", encode_name(0))
        await c.node.store.txn([], [Delete(STORED + name), Delete(IN_USE + name)])
        await c.move(NEW)
        assert not c.old.owners()
        await c.restart(exports=[Counter])
        assert await c.add() == {2}


@pytest.mark.long
@pytest.mark.parametrize("idle_s", [7, 400])
def test_near_and_far_reminders_start_their_entities_after_a_move(cluster, idle_s):
    name = entities_partition("counter", encode_name(0))
    keys = list(
        islice((key for key in count() if entities_partition("counter", encode_name(key)) == name), 20)
    )

    @run(cluster(nodes=1))
    async def _(c):
        for key in keys:
            await c.node.entity(Counter, key).call(Counter.add_after, 800 if key else 450)
        await c.sim.run_for(idle_s)
        assert annex_of(name) in c.old.owners()
        await c.move(NEW)
        assert annex_of(name) in c.new.owners()
        await c.restart()
        await c.sim.run_for(830 - idle_s)
        assert not any(b"\0due" in parts for parts in c.new.tables.states[name].values())
        assert await c.add(0, keys) == {100}


def test_a_copy_that_differs_is_not_used_and_nothing_is_deleted(cluster):
    @run(cluster(nodes=1))
    async def _(c):
        async def lose(_):
            c.new.tables.states.pop(encode_name("one"), None)

        single, c.new.after = await c.single(), lose
        await single.call(Counter.add)
        await c.add()
        await c.begin(NEW)
        status = await c.until(lambda status: status.problems and status.done == 6)
        assert "'one': the copy in postgresql://new/app differs" in str(status.problems)
        assert (await single.call(Counter.add), len(c.old.owners())) == (2, 7)
        c.new.after = None
        await c.move(NEW)
        await c.restart()
        assert await (await c.single()).call(Counter.add) == 3


def test_a_move_that_cannot_end_is_turned_around(cluster):
    @run(cluster(nodes=1))
    async def _(c):
        await (await c.single(Rows)).call(Rows.put, 0, 1, 1_100_000)
        await c.add()
        await c.begin("coordination")
        status = await c.until(lambda status: status.problems and status.done == 6)
        assert "too large" in str(status.problems)
        assert await c.add(1, range(8)) == {1, 2}
        with pytest.raises(StateUnavailable, match="to go on or to go back"):
            await c.begin(NEW)
        assert (await c.move(OLD)).target == OLD
        assert not await c.node.store.range(PARTS)
        await c.restart()
        assert (await c.add(), await c.add(1, [6, 7])) == ({3}, {2})


@pytest.mark.long
def test_a_state_that_fits_into_no_transaction_moves_in_pieces(cluster):
    @run(cluster(nodes=1))
    async def _(c):
        await (await c.single(Rows)).call(Rows.put, 0, 3000, 600)
        for address in ("coordination", "voters", NEW):
            await c.move(address)
        await c.restart()
        assert await (await c.single(Rows)).call(Rows.size_bytes) == 3000 * 600


def test_another_address_of_the_source_changes_nothing(cluster):
    @run(cluster(nodes=1))
    async def _(c):
        await c.add()
        for address in (OLD, "postgresql://alias/app"):
            await c.begin(address)
            assert (await node_storage(c.node.singletons).mover.requests.status())[:3] == ("settled", "", OLD)


@pytest.mark.parametrize(
    ("trouble", "message"),
    [
        (
            "unreachable",
            r"sim@n1:9000 cannot use postgresql://new/app: ConnectionRefusedError.*Give that node access",
        ),
        ("two databases", "finds another database at postgresql://new/app"),
        ("copy", "has states already"),
        ("foreign", "belongs to another cluster"),
        ("custom", "not built in"),
    ],
)
def test_a_move_is_refused_with_its_cure(cluster, trouble, message):
    @run(cluster(Database() if trouble == "custom" else OLD, nodes=1))
    async def _(c):
        async def refuse(_):
            raise ConnectionRefusedError(f"no way to {NEW}")

        async def replace_server(_):
            c.servers["new/app"] = other = Server(c.sim.clock)
            other.after = refuse if trouble == "unreachable" else None

        await c.add()
        if trouble == "copy":
            c.new.tables.fences, c.new.tables.states = dict(c.old.tables.fences), dict(c.old.tables.states)
        elif trouble == "foreign":
            c.new.tables.fences[b"cluster"] = c.old.tables.fences[b"cluster"]._replace(ownership=1)
        elif trouble != "custom":
            c.new.after = replace_server
        with pytest.raises(StateUnavailable, match=message) as refusal:
            await c.begin(NEW)
        assert "s3cret" not in str(refusal.value)
        assert (await node_storage(c.node.singletons).mover.requests.status()).phase == "settled"
        assert await c.add() == {2}


def test_the_cluster_serves_while_the_target_is_gone_and_can_give_it_up(cluster):
    @run(cluster(nodes=1))
    async def _(c):
        async def refuse(_):
            raise ConnectionRefusedError

        await c.add()
        await c.begin(NEW)
        c.new.after = refuse
        await c.until(lambda status: status.problems)
        assert await c.add() == {2}
        await c.begin(OLD)
        await c.until(lambda status: status.phase == "deleting" and status.problems)
        with pytest.raises(StateUnavailable, match="accept-states"):
            await c.begin("coordination")
        await c.node.singletons.accept_state_store()
        await c.restart()
        await c.move("coordination")
        assert await c.add() == {3}


def test_a_cluster_that_has_left_the_voters_is_ready_without_their_replicas(cluster):
    @run(cluster("voters", nodes=1))
    async def _(c):
        await c.add()
        await c.move(NEW)
        await c.node.store.txn([], [Put(FLOOR, b"%d" % 2**62)])  # as after a restore without them
        await c.sim.run_for(1)
        assert c.node.health().ready
