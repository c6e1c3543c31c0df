"""All entities of a class can be listed, counted, shown, called and deleted, from a node that does not export the class."""

import asyncio
import enum
from contextlib import asynccontextmanager
from dataclasses import dataclass
from uuid import UUID

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.keys import encode_name
from tests.quorate.durable.stores.support import Database

from . import stage as stages
from .probes import DurableProbe, Probe, Reconciles
from .stage import CLIENT, FIRST, SECOND, staged, subject_of

KEYS = ["user-1", "user-2", "7", 7, ("a", 1), UUID(int=5), ""]


@dataclass
class ChatState:
    lines: quorate.Table[int, str]
    last: str | None = None


class Chat(quorate.Durable[ChatState], name="chat"):
    idle_after_s = 20.0
    state_version = 3
    starts = in_progress = most = 0

    def take_over(self, state):
        Chat.starts += 1

    def say(self, text):
        self.state.lines[len(self.state.lines)] = text
        self.state.last = text

    async def save(self, text):
        await self.checkpoint(text)

    async def remind(self):
        await self.set_reminder(self.say, "late", after_s=1000, name="later")

    @quorate.raises(KeyError)
    async def length(self, wait_s=0.0):
        Chat.in_progress += 1
        Chat.most = max(Chat.most, Chat.in_progress)
        await asyncio.sleep(wait_s)
        Chat.in_progress -= 1
        if self.name == 13:
            raise KeyError("unlucky")
        return len(self.state.lines)


@pytest.fixture
def brief_chats(monkeypatch):
    monkeypatch.setattr(Chat, "idle_after_s", 2.0)


briefly_idle = pytest.mark.usefixtures("brief_chats")
IDLE_AGAIN_S = 5.0  # after which such a chat has stopped


class Listing(Database):
    async def entity_keys(self, owner):
        await self._reach()
        return [key for (of, key), parts in self.parts.items() if of == owner and parts]


async def deploy(sim, *kinds, states=None):
    """n1 is a client, with neither the classes nor the database."""
    for short in sim.names:
        if sim.running(short):
            await sim.stop(short)
        worker = short != "n1"
        sim.configure(short, exports=kinds * worker, states=states if worker or states == "voters" else None)
        sim.restart(short)
    for short in sim.names:
        await sim.up(short)
        await sim.start(short, sim.node(short).ready())
    await sim.run_for(2)


@asynccontextmanager
async def cluster(*kinds, states=None):
    Chat.starts = Chat.most = 0
    store = "raft" if states == "voters" else stages.STORE
    async with Simulation(seed=1, nodes=3, members=2, store=store, start=False) as sim:
        await deploy(sim, *kinds, states=states)
        yield sim


def on_client(story, *kinds, states=None):
    async def main():
        async with cluster(*kinds, states=states) as sim:
            await sim.start("n1", story(sim, sim.node("n1")))

    simulate(main)


async def listed(entities, prefix=""):
    return sorted([key async for key in entities.keys(prefix)], key=repr)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("states", [None, "voters", Listing, Database])
@briefly_idle
def test_entities_that_run_or_have_saved_anything_are_listed_once(states):
    async def story(sim, node):
        chats = node.entities(Chat)
        assert (await listed(chats), await chats.count(), await chats.show("user-1")) == ([], 0, None)
        for key in KEYS:
            await node.entity(Chat, key).call(Chat.say, "hello")
        await node.entity(Chat, "checkpoint").call(Chat.save, "x")
        await node.entity(Chat, "reminder").call(Chat.remind)
        await node.entity(Chat, "user-1").call(Chat.remind)
        await node.entity(Chat, "only runs").call(Chat.length)
        stored, partitions = [*KEYS, "checkpoint", "reminder"], len(await node.store.range(b"sw/p"))
        assert await listed(chats) == sorted([*stored, "only runs"], key=repr)
        running = await chats.show("user-1")
        assert running.running
        assert running.fence >= node.singletons.status_of(node.singletons.partition_of(Chat, "user-1")).fence

        await asyncio.sleep(IDLE_AGAIN_S)
        starts = Chat.starts
        assert await listed(chats) == sorted(stored, key=repr)
        assert (await chats.count(), await chats.count("user-")) == (len(stored), 2)
        assert await listed(chats, "user-") == ["user-1", "user-2"]
        idle = await chats.show("user-1")
        owner = node.singletons.status_of(node.singletons.partition_of(Chat, "user-1")).owner
        assert (idle.running, idle.fence, idle.owner, idle.version) == (False, None, owner, 3)
        assert (idle.state, list(idle.reminders)) == ({"last": "hello", "lines": {0: "hello"}}, ["later"])
        assert (await chats.show("checkpoint")).state == "x"
        for key in stored:
            assert (await chats.delete(key), await chats.delete(key)) == (True, False)
        assert await listed(chats) == []
        assert (Chat.starts, len(await node.store.range(b"sw/p"))) == (starts, partitions)

    on_client(story, Chat, states=states() if callable(states) else states)


