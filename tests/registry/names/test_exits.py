"""Whoever has learned that a process has ended finds it under no name, on any node."""

import asyncio

import pytest

from quorate import CalleeExited, Exit, GenServer, Name, NoProcess, RemoteError
from tests.registry.groups.support import Box, simulated
from tests.registry.names.test_operations import both_scopes


class Session(GenServer):
    def work(self):
        return "done"

    def finish(self):
        raise Exit("normal", reply=None)

    def crash(self):
        raise ValueError

    def wait(self):
        return self.caller().later()

    def linger(self):
        async def slow_to_end():
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(1)

        self.task = asyncio.create_task(slow_to_end())


class Guest(Session):
    def __init__(self, room):
        self.room = room

    async def terminate(self, reason):
        await self.room.call(Room.leave)


class Room(GenServer):
    left = False

    async def evict(self, guest):
        guest.cast(Guest.finish)
        with pytest.raises(NoProcess):
            await guest.call(Guest.work)

    def leave(self):
        self.left = True

    def has_left(self):
        return self.left


def within(sim, short, act):
    return sim.start(short, act(sim.node(short)))


async def by_its_reply(node, ref):
    await ref.call(Session.finish)


async def by_its_crash(node, ref):
    with pytest.raises(RemoteError):
        await ref.call(Session.crash)


async def by_a_monitor(node, ref):
    down = asyncio.ensure_future(node.down(ref.pid))
    await ref.call(Session.linger)
    ref.cast(Session.finish)
    await down


async def by_a_late_monitor(node, ref):
    node.exit(ref.pid, "kill")
    await node.down(ref.pid)


async def by_a_deferred_call(node, ref):
    waiting = asyncio.ensure_future(ref.call(Session.wait))
    await asyncio.sleep(0.1)
    ref.cast(Session.finish)
    with pytest.raises(CalleeExited):
        await waiting


async def by_a_refused_call(node, ref):
    ref.cast(Session.finish)
    with pytest.raises(NoProcess):
        await ref.call(Session.work)


WAYS = by_its_reply, by_its_crash, by_a_monitor, by_a_late_monitor, by_a_deferred_call, by_a_refused_call


@both_scopes
@simulated()
async def test_no_node_finds_a_process_whose_end_is_known(sim, scope):
    name = Name(Session, "session", scope)
    for learn in WAYS:
        for caller in "n1", "n2":
            ref = await within(sim, "n2", lambda node: node.registry.whereis_or_start(name))
            assert (await within(sim, "n3", lambda node: node.registry.whereis(name))).pid == ref.pid
            await within(
                sim, caller, lambda node, learn=learn, pid=ref.pid: learn(node, node.ref(pid, Session))
            )
            found = await within(sim, "n3", lambda node: node.registry.whereis(name))
            assert found is None, (learn.__name__, caller)


@simulated()
async def test_an_exit_is_reported_although_the_store_does_not_respond(sim):
    async def end(node):
        ref = await node.registry.whereis_or_start(Name(Session, "session"))
        sim.isolate("n2")
        await ref.within(4).call(Session.finish)

    await within(sim, "n2", end)


@simulated()
async def test_a_cleanup_may_wait_for_a_server_that_calls_the_exiting_process(sim):
    async def evict(node):
        room = await node.start(Room)
        guest = await node.start(Guest, room)
        await node.registry.register("guest", guest)
        await room.within(1).call(Room.evict, guest)
        await node.down(guest.pid)
        assert await room.call(Room.has_left)

    await within(sim, "n1", evict)


@simulated()
async def test_a_linked_worker_ends_before_the_name_is_free(sim):
    async def work(me):
        await me.receive()

    async def lead(me):
        workers.append(me.spawn_link(work))
        await me.receive()

    async def end(node):
        leader = node.spawn(lead)
        await node.registry.register("leader", leader)
        node.exit(leader, "kill")
        await node.down(workers[0])
        assert sim.node("n3").registry.peek("leader").value is not None

    workers = []
    await within(sim, "n2", end)


@simulated()
async def test_a_merge_may_take_the_state_with_the_last_reply_of_the_loser(sim):
    class Cart(Box):
        def give_up(self):
            raise Exit("normal", reply=self.items)

    async def merge(loser, winner):
        await winner.call(Box.add_new, await loser.call(Cart.give_up))

    async def fill(node):
        cart = await node.start(Cart)
        await node.registry.register("cart", cart, scope="available", merge=merge)
        await cart.call(Box.add, node.name)

    sim.isolate("n3")
    await sim.run_for(5)
    for short in "n1", "n3":
        await within(sim, short, fill)
    sim.heal()
    await sim.run_for(15)
    items = await within(
        sim, "n2", lambda node: node.registry.named("cart", scope="available").call(Box.read)
    )
    assert len(items) == 2
