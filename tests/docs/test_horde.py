"""The calls in the tables of `horde.md` do what the page says."""

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate

pytestmark = pytest.mark.long


class Inbox(quorate.GenServer):
    def __init__(self):
        self.messages = []

    def handle_info(self, message):
        self.messages.append(message)

    def read(self):
        return self.messages


class Room(quorate.Singleton[int]):
    def __init__(self, seats):
        self.seats = seats

    def take_over(self, state):
        self.guests = state or 0
        self.node.groups.join("rooms", self.pid)

    def hand_over(self):
        return self.guests

    def enter(self):
        self.guests += 1
        return self.name, self.guests, self.seats

    async def end(self):
        await self.retire()


ROOM = quorate.Name(Room, "rooms/7")


def on_three_nodes(steps):
    async def main():
        async with Simulation(seed=1, nodes=3, exports=[quorate.factory(Room, 10)]) as sim:
            for name in sim.names:
                await sim.node(name).ready()
            await steps(sim, sim.node("n1"), sim.node("n2"))

    simulate(main)


def test_a_name_is_registered_changed_replaced_and_given_up():
    async def steps(sim, a, b):
        first = await a.start(Inbox)
        second = await b.start(Inbox)
        async with b.registry.watch("in") as changes:
            await a.registry.register("inbox", first, metadata=1)
            assert (await anext(changes)).now.pid == first.pid
        with pytest.raises(quorate.NameTaken):
            await b.registry.register("inbox", second)

        b.named("inbox").send("hello")
        assert await b.named("inbox").call(Inbox.read) == ["hello"]
        assert await b.registry.compare_and_set(await b.registry.lookup("inbox"), 2)
        assert [entry.metadata for entry in await b.registry.names("in")] == [2]

        await b.registry.register("inbox", second, replace=True)
        assert await a.registry.whereis("inbox") == second
        assert a.process_info(first.pid) is None
        assert not await a.registry.unregister("inbox")
        assert await b.registry.unregister("inbox")

    on_three_nodes(steps)


def test_a_minority_loses_its_strong_name_but_can_register_an_available_one():
    async def steps(sim, a, b):
        claim = await a.registry.register("inbox", await a.start(Inbox))
        await b.registry.wait_for("inbox")
        assert b.registry.peek("inbox").value.pid == claim.pid
        sim.isolate("n1")
        async with b.registry.lock("inbox") as later:
            assert not claim.valid()
            assert later.fence > claim.fence
        with pytest.raises(quorate.NoQuorum):
            await a.registry.whereis("inbox")

        claims = [
            await node.registry.register("cache", await node.start(Inbox), scope="available")
            for node in (a, b)
        ]
        assert [one.valid() for one in claims] == [True, True]
        sim.heal()
        await sim.run_for(10)
        assert sorted(one.valid() for one in claims) == [False, True]

    on_three_nodes(steps)


def test_a_singleton_is_created_listed_moved_and_ended():
    async def steps(sim, a, b):
        assert a.singletons.status_of(ROOM) is None
        room = await a.singletons.get(ROOM, pin=b.name)
        assert await room.call(Room.enter) == ("rooms/7", 1, 10)
        assert [(one.name, one.owner) for one in a.singletons.status()] == [("rooms/7", b.name)]
        assert a.singletons.count() == 1
        assert await a.registry.whereis("rooms/7") == room

        async with a.groups.watch("rooms") as changes:
            assert (await anext(changes)).now.pid.node == b.name
            await b.drain()
            move = [await anext(changes), await anext(changes)]
            assert sorted(change.now is None for change in move) == [False, True]
        assert await room.call(Room.enter) == ("rooms/7", 2, 10)

        await a.singletons.remove(ROOM)
        room = await a.singleton(ROOM)
        assert await room.call(Room.enter) == ("rooms/7", 1, 10)
        await room.call(Room.end)
        await sim.run_for(1)
        assert a.singletons.status_of(ROOM) is None

    on_three_nodes(steps)


def test_a_group_is_joined_called_and_left():
    async def steps(sim, a, b):
        assert len(a.members()) == 3
        inbox = await a.start(Inbox)
        a.groups.join("all", inbox)
        await b.groups.sync()
        b.groups.publish("all", "hello")
        await sim.run_for(1)
        assert (await b.groups.multi_call("all", Inbox.read)).values == {inbox.pid: ["hello"]}
        a.groups.leave("all", inbox)
        assert a.groups.members("all") == []

    on_three_nodes(steps)


def test_singletons_are_kept_apart_and_off_unsuitable_nodes():
    async def steps(sim, a, b):
        for key in "xyz":
            await a.singletons.ensure(quorate.Name(Room, f"apart/{key}"), apart="rooms")
        await a.singletons.ensure(ROOM, where=quorate.Where(roles=["gpu"]))
        await sim.run_for(10)
        owners = [one.owner for one in a.singletons.status(prefix="apart/")]
        assert sorted(owners) == [member.node for member in a.members()]
        assert a.singletons.status_of(ROOM).owner is None

    on_three_nodes(steps)
