"""Singletons are created with a state, and found by their names."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest

from quorate import (
    ConfigError,
    Durable,
    EncodeError,
    Entry,
    Name,
    NameTaken,
    Node,
    NoProcess,
    Singleton,
    SingletonConflict,
    SingletonEntry,
    TooLarge,
    connect,
)
from quorate.consensus import Delete
from quorate.jepsen_like import Simulation
from quorate.registry.records.keys import WANTS
from quorate.registry.singletons.shards.by_key import StatesByKey
from tests.consensus.engines.etcd.members import Members
from tests.registry.groups.support import Box, simulated


@dataclass
class Lot:
    title: str = ""


class Room(Singleton[Lot]):
    state_version = 2

    def take_over(self, state: Lot | None) -> None:
        self.lot = state or Lot("")

    def hand_over(self) -> Lot:
        return self.lot

    def upgrade(self, old: object) -> Lot:
        return Lot("upgraded")

    def add(self, text: str = "") -> str:
        self.lot.title += text
        return self.lot.title

    async def letters(self) -> AsyncIterator[str]:
        for letter in self.lot.title:
            yield letter

    def handle_info(self, message: object) -> None:
        self.add(str(message))


class SharedRoom(Room):
    partitioned = True


class Saved(Durable[Lot]):
    pass


class Stateless(Singleton[None]):
    pass


COOKIE = "a cookie for tests"
ROOMS = [Room, SharedRoom]
both_kinds = pytest.mark.parametrize("kind", ROOMS)


async def create_find_and_remove(nodes: list[Node], kind: type[Room]) -> None:
    name = Name(kind, "room")
    for _ in range(2):
        assert [await node.registry.whereis(name) for node in nodes] == [None] * len(nodes)
        created = await asyncio.gather(*(node.singletons.create(name, Lot(node.name)) for node in nodes))
        (winner,) = (node.name for node, won in zip(nodes, created, strict=True) if won)
        for node in nodes:
            room = await node.registry.whereis(name)
            assert room is not None and await room.within(60).call(Room.add) == winner
            assert room == node.registry.peek(name).value == node.singletons.ref_of("room")
        await nodes[0].singletons.remove(name)


async def list_and_watch(node: Node, kind: type[Room]) -> None:
    space = node.namespace(kind.__name__)
    registry, name = space.registry, space.full_name(Name(kind, "b"))
    for key in "ac":
        await registry.register(key, await node.start(Box))
    await node.singletons.create(name)
    a, b, c = await registry.names(singletons=True)
    assert isinstance(b, SingletonEntry) and (b.name, b.kind) == ("b", node.exports.known_as(kind))
    assert await registry.names() == (await registry.page()).entries == [a, c]
    assert await registry.lookup("b", singletons=True) == b
    first = await registry.page(limit=2, singletons=True)
    rest = await registry.page(after=first.after, singletons=True)
    assert (first.entries, rest.entries, rest.after) == ([a, b], [c], None)
    assert (await node.registry.page(singletons=True)).entries == await node.registry.names(singletons=True)
    async with registry.watch("b", singletons=True) as changes, registry.watch("b") as plain:
        await node.singletons.pause(name)
        assert await registry.whereis("b") is not None
        await node.singletons.remove(name)
        await registry.register("b", await node.start(Box))
        entry = (await anext(plain)).now
        seen = [await anext(changes) for _ in range(3)]
    assert isinstance(entry, Entry)
    assert [(one.before, one.now) for one in seen] == [(None, b), (b, None), (None, entry)]


@both_kinds
@pytest.mark.parametrize("store", ["raft", "sql"])
def test_one_creator_wins_and_every_look_up_agrees(store: str, kind: type[Room]) -> None:
    @simulated(exports=ROOMS, store=store)
    async def run(sim: Simulation) -> None:
        await create_find_and_remove([sim.node(name) for name in sim.names], kind)
        await list_and_watch(sim.node("n1"), kind)

    run()


@both_kinds
@simulated(exports=ROOMS)
async def test_messages_wait_for_a_singleton_and_follow_it(sim: Simulation, kind: type[Room]) -> None:
    node, name = sim.node("n1"), Name(kind, ("room", 1))
    ref = node.named(name)
    with pytest.raises(NoProcess):
        await ref.within(0.1).call(Room.add)
    ref.cast(Room.add, "b")
    ref.send("c")
    calling, waiting = sim.start("n1", ref.call(Room.add)), sim.start("n1", node.registry.wait_for(name))
    await sim.run_for(0.1)
    await sim.node("n2").singletons.create(name, Lot("a"))
    assert await calling == "abc"
    for short in sim.names:
        await node.singletons.move(name, sim.full(short))
        ref.cast(Room.add, "d")
        assert await node.registry.whereis(name) == await waiting
        await sim.run_for(0.2)
    assert [letter async for letter in ref.stream(Room.letters)] == list("abcddd")


@simulated(nodes=1, exports=ROOMS)
async def test_whereis_or_start_places_an_exported_singleton(
    sim: Simulation, caplog: pytest.LogCaptureFixture
) -> None:
    node = sim.node("n1")
    room = await node.namespace("n").registry.whereis_or_start(Name(SharedRoom, "room"))
    assert await room.call(Room.add) == "" and node.singletons.status_of("n::room") is not None
    assert await node.registry.lookup("n::room") is None and "lookup() returns None" in caplog.text
    await node.registry.whereis_or_start(Name(Stateless, "plain"))
    assert await node.registry.lookup("plain") is not None and "no node exports that class" in caplog.text


@simulated(nodes=1, exports=[*ROOMS, Stateless])
async def test_a_refused_creation_leaves_nothing(sim: Simulation) -> None:
    node = sim.node("n1")
    for kind, state, error, text in [
        (Saved, Lot(""), ConfigError, "Saved.open"),
        (Stateless, 1, ConfigError, "take_over"),
        (Room, object(), EncodeError, "cannot be stored"),
        (SharedRoom, Lot("x" * 2**20), TooLarge, "over the limit"),
    ]:
        with pytest.raises(error, match=text):
            await node.singletons.create(Name(kind, "room"), state)
    assert await node.singletons.create(Name(Room, "room"))
    with pytest.raises(SingletonConflict):
        await node.singletons.create(Name(Stateless, "room"))
    await node.registry.register("box", await node.start(Box))
    with pytest.raises(NameTaken):
        await node.singletons.create(Name(Room, "box"), Lot(""))


@simulated(nodes=1, exports=ROOMS)
async def test_a_repeated_removal_spares_the_next_first_state(sim: Simulation) -> None:
    node, name, delete = sim.node("n1"), Name(SharedRoom, "room"), StatesByKey.delete

    async def overtaken(states: StatesByKey, key: bytes, fence: int) -> None:
        await node.store.txn([], [Delete(WANTS + key)])  # an earlier attempt, which was in doubt
        await node.singletons.create(name, Lot("new"))
        await delete(states, key, fence)

    await node.singletons.create(name, Lot("old"))
    with patch.object(StatesByKey, "delete", overtaken):
        await node.singletons.remove(name)
    assert await node.named(name).call(Room.add) == "new"


@pytest.mark.long
@pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed")
def test_look_ups_agree_on_etcd(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            Members(tmp_path, 1) as etcd,
            Node("a@127.0.0.1", cookie=COOKIE, store=etcd.address, exports=ROOMS) as a,
            Node("b@127.0.0.1", cookie=COOKIE, store=etcd.address) as b,
        ):
            await asyncio.gather(a.ready(), b.ready())
            for kind in ROOMS:
                await create_find_and_remove([b, a], kind)
                await list_and_watch(b, kind)

    asyncio.run(main())


@pytest.mark.long
def test_a_synchronous_client_creates_and_finds(tmp_path: Path) -> None:
    store, name = f"sqlite:///{tmp_path}/store.db", Name(Room, "room")

    def use() -> None:
        with connect(store=store) as cluster:
            assert cluster.whereis(name) is None
            assert [cluster.create(name, Lot(title)) for title in "ab"] == [True, False]
            room = cluster.whereis(name)
            assert room is not None and room.within(60).call(Room.add) == "a"
            assert cluster.named(name).call(Room.add) == "a"

    async def main() -> None:
        async with Node("a@127.0.0.1", store=store, exports=ROOMS) as node:
            await node.ready()
            await asyncio.to_thread(use)

    asyncio.run(main())


@both_kinds
@simulated(nodes=2)
async def test_a_name_with_an_unrelated_class_is_refused(sim: Simulation, kind: type[Room]) -> None:
    host, caller = sim.node("n1"), sim.node("n2")
    host.export(kind)
    host.export(Stateless)
    wrong = Name(Stateless, "room")
    await sim.run_for(1)
    caller.named(wrong).send("early")
    early = asyncio.gather(caller.named(wrong).call(Room.add, "early"), return_exceptions=True)
    await host.singletons.create(Name(kind, "room"), Lot("vase"))
    await sim.run_for(2)
    for node in host, caller:
        singletons, registry = node.singletons, node.registry
        for use in registry.whereis, registry.whereis_or_start, registry.wait_for:
            with pytest.raises(SingletonConflict, match=r"Room, not a .*Stateless"):
                await use(wrong)
        with pytest.raises(SingletonConflict):
            registry.peek(wrong)
        with pytest.raises(SingletonConflict):
            await registry.named(wrong).within(1).call(Room.add, "!")
        with pytest.raises(SingletonConflict):
            registry.named(wrong).cast(Room.add, "!")
        for related in Singleton, Room, SharedRoom:
            assert await registry.named(Name(related, "room")).call(Room.add) == "vase"
            await singletons.resume(Name(related, "room"))
    assert isinstance((await early)[0], SingletonConflict)
    await caller.singletons.remove("room")
    await host.registry.register("room", box := await host.start(Box))
    assert await host.registry.whereis(wrong) == box


@both_kinds
@simulated(nodes=1, exports=[Room, SharedRoom, Stateless])
async def test_a_change_under_an_unrelated_class_works_and_warns(sim, kind, caplog) -> None:
    node = sim.node("n1")
    singletons, other = node.singletons, Name(Stateless, "room")
    await singletons.create(Name(kind, "room"), Lot("vase"))
    move = partial(singletons.move, node=node.name)
    for change in singletons.pause, singletons.resume, move, singletons.remove:
        caplog.clear()
        await change(other)
        assert "Stateless, and is changed or removed anyway" in caplog.text
    assert await singletons.create(other)


@simulated(nodes=2)
async def test_the_class_that_replaces_another_can_remove_its_singleton(sim: Simulation) -> None:
    old, new = sim.node("n1"), sim.node("n2")
    old.export(Room)
    new.export(Stateless)
    for former in Room, Saved:  # during the deploy, and after it
        assert await old.singletons.create(Name(former, "room"))
        await sim.run_for(1)
        await new.singletons.remove(Name(Stateless, "room"))


class Hanging(Room):
    async def hang(self) -> None:
        await asyncio.Event().wait()


class SharedHanging(Hanging):
    partitioned = True


@pytest.mark.parametrize("kind", [Hanging, SharedHanging])
@simulated(nodes=1, exports=[Hanging, SharedHanging])
async def test_a_pause_logs_that_it_cancels_a_message(
    sim: Simulation, kind: type[Hanging], caplog: pytest.LogCaptureFixture
) -> None:
    node = sim.node("n1")
    await node.singletons.create(Name(kind, "room"), Lot("vase"))
    room = await node.singleton(Name(kind, "room"))
    await room.call(Room.add, ", sold")
    room.cast(Hanging.hang)
    await sim.run_for(1)
    await node.singletons.pause("room")
    await sim.run_for(35)
    await node.singletons.resume("room")
    assert await room.call(Room.add) == "vase, sold"
    assert "still has calls in progress" in caplog.text
