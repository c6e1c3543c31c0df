"""Nodes that hand everything over: what their report says, and that no singleton returns to them."""

import asyncio

import pytest

from quorate.consensus.engines.client import admission
from quorate.core import GenServer
from quorate.jepsen_like import Simulation, simulate
from quorate.registry import DrainReport, Name, Parked, Singleton, SingletonError


class Counter(Singleton[int]):
    """Takes `slow_s` to stop its work, which comes before the handover. It replies before its state is saved."""

    slow_s = 0.0

    def __init__(self) -> None:
        self.count = 0

    def take_over(self, state: int | None) -> None:
        self.count = state or 0

    async def run(self) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(self.slow_s)

    def hand_over(self) -> int:
        return self.count

    def reconcile(self, parked: Parked[int]) -> None:
        self.count += parked.state - (parked.base or 0)

    def increment(self) -> int:
        self.count += 1
        return self.count


NAMES = frozenset(f"counter/{number}" for number in range(20))


async def counters_on(sim: Simulation, short: str) -> None:
    """Have all of them run on one node, with something in their memory."""
    singletons = sim.node("n1").singletons
    await sim.run_for(2)
    refs = [await singletons.get(Name(Counter, name), pin=sim.full(short)) for name in sorted(NAMES)]
    while sim.node(short).singletons.running() < len(NAMES):  # it may join the cluster only now
        await sim.run_for(0.1)
    for ref in refs:
        assert await ref.within(20).call(Counter.increment) == 1


async def drained(sim: Simulation, short: str, deadline_s: float) -> DrainReport:
    return await sim.start(short, sim.node(short).drain(deadline_s))


def test_what_is_parked_during_a_drain_was_not_handed_over() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Counter]) as sim:
            await counters_on(sim, "n2")
            sim.isolate("n2")
            report = await drained(sim, "n2", 30.0)
            assert sim.node("n2").singletons.parked() == len(NAMES)
            assert report.handed_over == 0 and frozenset(report.left) == NAMES

    simulate(main)


@pytest.mark.long
def test_what_moves_at_the_last_moment_counts_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Counter, "slow_s", 4.0)

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Counter]) as sim:
            await counters_on(sim, "n2")
            report = await drained(sim, "n2", 10.0)
            assert report.handed_over and report.handed_over + len(report.left) == len(NAMES)

    simulate(main)


@pytest.mark.long
def test_a_drained_node_takes_nothing_back() -> None:
    """A node may be drained while its applications are still starting. When they have started, it must take
    no singletons.
    """

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Counter]) as sim:
            await sim.run_for(2)
            await drained(sim, "n2", 10.0)
            singletons = sim.node("n2").singletons
            singletons.lowlevel.begin()
            with pytest.raises(SingletonError, match="has been drained"):
                singletons.draining = False
            assert singletons.draining
            await sim.run_for(2)
            for name in sorted(NAMES):
                ref = await singletons.get(Name(Counter, name))
                assert await ref.within(20).call(Counter.increment) == 1

    simulate(main)


@pytest.mark.long
def test_a_drain_does_not_wait_behind_the_names_that_its_node_registers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(admission, "WINDOW", 8)

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Counter]) as sim:
            await counters_on(sim, "n2")
            for name in sim.names:
                sim.disk(name).latency_s = 0.1
            node = sim.node("n2")

            async def register_all() -> None:
                process = await node.start(GenServer)
                # Names with different time limits do not share a request.
                names = [node.registry.register(n, process, timeout_s=60 + n) for n in range(2000)]
                await asyncio.gather(*names)

            registering = sim.start("n2", register_all())
            await sim.run_for(0.5)
            report = await drained(sim, "n2", 15.0)
            assert report.handed_over == len(NAMES)
            assert not registering.done()
            registering.cancel()

    simulate(main)


async def all_have_counted(sim: Simulation, short: str, count: int) -> None:
    """Increment each counter once more, and check the result."""
    singletons = sim.node(short).singletons
    for name in sorted(NAMES):
        ref = await singletons.get(Name(Counter, name))
        assert await ref.within(20).call(Counter.increment) == count


