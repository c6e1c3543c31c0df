"""Lost conflicts about available names end no supervisor."""

import asyncio
from itertools import pairwise
from typing import Any

import pytest

from quorate import (
    Application,
    ChildSpec,
    DynamicSupervisor,
    Exit,
    GenServer,
    NameTaken,
    Node,
    Process,
    Ref,
    Supervisor,
    child,
)
from quorate.jepsen_like import Simulation
from tests.registry.groups.support import Box, alive, on, owner, simulated

NAMES = ["a", "b", "c", "d", "e"]


class Device(GenServer):
    def __init__(self, node: Node, name: str, wait: bool = False) -> None:
        self.node, self.device, self.wait = node, name, wait
        self.continue_with("register")

    async def handle_continue(self, info: object) -> None:
        await self.register()

    async def register(self) -> None:
        await self.node.registry.register(self.device, self.pid, scope="available", wait=self.wait)


class InAGroup(Device):
    async def handle_continue(self, info: object) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self.register())


class InATask(Device):
    async def handle_continue(self, info: object) -> None:
        await self.process.tasks.run(self.register)


class Careful(Device):
    def __init__(self, node: Node, name: str) -> None:
        if (other := node.registry.peek(name, scope="available").value) is not None:
            raise NameTaken(name, other.pid, 0)
        super().__init__(node, name)


class Notified(Device):
    async def register(self) -> None:
        await self.node.registry.register(self.device, self.pid, scope="available", on_lost="notify")

    def handle_info(self, message: object) -> None:
        raise Exit("shutdown")


class Closed(Device):
    async def register(self) -> None:
        async def merge(loser: "Ref[Closed]", winner: Ref[Box]) -> None:
            await loser.call(Closed.close)

        await self.node.registry.register(self.device, self.pid, scope="available", merge=merge)

    def close(self) -> None:
        self.reply(self.caller(), None)
        raise Exit("normal")


class Slow(Device):
    async def register(self) -> None:
        await asyncio.sleep(2)
        await self.node.registry.register(self.device, self.pid)


async def plain(process: Process, node: Node, name: str) -> None:
    await node.registry.register(name, process.pid, scope="available")
    await process.receive()


def devices(sim: Simulation, kind: Any = Device, **options: Any) -> list[ChildSpec]:
    return [child(kind, sim.node("n2"), name).options(id=name, **options) for name in NAMES]


def boxed(id: str) -> ChildSpec:
    return child(Box).options(id=id)


async def winners(sim: Simulation) -> list[Ref[Box]]:
    """Cut n1 off, and register the names there."""
    sim.isolate("n1")
    await sim.run_for(4)
    return [await owner(sim, "n1", name, scope="available") for name in NAMES]


async def heal(sim: Simulation) -> None:
    await sim.run_for(1)
    sim.heal()
    await sim.run_for(6)


async def supervise(sim: Simulation, children: list[ChildSpec], **settings: Any) -> Ref[Supervisor]:
    return await sim.start("n2", sim.node("n2").start(Supervisor, children, **settings))


async def running(sim: Simulation, supervisor: Ref[Supervisor]) -> dict[str, Any]:
    children = await sim.start("n2", supervisor.call(Supervisor.which_children))
    return {one.id: one.pid for one in children if one.status == "running"}


async def kill(sim: Simulation, supervisor: Ref[Supervisor], id: str) -> None:
    pid = (await running(sim, supervisor))[id]
    await on(sim, "n2", lambda node: node.exit(pid, "kill"))
    await sim.run_for(1)


@pytest.mark.parametrize("kind", [Device, InAGroup, InATask, Careful, Notified, Closed, plain])
@simulated()
async def test_a_dynamic_supervisor_keeps_its_losers_as_standbys(
    sim: Simulation, kind: Any, caplog: pytest.LogCaptureFixture
) -> None:
    first, *_ = await winners(sim)
    supervisor = await sim.start("n2", sim.node("n2").start(DynamicSupervisor, intensity=0))
    for spec in [*devices(sim, kind), boxed("other")]:
        last = await sim.start("n2", supervisor.call(DynamicSupervisor.start_child, spec))
    await heal(sim)
    await on(sim, "n1", lambda node: node.exit(first.pid, "kill"))
    await sim.run_for(10)
    standby = await sim.start("n2", sim.node("n2").registry.whereis("a", scope="available"))
    children = await supervisor.call(Supervisor.which_children)
    assert standby is not None and [one.pid for one in children] == [
        standby.pid,
        None,
        None,
        None,
        None,
        last,
    ]
    assert "register it with wait=True" in caplog.text


@pytest.mark.parametrize("restart", ["permanent", "transient"])
@pytest.mark.parametrize("strategy", ["one_for_one", "one_for_all", "rest_for_one"])
@simulated()
async def test_losers_wait_also_when_a_sibling_crashes_later(
    sim: Simulation, strategy: str, restart: str
) -> None:
    await winners(sim)
    children = [boxed("first"), *devices(sim, restart=restart), boxed("last")]
    supervisor = await supervise(sim, children, strategy=strategy, intensity=1)
    await heal(sim)
    last_waits = strategy != "one_for_one" and restart == "permanent"
    assert list(await running(sim, supervisor)) == (["first"] if last_waits else ["first", "last"])
    await kill(sim, supervisor, "first")
    assert list(await running(sim, supervisor)) == (
        ["first", "last"] if strategy == "one_for_one" else ["first"]
    )


