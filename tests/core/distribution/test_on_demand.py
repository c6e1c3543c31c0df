"""Signals to a node that is not linked: they wait for the link, or it is as if one was lost."""

from typing import Any

import pytest

from quorate.core import Down, ExitSignal, NodeDown, NoProcess, Pid, Process, ProcessNode, Ref, RemoteName
from tests.core.conftest import Play
from tests.core.distribution.test_remote import collect, register
from tests.core.nodes import B, World
from tests.core.processes.test_exits import trap, watch
from tests.core.sample_servers import Counter


def apart(world: World, a: ProcessNode, b: ProcessNode) -> None:
    """From now on, there is no link, but signals may wait for one."""
    world.cut(a, b)
    world.on_demand = True


def test_all_signals_wait_for_the_link_and_keep_their_order(play: Play) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        heard: list[Any] = []
        there = b.spawn(register, "list", heard)
        counter = await b.start(Counter)
        await world.settle()
        apart(world, a, b)
        a.send(there, 1)
        a.send(RemoteName(b.name, "list"), 2)
        a.send(there, 3)
        call = a.lowlevel.kernel.loop.create_task(
            Ref(a.lowlevel.kernel, counter.pid).call(Counter.incr, by=5)
        )
        downs: list[Down] = []
        a.watch(counter.pid, downs.append)
        await world.settle()
        assert (a.nodes(), heard, downs) == ([], [], [])
        world.join(a, b)
        await world.settle()
        assert (heard, await call, downs) == ([1, 2, 3], 5, [])
        b.exit(counter.pid, "done")
        await world.settle()
        assert [down.reason for down in downs] == ["done"]

    play.two(main)


def test_without_a_link_everything_that_waits_gets_noconnection(play: Play) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        here: list[Any] = []
        counter = await b.start(Counter)
        apart(world, a, b)
        a.spawn(watch, here, counter.pid)

        async def linked(self: Process) -> None:
            self.trap_exits = True
            self.link(counter.pid)
            here.append((await self.receive()).reason)

        a.spawn(linked)
        call = a.lowlevel.kernel.loop.create_task(Ref(a.lowlevel.kernel, counter.pid).call(Counter.incr))
        await world.settle()
        assert here == []
        world.refuse(a, b)
        await world.settle()
        assert [one.reason if isinstance(one, Down) else one for one in here] == ["noconnection"] * 2
        with pytest.raises(NodeDown, match="nothing was sent"):
            await call

    play.two(main)


def test_signals_for_an_earlier_start_of_the_node_find_out_that_it_is_over(play: Play) -> None:
    async def main(a: ProcessNode, world: World) -> None:
        b = await world.node(B, creation=2, exports=a.exports)
        here: list[Any] = []
        heard: list[Any] = []
        now = b.spawn(collect, heard)
        before = Pid(b.name, b.lowlevel.creation - 1, now.serial)
        world.on_demand = True
        a.spawn(watch, here, before)

        async def linked(self: Process) -> None:
            self.trap_exits = True
            self.link(before)
            here.append(await self.receive())

        a.spawn(linked)
        call = a.lowlevel.kernel.loop.create_task(Ref[Counter](a.lowlevel.kernel, before).call(Counter.incr))
        await world.settle()
        a.send(before, "too late")
        a.send(now, "in time")
        await world.settle()
        assert a._remote.peers[b.name].creation == b.lowlevel.creation
        world.join(a, b)
        await world.settle()
        assert [one.reason for one in here if isinstance(one, Down | ExitSignal)] == ["noproc"] * 2
        with pytest.raises(NoProcess):
            await call
        assert heard == ["in time"]

    play.one(main)


def test_a_node_that_was_not_expected_to_be_restarted_is_noticed_with_the_link(play: Play) -> None:
    async def main(a: ProcessNode, world: World) -> None:
        b = await world.node(B, creation=2, exports=a.exports)
        here: list[Any] = []
        there = Pid(b.name, b.lowlevel.creation - 1, b.spawn(trap, []).serial)
        world.on_demand = True

        async def linked(self: Process) -> None:
            self.trap_exits = True
            self.link(there)
            here.append((await self.receive()).reason)

        a.spawn(linked)
        await world.settle()
        world.join(a, b)
        await world.settle()
        assert here == ["noproc"]

    play.one(main)