@pytest.mark.long
@pytest.mark.slow
@briefly_idle
def test_a_partition_with_many_keys_is_listed_in_pages(monkeypatch):
    monkeypatch.setattr("quorate.durable.entities.catalog.PAGE_KEYS", 2)
    monkeypatch.setattr("quorate.durable.entities.catalog.AT_ONCE", 2)
    monkeypatch.setattr("quorate.durable.stores.coordination.KEYS_AT_ONCE", 3)

    async def story(sim, node):
        keys = [key for key in range(15_000) if node.singletons.partition_of(Chat, key).number == 5]
        for index, key in enumerate(keys):
            await node.entity(Chat, key).call(Chat.say if index % 2 else Chat.save, "hello")
        await asyncio.sleep(IDLE_AGAIN_S)
        assert len(keys) > 8
        assert await listed(node.entities(Chat)) == sorted(keys, key=repr)
        assert await node.entities(Chat).count() == len(keys)
        texts, after = [], b""
        while after or not texts:
            page = await node.lowlevel.admin.run("entity_keys", ["chat", "", after, 3])
            texts, after = texts + page["keys"], page["after"]
        assert sorted(texts) == sorted(map(str, keys))

    on_client(story, Chat)


@pytest.mark.long
@pytest.mark.slow
def test_a_store_that_cannot_list_is_listed_exactly_after_deletions_and_a_write_in_doubt():
    database = Database()

    async def story(sim, node):
        chats = node.entities(Chat)
        *keys, late = [key for key in range(15_000) if node.singletons.partition_of(Chat, key).number == 5]
        for key in [*keys, late]:
            await node.entity(Chat, key).call(Chat.say, "hello")
        assert await chats.delete(keys.pop(0))
        assert await chats.delete(late)
        await node.entity(Chat, late).call(Chat.length)
        owner, database.down = sim.short((await chats.show(late)).owner), True
        node.entity(Chat, late).cast(Chat.say, "never saved")
        await asyncio.sleep(3)
        sim.crash(owner)
        database.down = False
        assert await listed(chats) == sorted(keys, key=repr)
        database.arrive()
        assert await listed(chats) == sorted([*keys, late], key=repr)
        assert await chats.delete(keys.pop())
        assert await listed(chats) == sorted([*keys, late], key=repr)

    on_client(story, Chat, states=database)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("cause", ["written without a record", "too many keys"])
def test_if_the_keys_of_such_a_store_are_not_known_the_error_names_the_method_to_add(cause, monkeypatch):
    before, after = Listing(), Database()
    after.fences, after.parts = before.fences, before.parts
    if cause == "too many keys":
        monkeypatch.setattr("quorate.durable.stores.key_index.LIMIT_BYTES", 100)

    async def main():
        async with cluster(Chat, states=after) as sim:
            key = "x" * 100 if cause == "too many keys" else "x"
            for states in [after] if cause == "too many keys" else [before, after]:
                await sim.start("n1", sim.node("n1").entity(Chat, key).call(Chat.say, "hello"))
                await deploy(sim, Chat, states=states)
                await sim.start("n1", sim.node("n1").entity(Chat, key).call(Chat.say, "hello"))
            chats = sim.node("n1").entities(Chat)
            with pytest.raises(quorate.IncompleteListing, match="async def entity_keys"):
                await sim.start("n1", chats.count())
            assert await sim.start("n1", chats.delete(key))

    simulate(main)


