"""A drained voter gives its vote to a learner, if the cluster chooses its voters."""

import asyncio

import pytest

from quorate.consensus import Put
from quorate.jepsen_like import Simulation, simulate


async def start(sim: Simulation, *names: str) -> None:
    """Start these nodes, and wait until they pass the health check."""
    for name in names:
        sim.restart(name)
    for name in names:
        node = await sim.up(name)
        await sim.start(name, node.ready())
        while not node.health().ready:
            await sim.run_for(0.05)


async def voters_at(sim: Simulation, name: str) -> list[str]:
    """The voters after a write, which shows that a majority of them runs."""
    store = sim.node(name).store
    await sim.start(name, store.txn([], [Put(b"key", b"value")]))
    return [sim.short(voter) for voter in store.status().voters]


@pytest.mark.long
@pytest.mark.parametrize(("voters", "seed"), [(3, 1), (3, 2), (1, 3)])
def test_all_machines_are_replaced_one_after_another_without_a_pause(voters: int, seed: int) -> None:
    async def main() -> None:
        async with Simulation(seed=seed, nodes=2 * voters, spares=voters, start=False) as sim:
            old, new = sim.names[:voters], sim.names[voters:]
            await start(sim, *old)
            for going, coming in zip(old, new, strict=True):
                await start(sim, coming)
                await sim.stop(going)
            assert await voters_at(sim, new[0]) == list(new)

    simulate(main)


@pytest.mark.long
def test_a_rolling_restart_leaves_three_running_voters_at_each_step() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=4, spares=1, start=False) as sim:
            await start(sim, *sim.names)
            for name in sim.names:
                await sim.stop(name)
                others = [other for other in sim.names if other != name]
                assert await voters_at(sim, others[0]) == others
                await start(sim, name)

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("apart_s", [0.0, 0.3, 0.6, 5.0])
def test_the_cluster_comes_back_after_all_nodes_were_drained(apart_s: float) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=5, spares=2, start=False) as sim:
            await start(sim, *sim.names)
            stopping = []
            for name in sim.names:
                stopping.append(asyncio.ensure_future(sim.stop(name)))
                await sim.run_for(apart_s)
            await asyncio.gather(*stopping)
            await start(sim, *sim.names)
            assert len(await voters_at(sim, "n1")) == 3

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("learner", ["drained", "without power"])
def test_a_learner_that_is_leaving_or_gone_gets_no_vote(learner: str) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=4, spares=1, start=False) as sim:
            await start(sim, *sim.names)
            await sim.run_for(2)
            if learner == "drained":
                await sim.start("n4", sim.node("n4").drain())
            else:
                sim.crash("n4")
            await sim.run_for(0.6)
            await sim.stop("n1")
            assert await voters_at(sim, "n2") == ["n1", "n2", "n3"]

    simulate(main)


def test_listed_voters_keep_their_votes() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=4, spares=1, start=False) as sim:
            for name in sim.names:
                sim.configure(name, voters=[sim.full(voter) for voter in sim.founders])
            await start(sim, *sim.names)
            await sim.stop("n1")
            assert await voters_at(sim, "n2") == ["n1", "n2", "n3"]

    simulate(main)


def test_a_node_that_was_started_alone_keeps_the_only_vote() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=2, spares=1, start=False) as sim:
            for name in sim.names:
                sim.configure(name, voters=())
            await start(sim, *sim.names)
            await sim.stop("n1")
            await sim.stop("n2")
            await start(sim, "n1")
            assert await voters_at(sim, "n1") == ["n1"]

    simulate(main)
