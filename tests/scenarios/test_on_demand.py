"""Nodes without the log link with each other only while they have something to say."""

import asyncio
import random
from contextlib import suppress
from dataclasses import replace

import pytest

from quorate import LinkConfig, Name, Node, NodeDown, NodeLost, Singleton
from quorate.core import GenServer, Ref, Runtime
from quorate.discovery import Static
from quorate.jepsen_like.simulation import Simulation, simulate
from quorate.jepsen_like.simulation.hosts import SimNode
from quorate.jepsen_like.simulation.loop import Group
from quorate.jepsen_like.simulation.simulation import COOKIE

IDLE_S = 1.0
LINKS = replace(LinkConfig.lan(), idle_s=IDLE_S, discovery_s=0.25)


class Tally(GenServer):
    def __init__(self) -> None:
        self.heard: list[int] = []

    def add(self, number: int) -> int:
        self.heard.append(number)
        return number


class Count(Singleton[int]):
    total = 0

    def take_over(self, state: int | None) -> None:
        self.total = state or 0

    def hand_over(self) -> int:
        return self.total

    async def add(self, number: int) -> int:
        self.total += number
        await self.checkpoint(self.total)
        return self.total

    def where(self) -> str:
        return self.pid.node


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 5))
def test_without_faults_nothing_is_lost_while_idle_links_come_and_go(seed: int) -> None:
    async def main() -> None:
        dice = random.Random(seed)
        async with Simulation(seed=seed, nodes=5, members=4, links=LINKS, order="seeded") as sim:
            members = [sim.node(name) for name in sim.names[1:]]
            voter = sim.node("n1")
            tallies = [await member.start(Tally) for member in members]
            closed = list[NodeLost]()
            for member in members:
                member.on_nodes(lambda event: closed.append(event) if isinstance(event, NodeLost) else None)

            async def talk(source: int, target: int) -> list[int]:
                ref = Ref[Tally](members[source].lowlevel.kernel, tallies[target].pid)
                sent = list[int]()
                for number in range(100 * source, 100 * source + 30):
                    await asyncio.sleep(IDLE_S * dice.choice([0.0, 0.01, 1.0, 1.25, 1.26, 1.5, 2.0]))
                    sent.append(number)
                    if dice.random() < 0.5:
                        ref.cast(Tally.add, number)
                    else:
                        assert await ref.call(Tally.add, number) == number
                return sent

            pairs = [(0, 1), (1, 0), (2, 1), (0, 3)]
            talks = [asyncio.ensure_future(talk(*pair)) for pair in pairs]
            sent = dict(zip(pairs, await asyncio.gather(*talks), strict=True))
            await sim.run_for(5 * IDLE_S)
            for source, target in pairs:
                state = await members[target].sys.get_state(tallies[target])
                heard = state["heard"]
                assert [number for number in heard if number // 100 == source] == sent[source, target]
            assert closed
            assert [member.nodes() for member in members] == [[voter.name]] * 4

    simulate(main)


@pytest.mark.long
def test_a_node_without_the_log_is_linked_with_one_replica_and_finds_another_when_that_dies() -> None:
    async def main() -> None:
        async with Simulation(nodes=6, members=3, links=LINKS) as sim:
            members = [sim.node(name) for name in sim.names[3:]]
            await sim.run_for(10 * IDLE_S)
            sessions = [member.store.session.id for member in members]
            for lost in sim.names[:3]:
                assert [len(member.nodes()) for member in members] == [1, 1, 1]
                sim.crash(lost)
                await sim.run_for(10 * IDLE_S)
                assert all(sim.full(lost) not in member.nodes() for member in members)
                sim.restart(lost)
                await sim.up(lost)
                await sim.run_for(10 * IDLE_S)
            assert [member.store.session.id for member in members] == sessions

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize(("victim", "heir"), [("n4", "n5"), ("n4", "n2"), ("n2", "n5")])
def test_a_singleton_of_a_dead_node_starts_elsewhere_when_the_session_has_ended(
    victim: str, heir: str
) -> None:
    """The new owner asks for what the old one may have left. It need not wait for a link that cannot be made."""

    async def main() -> None:
        async with Simulation(nodes=5, members=2, exports=[Count], links=LINKS) as sim:
            caller, name = sim.node("n1"), Name(Count, "x")
            while len(caller.members()) < 5:
                await sim.run_for(0.1)
            ref = await caller.singleton(name)
            await caller.singletons.move("x", sim.full(victim))
            while await ref.within(30).call(Count.where) != sim.full(victim):
                await sim.run_for(0.1)
            await ref.call(Count.add, 5)
            await caller.singletons.move("x", sim.full(heir))
            sim.crash(victim)
            died_s = sim.now
            with suppress(NodeDown):  # it may have been on its way to the dead node
                await ref.within(60).call(Count.add, 0)
            assert await ref.within(60).call(Count.add, 0) == 5
            assert sim.now - died_s < 6.0

    simulate(main)


class Discovering(Simulation):
    """The nodes without the log know nothing but a discovery, which lists all nodes."""

    def _make_node(self, group: Group, name: str, runtime: Runtime) -> Node:
        if name in self.keepers:
            return super()._make_node(group, name, runtime)
        everyone = Static(map(self.full, self.names))
        return SimNode(
            group, self.full(name), cookie=COOKIE, discovery=everyone, runtime=runtime, **self._settings
        )


@pytest.mark.long
def test_nodes_that_find_each_other_before_the_voters_start_join_them_and_part() -> None:
    async def main() -> None:
        async with Discovering(nodes=6, members=3, links=LINKS, start=False) as sim:
            voters, members = sim.names[:3], sim.names[3:]
            for group in (members, voters):
                for name in group:
                    sim.restart(name)
                await sim.run_for(20 * IDLE_S)
            assert all(sim.node(name).health().ready for name in members)
            assert [len(sim.node(name).nodes()) for name in members] == [1, 1, 1]

    simulate(main)