def test_each_gives_all_results_and_errors_with_bounded_concurrency():
    async def story(sim, node):
        await asyncio.gather(*(node.entity(Chat, key).call(Chat.say, "hello") for key in range(20)))
        found = {one.key: one async for one in node.entities(Chat, concurrency=3).each(Chat.length, wait_s=1)}
        with pytest.raises(KeyError, match="unlucky"):
            _ = found.pop(13).value
        assert {key: one.value for key, one in found.items()} == {key: 1 for key in range(20) if key != 13}
        assert Chat.most == 3
        with pytest.raises(quorate.ConfigError, match="concurrency"):
            node.entities(Chat, concurrency=0)

    on_client(story, Chat)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("states", [None, Listing])
@briefly_idle
def test_each_starts_the_entities_that_exist_and_skips_those_that_were_deleted_meanwhile(states):
    async def story(sim, node):
        chats = node.entities(Chat, concurrency=1)
        keys = [key for key in range(9000) if node.singletons.partition_of(Chat, key).number == 5][:6]
        first, saved, reminded, stored, idle, busy = sorted(keys, key=encode_name)
        for key in (first, stored, idle, busy):
            await node.entity(Chat, key).call(Chat.say, "hello")
        await node.entity(Chat, saved).call(Chat.save, "x")
        await node.entity(Chat, reminded).call(Chat.remind)
        await asyncio.sleep(IDLE_AGAIN_S)
        results = chats.each(Chat.length)
        found = [await anext(results)]
        assert await chats.delete(idle)
        node.entity(Chat, busy).cast(Chat.length, 5.0)
        deleting = asyncio.ensure_future(chats.delete(busy))  # the call of `each` waits behind it
        found += [one async for one in results]
        assert await deleting
        assert {one.key: one.value for one in found} == {first: 1, saved: 0, reminded: 0, stored: 1}
        assert await listed(chats) == sorted([first, saved, reminded, stored], key=repr)

    on_client(story, Chat, states=states and states())


@dataclass
class Lines:
    lines: quorate.Table[int, str]


class Log(quorate.Durable[Lines], name="log"):
    """Without rows, it has no state."""

    idle_after_s = 1.0
    state_version = 3

    def say(self, text):
        self.state.lines[0] = text

    def forget(self):
        self.state.lines.clear()


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("states", [None, "voters", Listing, Database])
def test_an_emptied_state_leaves_no_version_behind_and_gets_it_back_with_the_next_change(states):
    async def story(sim, node):
        logs = node.entities(Log)
        for key in ("emptied", "refilled"):
            await node.entity(Log, key).call(Log.say, "hello")
            await node.entity(Log, key).call(Log.forget)
        await node.entity(Log, "refilled").call(Log.say, "again")
        await asyncio.sleep(IDLE_AGAIN_S)
        assert (await listed(logs), await logs.show("emptied")) == (["refilled"], None)
        assert (await logs.show("refilled")).version == 3

    on_client(story, Log, states=states() if callable(states) else states)


class Talk(Chat, name="talk"):
    pass


@pytest.mark.parametrize("look", ["keys", "show", "command"])
def test_a_renamed_class_is_listed_before_its_names_are_recorded(look):
    async def main():
        async with Simulation(seed=1, nodes=1, exports=[Chat], store=stages.STORE) as sim:
            await sim.start("n1", sim.node("n1").entity(Chat, "x").call(Chat.say, "hello"))
            renamed = quorate.Exports()
            renamed.export(Talk, formerly=["chat"])
            await sim.stop("n1")
            sim.configure("n1", exports=[renamed])
            sim.restart("n1")
            node = await sim.up("n1")

            async def finds():
                await node.ready()
                if look == "command":
                    return (await node.lowlevel.admin.run("entity_keys", ["talk", "", b"", 10]))["keys"] == [
                        "x"
                    ]
                talks = node.entities(Talk)
                return await listed(talks) == ["x"] if look == "keys" else await talks.show("x")

            assert await sim.start("n1", finds())

    simulate(main)