@pytest.mark.parametrize("loses_above", [False, True])
@simulated()
async def test_an_application_outlives_conflicts_and_the_restart_of_a_subtree(
    sim: Simulation, loses_above: bool
) -> None:
    class Shop(Application):
        async def start(self, node: Node) -> Ref[Supervisor]:
            specs = devices(sim)
            above, below = specs[:loses_above], specs[loses_above:]
            children = [boxed("first"), *above, child(Supervisor, below).options(id="below")]
            self.root = await node.start(Supervisor, children, strategy="one_for_all", intensity=1)
            return self.root

    await winners(sim)
    await sim.start("n2", sim.node("n2").start_application(shop := Shop()))
    await heal(sim)
    await kill(sim, shop.root, "first")
    children = await running(sim, shop.root)
    assert list(children) == (["first"] if loses_above else ["first", "below"])
    if not loses_above:
        assert await running(sim, Ref(sim.node("n2").lowlevel.kernel, children["below"])) == {}


@simulated()
async def test_a_loser_is_restarted_alone_with_growing_delays_until_it_is_terminated(sim: Simulation) -> None:
    class Counted(Device):
        async def register(self) -> None:
            starts.append(asyncio.get_running_loop().time())
            await super().register()

    starts: list[float] = []
    await winners(sim)
    supervisor = await supervise(
        sim, [boxed("first"), devices(sim, Counted)[0], boxed("last")], strategy="one_for_all"
    )
    await heal(sim)
    siblings = await running(sim, supervisor)
    await sim.run_for(4)
    await sim.start("n2", supervisor.call(Supervisor.terminate_child, "a"))
    await sim.run_for(10)
    assert [round(later - earlier, 1) for earlier, later in pairwise(starts[1:])] == [0.5, 1, 2, 4]
    children = await running(sim, supervisor)
    assert list(children) == ["first", "last"] and siblings == {"first": children["first"]}


@pytest.mark.parametrize("strategy", ["one_for_all", "rest_for_one"])
@pytest.mark.parametrize(("start_s", "exit_turns"), [(0, 0), (2, 0), (0, 2), (0, 3), (0, 50)])
@simulated()
async def test_the_children_after_a_loser_wait_until_it_has_the_name(
    sim: Simulation, strategy: str, start_s: float, exit_turns: int
) -> None:
    class Database(Device):
        async def register(self) -> None:
            await asyncio.sleep(start_s)
            await super().register()

        def ping(self) -> None:
            pass

        async def terminate(self, reason: object) -> None:
            for _ in range(exit_turns):
                await asyncio.sleep(0)

    class User(GenServer):
        def __init__(self) -> None:
            starts.append(self.pid)
            self.continue_with("connect")

        async def handle_continue(self, info: object) -> None:
            await sim.node("n2").lowlevel.kernel.call("database", "ping", (), {}, 5)

    starts: list[object] = []
    first, *_ = await winners(sim)
    children = [devices(sim, Database, name="database")[0], child(User)]
    supervisor = await supervise(sim, children, strategy=strategy, intensity=0 if start_s == 0 else 3)
    await sim.run_for(start_s)
    await heal(sim)
    await sim.run_for(6)
    assert len(starts) == 2 and "User" not in await running(sim, supervisor)
    await on(sim, "n1", lambda node: node.exit(first.pid, "kill"))
    await sim.run_for(12)
    assert len(starts) == 3 and len(await running(sim, supervisor)) == 2


@pytest.mark.parametrize("nested", [False, True])
@pytest.mark.parametrize("strategy", ["one_for_all", "rest_for_one"])
@simulated()
async def test_the_siblings_of_a_loser_finish_their_merges(
    sim: Simulation, strategy: str, nested: bool
) -> None:
    class Merging(Device):
        async def register(self) -> None:
            async def merge(loser: Ref[Merging], winner: Ref[Box]) -> None:
                await asyncio.sleep(0.2 * NAMES.index(self.device))
                await winner.call(Box.add, await loser.call(Merging.read))

            await self.node.registry.register(self.device, self.pid, scope="available", merge=merge)

        def read(self) -> str:
            return self.device

    boxes = await winners(sim)
    first, *others = devices(sim, Merging)
    await supervise(sim, [first, *([child(Supervisor, others)] if nested else others)], strategy=strategy)
    await heal(sim)
    assert [await sim.start("n1", box.call(Box.read)) for box in boxes] == [[name] for name in NAMES]


@simulated()
async def test_a_slow_standby_takes_a_strong_name_back_from_its_replacer(sim: Simulation) -> None:
    supervisor = await supervise(sim, devices(sim, Slow)[:1])
    await sim.run_for(4)
    replacer = await owner(sim, "n1", "a", replace=True)
    await sim.run_for(5)
    await on(sim, "n1", lambda node: node.exit(replacer.pid, "kill"))
    await sim.run_for(4)
    standby = await sim.start("n2", sim.node("n2").registry.whereis("a"))
    assert standby is not None and await running(sim, supervisor) == {"a": standby.pid}


@simulated()
async def test_a_name_that_is_taken_without_a_conflict_is_still_a_failure(sim: Simulation) -> None:
    await owner(sim, "n1", "a", scope="available")
    await sim.run_for(1)
    supervisor = await supervise(sim, devices(sim)[:1])
    await sim.run_for(1)
    assert not alive(sim, supervisor)
