"""The testimony of watchdogs, and how soon the singletons of a dead node answer elsewhere, on simulated time."""

import asyncio
from dataclasses import replace

import pytest

from quorate import ConfigError, LinkConfig, Name, Node, Singleton
from quorate.consensus.engines.client.store_client import StoreClient
from quorate.jepsen_like.runs.runner import RunSpec, run
from quorate.jepsen_like.simulation import Simulation, simulate
from quorate.jepsen_like.simulation.simulation import COOKIE
from quorate.jepsen_like.watchdogs import Watchdogs
from quorate.watchdog import testimony as watchdog


class Count(Singleton[int]):
    total = 0

    def take_over(self, state: int | None) -> None:
        self.total = state or 0

    def hand_over(self) -> int:
        return self.total

    def add(self) -> int:
        self.total += 1
        return self.total

    def where(self) -> str:
        return self.pid.node


COUNT = Name(Count, "count")


async def ready(sim: Simulation) -> None:
    for name in sim.names:
        await sim.start(name, sim.node(name).ready())
    await sim.run_for(0.5)


async def holders(sim: Simulation, name: str) -> list[str]:
    sessions = await sim.start(name, sim.node(name).store.sessions())
    return sorted(sim.short(session.holder) for session in sessions)


def last_words(node: Node) -> watchdog.Testimony:
    assert isinstance(node.store, StoreClient)
    testimony = watchdog.Testimony.of(node.name, node.store, COOKIE.encode())
    assert testimony is not None
    return testimony


async def place(sim: Simulation, first: str, then: str) -> None:
    """Run the singleton on `first`, and leave only `then` to take it over."""
    await ready(sim)
    for name in sim.names:
        sim.node(name).singletons.cordoned = name != first
    await sim.run_for(0.5)
    ref = await sim.start(first, sim.node(first).singleton(COUNT))
    assert await sim.start(first, ref.call(Count.where)) == sim.full(first)
    assert await sim.start(first, ref.call(Count.add)) == 1
    sim.node(then).singletons.cordoned = False
    await sim.run_for(0.5)


@pytest.mark.long
@pytest.mark.parametrize("heir", ["voter", "member"])
@pytest.mark.parametrize("victim", ["follower", "member", "leader"])
def test_the_singleton_of_a_killed_node_answers_elsewhere_within_moments(victim: str, heir: str) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=5, members=2, exports=[Count]) as sim:
            watchdogs = Watchdogs(sim)
            await ready(sim)
            leader = sim.leader()
            assert leader is not None
            follower, other = (name for name in sim.keepers if name != leader)
            dead = {"follower": follower, "member": "n5", "leader": leader}[victim]
            then = other if heir == "voter" else "n4"
            await place(sim, dead, then)
            ref = await sim.start(then, sim.node(then).singleton(COUNT))
            sim.kill(dead)
            await sim.run_for(0.15 if victim == "leader" else 0.1)
            assert await sim.start(then, ref.within(0.001).call(Count.where)) == sim.full(then)
            assert watchdogs.closed == 1

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("later_s", [0.0, 0.025])
def test_a_member_whose_replica_is_killed_uses_the_next_one_as_soon_as_it_is_linked(later_s: float) -> None:
    async def main() -> None:
        links = replace(LinkConfig.lan(), idle_s=1.0, discovery_s=0.25)
        async with Simulation(seed=3, nodes=4, members=1, links=links) as sim:
            await ready(sim)
            await sim.run_for(3.0 + later_s)
            (replica,) = map(sim.short, sim.node("n4").nodes())
            await sim.start(replica, sim.node(replica).store.transfer_leadership())
            sim.kill(replica)
            began = sim.now
            await holders(sim, "n4")
            assert sim.now - began < 0.02  # of simulated time; its store ticks every 0.05 s

    simulate(main)