@pytest.mark.long
@pytest.mark.slow
def test_a_node_without_the_database_does_not_answer_for_those_that_have_it():
    database = Listing()

    async def main():
        async with cluster(Chat, states=database) as sim:
            await sim.start("n1", sim.node("n1").entity(Chat, "x").call(Chat.say, "hello"))
        async with Simulation(seed=1, nodes=2, start=False) as sim:  # a new cluster on the same database
            sim.configure("n2", exports=[Chat], states=database)
            for short in sim.names:
                sim.restart(short)
            for short in sim.names:
                await sim.start(short, (await sim.up(short)).ready())
            await sim.run_for(2)
            chats = sim.node("n1").entities(Chat, timeout_s=1)
            assert await sim.start("n1", listed(chats)) == ["x"]
            database.down = True
            for incomplete in (chats.count, lambda: chats.show("x")):
                with pytest.raises(quorate.IncompleteListing):
                    await sim.start("n1", incomplete())

    simulate(main)


@pytest.mark.long
@pytest.mark.slow
def test_a_listing_outlasts_a_failover_and_names_the_partitions_that_do_not_answer():
    database = Listing()

    async def story(sim, node):
        chats, keys = node.entities(Chat), list(range(10))
        await asyncio.gather(*(node.entity(Chat, key).call(Chat.say, "hello") for key in keys))
        sim.crash("n2")
        assert await listed(chats) == keys
        database.down = True
        with pytest.raises(quorate.IncompleteListing, match="the database is down") as raised:
            await chats.count()
        assert {*raised.value.missing} == {node.singletons.partition_of(Chat, key).number for key in keys}
        for incomplete in (listed(chats), chats.show(1), anext(chats.each(Chat.length))):
            with pytest.raises(quorate.IncompleteListing):
                await incomplete
        database.down, database.fences, database.parts = False, {}, {}
        with pytest.raises(quorate.IncompleteListing, match="has lost the states"):
            await chats.count()

    on_client(story, Chat, states=database)


@pytest.mark.usefixtures("no_relays")
def test_the_stored_keys_of_an_owner_that_cannot_be_reached_come_before_the_error():
    async def story(sim, node):
        keys, found = list(range(10)), []
        await asyncio.gather(*(node.entity(Chat, key).call(Chat.say, "hello") for key in keys))
        cut_off = {one.name.number for one in node.singletons.partitions() if one.owner == sim.full("n3")}
        sim.cut("n2", "n3")

        async def list_all():
            async for key in sim.node("n2").entities(Chat):
                found.append(key)  # noqa: PERF401 -- the error comes last

        with pytest.raises(quorate.IncompleteListing, match=r"n3\S* has not answered") as raised:
            await sim.start("n2", list_all())
        assert (sorted(found), raised.value.found, {*raised.value.missing}) == (keys, len(keys), cut_off)

    on_client(story, Chat)


def test_the_count_for_the_page_never_waits_and_follows_changes():
    async def story(sim, node):
        assert await node.lowlevel.admin.run("entity_classes", False) is None
        for key in range(2):
            await node.entity(Chat, key).call(Chat.say, "hello")
            await asyncio.sleep(10)
            await node.lowlevel.admin.run("entity_classes", False)
            await asyncio.sleep(1)
            [counted] = await node.lowlevel.admin.run("entity_classes", False)
            assert (counted["class"], counted["count"], counted["missing"]) == ("chat", key + 1, [])

    on_client(story, Chat)


def test_stored_entities_are_listed_while_no_node_exports_their_class():
    async def main():
        async with cluster(Chat) as sim:
            await sim.start("n1", sim.node("n1").entity(Chat, 1).call(Chat.say, "hello"))
            await deploy(sim)
            chats = sim.node("n1").entities(Chat)
            assert await sim.start("n1", listed(chats)) == [1]
            assert (await sim.start("n1", chats.show(1))).state["last"] == "hello"
            with pytest.raises(quorate.NotASingleton, match="no running node exports chat"):
                await sim.start("n1", chats.delete(1))

    simulate(main)