@pytest.mark.long
@pytest.mark.parametrize("later_s", [0, 5])
def test_when_all_nodes_stop_the_states_of_one_without_a_disk_are_kept(later_s: float) -> None:
    """A web server stops its node only when it has answered the requests in progress."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=4, members=1, exports=[Counter]) as sim:
            await counters_on(sim, "n4")
            voters = [asyncio.ensure_future(sim.stop(short)) for short in ("n1", "n2", "n3")]
            await sim.run_for(later_s)
            await asyncio.gather(sim.stop("n4"), *voters)
            for name in sim.names:
                sim.restart(name)
            await asyncio.gather(*map(sim.up, sim.names))
            await all_have_counted(sim, "n1", 2)

    simulate(main)


@pytest.mark.parametrize(("later_s", "sync_s"), [(0, 0.001), (2, 0.001), (0, 0.15)])
@pytest.mark.parametrize(
    "owner", ["n1", *(pytest.param(other, marks=pytest.mark.long) for other in ("n2", "n3"))]
)
def test_when_all_voters_stop_the_store_gets_the_states_of_the_slowest(
    owner: str, later_s: float, sync_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The two other voters have nothing to hand over. If they left, there would be no majority."""
    monkeypatch.setattr(Counter, "slow_s", 2.0)

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Counter]) as sim:
            await counters_on(sim, owner)
            rest = [short for short in sim.names if short != owner]
            for short in sim.names:
                sim.disk(short).latency_s = sync_s
            others = [asyncio.ensure_future(sim.stop(short)) for short in rest]
            await sim.run_for(later_s)
            await asyncio.gather(sim.stop(owner), *others)
            for short in rest:
                sim.disk(short).latency_s = 0.001
                sim.restart(short)
            await asyncio.gather(*map(sim.up, rest))
            await all_have_counted(sim, rest[0], 2)

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("draining", [False, True])
def test_a_voter_does_not_wait_for_voters_that_keep_running(draining: bool) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Counter]) as sim:
            await counters_on(sim, "n3")
            await sim.stop("n1")
            sim.node("n2").singletons.draining = sim.node("n3").singletons.draining = draining
            began = sim.now
            await drained(sim, "n2", 30.0)
            assert sim.now - began < 5

    simulate(main)


@pytest.mark.long
def test_a_voter_that_is_restarted_alone_does_not_wait_for_nodes_without_a_disk() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=4, members=1, exports=[Counter]) as sim:
            await counters_on(sim, "n4")
            began = sim.now
            await drained(sim, "n2", 30.0)
            assert sim.now - began < 5

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("members", [1, 2])
def test_states_that_an_outage_left_in_memory_are_saved_by_a_drain(members: int) -> None:
    """The voters run no singletons, and all other nodes are stopped, so only the store can take the states."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=3 + members, members=members, exports=[Counter]) as sim:
            await counters_on(sim, "n4")
            for short in ("n1", "n2", "n3"):
                sim.node(short).singletons.draining = True
                sim.pause(short, 8)
            await sim.run_for(7)
            assert sim.node("n4").singletons.parked() == len(NAMES)
            await asyncio.gather(*map(sim.stop, sim.names[3:]))
            sim.node("n1").singletons.draining = False
            await all_have_counted(sim, "n1", 2)

    simulate(main)


@pytest.mark.long
def test_states_that_a_node_without_a_disk_cannot_save_are_named(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=4, members=1, exports=[Counter]) as sim:
            await counters_on(sim, "n4")
            sim.isolate("n4")
            await sim.stop("n4")

    simulate(main)
    [lost] = [record.getMessage() for record in caplog.records if record.levelname == "ERROR"]
    assert "of 20 singletons" in lost and all(repr(name) in lost for name in NAMES)


def test_a_drain_reads_the_store_before_it_decides_that_no_node_can_take_over() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=2, store="sql", exports=[Counter], start=False) as sim:
            sim.restart("n1")
            old = await sim.up("n1")
            await counters_on(sim, "n1")
            with sim.database.trouble("slow", nodes=["n1"], delay_s=0.3):
                sim.restart("n2")
                new = await sim.up("n2")
                while len(new.singletons.members()) < 2:
                    await sim.run_for(0.001)
                assert len(old.singletons.members()) == 1
            report = await sim.start("n1", old.singletons.drain(30.0))
            assert report == DrainReport(len(NAMES), ())

    simulate(main)