def test_a_new_owner_waits_for_the_state_of_a_paused_node_that_it_has_no_link_with() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=5, members=2, exports=[Count]) as sim:
            await place(sim, "n5", "n4")
            sim.pause("n5")
            while "n5" in await holders(sim, "n4"):
                await sim.run_for(0.05)
            ref = await sim.start("n4", sim.node("n4").singleton(COUNT))
            sim.clock.call_later(0.5, sim.resume, "n5")
            assert await sim.start("n4", ref.call(Count.add)) == 2

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("turns", range(3))
def test_a_dial_that_is_reset_does_not_prove_that_a_node_is_dead(turns: int) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=5, members=2, exports=[Count]) as sim:
            await place(sim, "n5", "n4")
            sim.reset("n4", "n5")
            await sim.run_for(0.5)
            sim.link("n4", "n5").latency_s = sim.link("n5", "n4").latency_s = 0.005
            for voter in sim.keepers:
                sim.cut("n5", voter)
            while not sim.node("n4").singletons.running():
                await sim.run_for(0.005)
            await sim.run_for(0.01 + 0.005 * turns)
            assert sim.reset("n4", "n5")
            ref = await sim.start("n4", sim.node("n4").singleton(COUNT))
            assert await sim.start("n4", ref.call(Count.add)) == 2

    simulate(main)


@pytest.mark.parametrize("fault", ["pause", "isolate", "crash"])
def test_only_a_death_is_testified_to(fault: str) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=4, members=1) as sim:
            Watchdogs(sim)
            await ready(sim)
            getattr(sim, fault)("n4")
            await sim.run_for(2.0)
            assert "n4" in await holders(sim, "n1")

    simulate(main)


def test_a_testimony_ends_no_session_but_that_which_it_is_about() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=4, members=1) as sim:
            await ready(sim)

            async def accepted(testimony: watchdog.Testimony) -> bool:
                return await sim.start("n1", watchdog.testify(sim.node("n1").lowlevel.runtime, testimony))

            old = last_words(sim.node("n4"))
            assert not await accepted(replace(old, cluster=bytes(16), limit_s=0.3))
            assert not await accepted(replace(old, holder=sim.full("n2"), limit_s=0.3))
            assert await holders(sim, "n1") == ["n1", "n2", "n3", "n4"]
            sim.kill("n4")
            sim.restart("n4")
            await sim.up("n4")
            await sim.run_for(1.0)  # it has a session, but is ready only when the old one has ended
            new = sim.node("n4").store.session.id
            assert await holders(sim, "n1") == ["n1", "n2", "n3", "n4", "n4"]
            assert all(await asyncio.gather(accepted(old), accepted(old)))
            assert await accepted(old)
            assert await holders(sim, "n1") == ["n1", "n2", "n3", "n4"]
            assert sim.node("n4").store.session.id == new

    simulate(main)


def test_a_voter_that_is_behind_does_not_take_an_unknown_session_for_closed() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=4, members=1) as sim:
            await ready(sim)
            behind = next(name for name in sim.keepers if name != sim.leader())
            await sim.stop("n4")
            for name in set(sim.keepers) - {behind}:
                sim.cut(behind, name)
            sim.restart("n4")
            await sim.start("n4", (await sim.up("n4")).ready())
            testimony = replace(last_words(sim.node("n4")), voters=(sim.full(behind),), limit_s=0.3)
            assert not await sim.start("n4", watchdog.testify(sim.node("n4").lowlevel.runtime, testimony))

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("store", ["memory", "etcd://127.0.0.1:2379/app"])
def test_a_watchdog_needs_voters(store: str) -> None:
    with pytest.raises(ConfigError, match="a watchdog reports to the voters"):
        Node("a@127.0.0.1:9101", cookie=COOKIE, store=store, watchdog=True)


@pytest.mark.long
@pytest.mark.slow
def test_a_campaign_can_have_watchdogs() -> None:
    spec = RunSpec("singletons", nodes=3, seed=1, faults="kill-one", time_s=20.0, watchdog=True)
    assert RunSpec.parse(spec.dump()) == spec
    record = run(spec)
    assert record.outcome == "valid"
    assert record.figures["testimonies"] > 0
    assert "--watchdog" in record.command