@pytest.mark.parametrize("runs", [True, False])
@briefly_idle
def test_a_deletion_takes_its_turn_among_the_messages(runs):
    async def story(sim, node):
        chats, chat = node.entities(Chat), node.entity(Chat, "x")
        await chat.call(Chat.remind)
        await chat.call(Chat.say, "old")
        before = await chats.show("x")
        if runs:
            chat.cast(Chat.length, 1.0)
            chat.cast(Chat.say, "before")
        else:
            await asyncio.sleep(IDLE_AGAIN_S)
        assert await asyncio.gather(chats.delete("x"), chat.call(Chat.say, "after")) == [True, None]
        after = await chats.show("x")
        assert (after.state["lines"], after.reminders) == ({0: "after"}, {})
        assert after.fence > before.fence

    on_client(story, Chat)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("trouble", ["move", "crash"])
@briefly_idle
def test_a_deletion_in_progress_delays_a_move_and_is_unknown_after_a_crash(trouble):
    database = Listing()

    async def story(sim, node):
        chats = node.entities(Chat, timeout_s=30)
        await node.entity(Chat, "x").call(Chat.say, "old")
        await asyncio.sleep(IDLE_AGAIN_S)
        database.down = True
        deleting = asyncio.ensure_future(chats.delete("x"))
        await asyncio.sleep(0.5)
        owner = sim.short(node.singletons.status_of(node.singletons.partition_of(Chat, "x")).owner)
        if trouble == "move":
            sim.node(owner).singletons.draining = True
        else:
            sim.crash(owner)
        await asyncio.sleep(2)
        database.down = False
        if trouble == "crash":
            with pytest.raises(quorate.CallError) as raised:
                await deleting
            assert raised.value.outcome == "unknown"
            deleting = chats.delete("x")
        assert await deleting
        assert await node.entity(Chat, "x").call(Chat.length) == 0
        assert sim.short((await chats.show("x")).owner) != owner

    on_client(story, Chat, states=database)


def release(*plans):
    plan = enum.Enum("Plan", plans, module="shop", qualname="Plan")

    @dataclass(frozen=True)
    class Order:
        plan: object

    class Customer(quorate.Singleton, name="customer"):
        state_types = (plan, Order)

        def take_over(self, state):
            self.order = state

        async def choose(self, name):
            await self.checkpoint({"order": Order(plan[name])})

        def is_new(self):
            return self.order is None

    return Customer


@pytest.mark.long
@pytest.mark.slow
def test_a_state_that_cannot_be_decoded_is_shown_and_deleted():
    old, new = release("PAID", "TRIAL"), release("PAID")

    async def story(node):
        customers, bob = node.entities(new), node.entity(new, "bob")
        shown = await customers.show("bob")
        assert "lacks 'TRIAL'" in shown.error
        assert shown.state["order"]["plan"] == "shop.Plan.TRIAL"
        steps = bob.call(new.is_new), customers.delete("bob"), bob.call(new.is_new)
        refused, *rest = await asyncio.gather(*steps, return_exceptions=True)
        assert (type(refused), rest) == (quorate.DoesNotStart, [True, True])

    async def main():
        async with cluster(old) as sim:
            await sim.start("n1", sim.node("n1").entity(old, "bob").call(old.choose, "TRIAL"))
            await deploy(sim, new)
            await sim.start("n2", story(sim.node("n2")))

    simulate(main)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("runs", [True, False])
def test_a_parked_state_does_not_bring_a_deleted_entity_back(runs):
    async def main():
        async with staged([subject_of("entity", one) for one in (Probe, Reconciles, DurableProbe)]) as stage:
            sim, node = stage.sim, stage.sim.node(CLIENT)
            await stage.tell("save", "saved")
            await stage.tell("note", "parked")
            sim.isolate(FIRST)
            await stage.until_on(SECOND)
            if runs:
                await stage.tell("read")
            for one in stage.subjects:
                assert await sim.start(CLIENT, node.entities(one.cls, timeout_s=60).delete(one.key))
            sim.heal()
            await sim.run_for(30)
            for one in stage.subjects:
                assert await sim.start(CLIENT, node.entities(one.cls).count()) == 0
            assert await stage.ask("read") == stage.all_are([])
            assert not any(stage.world.offered.values())

    simulate(main)
