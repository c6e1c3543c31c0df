"""Failures that users of other registries have reported, for available names and groups. See `README.md`."""

import asyncio
from typing import Literal

import pytest

from quorate import GenServer, Name, NameTaken, Node, Ref, Singleton, Supervisor, child
from quorate.jepsen_like import Simulation
from quorate.registry.names.registration import Scope
from tests.registry.groups.support import Box, alive, box, member, merge, on, owner, simulated

X = Name(Box, "x", "available")


class Worker(GenServer):
    """Registers itself when it starts."""

    def __init__(self, node: Node, name: str, scope: Scope, wait: bool) -> None:
        self.continue_with(node.registry.register(name, self.pid, scope=scope, wait=wait))

    async def handle_continue(self, info: "asyncio.Future[object]") -> None:
        await info


@simulated(nodes=5, members=2)
async def test_an_available_name_is_found_on_another_node_as_soon_as_it_is_registered(
    sim: Simulation,
) -> None:
    """horde#22: a look-up right after a registration found nothing."""
    for number in range(25):
        here, there = sim.names[number % 5], sim.names[number // 5]
        ref = await owner(sim, here, number, scope="available")
        assert await sim.start(there, sim.node(there).registry.whereis(number, scope="available")) == ref


@simulated()
async def test_of_concurrent_registrations_of_an_available_name_one_process_keeps_it(sim: Simulation) -> None:
    """horde#250: two registrations on one node, and both processes died."""
    refs = [await box(sim, short) for short in ("n1", "n1", "n2", "n2")]
    shorts = [sim.short(ref.pid.node) for ref in refs]
    results = await asyncio.gather(
        *(
            sim.start(short, sim.node(short).registry.register(X, ref))
            for short, ref in zip(shorts, refs, strict=True)
        ),
        return_exceptions=True,
    )
    await sim.run_for(1)
    assert all(
        alive(sim, ref) for ref, result in zip(refs, results, strict=True) if isinstance(result, NameTaken)
    )
    (claim,) = [claim for short in sim.names for claim in sim.node(short).registry.claims()]
    assert await sim.start("n3", sim.node("n3").named(X).call(Box.place)) == sim.short(claim.pid.node)


@pytest.mark.parametrize("scope", ["strong", "available"])
@simulated()
async def test_a_restart_here_or_elsewhere_never_finds_the_name_of_the_dead_process(
    sim: Simulation, scope: Scope
) -> None:
    """otp#10285, syn#83: the restart was faster than the registry's cleanup."""
    node = sim.node("n1")
    supervisor = await sim.start(
        "n1", node.start(Supervisor, [child(Worker, node, "x", scope, False)], intensity=10)
    )
    for _ in range(10):
        found = await sim.start("n1", node.registry.wait_for("x", scope=scope, timeout_s=1))
        node.exit(found.pid, "kill")
    found = await sim.start("n2", sim.node("n2").registry.wait_for("x", scope=scope))
    await sim.run_for(1)
    assert alive(sim, supervisor), "no start has crashed"

    async def succeed() -> None:
        there = sim.node("n2")
        pid = (await there.registry.wait_for("x", scope=scope)).pid
        down = asyncio.ensure_future(there.down(pid))
        await asyncio.sleep(0.1)
        there.exit(supervisor.pid, "kill")
        await down
        await there.registry.register("x", await there.start(Box), scope=scope)

    await sim.start("n2", succeed())


@pytest.mark.long
@simulated()
async def test_a_node_that_goes_down_and_up_keeps_its_available_names_and_members(sim: Simulation) -> None:
    """horde#291: the names of live processes were removed when their node seemed to go and come back."""
    named, joined = await owner(sim, "n3", X), await member(sim, "n3")
    for seconds in (0.5, 3, 10):
        sim.isolate("n3")
        await sim.run_for(seconds)
        sim.heal()
        sim.reset("n1", "n3")
        await sim.run_for(3)
        assert alive(sim, named) and await on(sim, "n1", lambda node: node.registry.peek(X).value) == named
        assert [one.pid for one in sim.node("n1").groups.members("g")] == [joined.pid]


@simulated()
async def test_a_dead_process_wins_no_conflict(sim: Simulation) -> None:
    """swarm#90: a conflict with a dead remote pid was never resolved. Here, the dead one would come first."""
    dead = await owner(sim, "n1", X)
    await sim.run_for(1)
    sim.isolate("n1")
    await sim.run_for(4)
    living = await owner(sim, "n2", X)
    sim.node("n1").exit(dead.pid, "kill")
    sim.heal()
    await sim.run_for(5)
    assert alive(sim, living) and {sim.node(short).registry.peek(X).value for short in sim.names} == {living}


@pytest.mark.long
@simulated()
async def test_no_available_registration_hangs_while_links_come_and_go(sim: Simulation) -> None:
    """otp#3923: after reconnects, registrations hung for hours."""
    for number in range(30):
        here, there = sim.names[number % 3], sim.names[(number + 1) % 3]
        (sim.reset, sim.half_open, sim.cut, sim.mend)[number % 4](here, there)
        began = sim.now
        await owner(sim, here, number, scope="available")
        assert sim.now - began < 0.6
        await sim.run_for(0.3)
    sim.heal()
    await sim.run_for(10)
    assert [len(sim.node(short).registry.peek_names(scope="available").value) for short in sim.names] == [
        30
    ] * 3


@simulated()
async def test_a_silent_node_delays_one_look_up_of_an_available_name(sim: Simulation) -> None:
    """swarm#92: look-ups hung while a node was gone."""
    known, registry = await owner(sim, "n2", X), sim.node("n1").registry
    await sim.run_for(1)
    sim.pause("n3")
    waits = []
    for name in ("x", "y", "y", "z"):
        began = sim.now
        found = await sim.start("n1", registry.whereis(name, scope="available"))
        assert found == (known if name == "x" else None)
        waits.append(round(sim.now - began, 1))
    assert waits == [0, 0.5, 0, 0]


def test_a_singleton_is_in_its_group_once_wherever_it_moves() -> None:
    """swarm#26: a process that was relocated was in its groups no more."""
    nodes: dict[str, Node] = {}

    class Listener(Singleton[list[object]]):
        def take_over(self, state: list[object] | None) -> None:
            self.heard = state or []
            nodes[self.pid.node].groups.join("g", self.pid)

        def hand_over(self) -> list[object]:
            return self.heard

        def handle_info(self, message: object) -> None:
            self.heard.append(message)

        def read(self) -> list[object]:
            return self.heard

    @simulated(exports=[Listener])
    async def run(sim: Simulation) -> None:
        nodes.update({sim.full(short): sim.node(short) for short in sim.names})
        for number, short in enumerate(sim.names * 2):
            ref = await sim.start(
                "n1", sim.node("n1").singletons.get(Name(Listener, "l"), pin=sim.full(short))
            )
            await sim.run_for(1)
            members = await on(sim, "n2", lambda node: node.groups.members("g"))
            assert [one.pid.node for one in members] == [sim.full(short)]
            sim.node("n2").groups.publish("g", number)
            await sim.run_for(0.1)
            assert await ref.call(Listener.read) == list(range(number + 1))

    run()


@simulated()
async def test_no_group_outlives_its_last_member(sim: Simulation) -> None:
    """otp#11360: empty groups stayed in `which_groups` after the death of a node."""
    _, leaves, exits = [await member(sim, short, f"of {short}") for short in ("n3", "n2", "n1")]
    groups = sim.node("n1").groups
    assert await sim.start("n1", groups.names("of ")) == ["of n1", "of n2", "of n3"]
    sim.crash("n3")
    sim.node("n2").groups.leave("of n2", leaves)
    sim.node("n1").exit(exits.pid, "kill")
    await sim.run_for(4)
    assert await sim.start("n1", groups.names()) == []


@pytest.mark.long
@pytest.mark.parametrize(("restart", "wait"), [("permanent", True), ("transient", False)])
@simulated()
async def test_four_conflicts_at_once_cost_a_supervisor_no_restart(
    sim: Simulation, restart: Literal["permanent", "transient"], wait: bool
) -> None:
    """highlander#9: four processes started before the nodes had found each other, and their conflicts ended the node."""
    sim.isolate("n2")
    await sim.run_for(4)
    supervisors: list[Ref[Supervisor]] = []
    for short in ("n1", "n2"):
        node = sim.node(short)
        await sim.start(short, node.groups.sync())
        children = [
            child(Worker, node, name, "available", wait).options(id=name, restart=restart) for name in "abcd"
        ]
        supervisors.append(await sim.start(short, node.start(Supervisor, children, intensity=0)))
    await sim.run_for(0.1)
    assert [len(sim.node(short).registry.claims()) for short in sim.names] == [4, 4, 0]
    sim.heal()
    await sim.run_for(10)
    assert all(alive(sim, supervisor) for supervisor in supervisors)
    assert [len(sim.node(short).registry.claims()) for short in sim.names] == [4, 0, 0]
    sim.kill("n1")
    await sim.run_for(5)
    assert len(sim.node("n2").registry.claims()) == 4 * wait, "the standbys take over"


@pytest.mark.long
@simulated()
async def test_writes_on_both_sides_and_during_the_heal_are_merged_without_loss(sim: Simulation) -> None:
    """horde#161: at a heal, the state of the losing process was thrown away."""
    sim.isolate("n3")
    await sim.run_for(4)
    first, second = await owner(sim, "n1", X, merge=merge), await owner(sim, "n3", X, merge=merge)

    async def write(short: str) -> None:
        for number in range(300):
            await sim.node(short).named(X).call(Box.add, (short, number))
            await asyncio.sleep(0.01)

    writers = [sim.start(short, write(short)) for short in sim.names]
    await sim.run_for(0.5)
    sim.heal()
    await asyncio.gather(*writers)
    assert not alive(sim, second)
    assert sorted(map(str, await first.call(Box.read))) == sorted(
        str((short, n)) for short in sim.names for n in range(300)
    )
