"""The nodes that founded a cluster are replaced, and come back."""

import pytest

from quorate.consensus import RaftStore
from quorate.jepsen_like.simulation import Simulation, simulate


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("seed", [1, 2])
def test_founders_that_were_replaced_come_back_without_their_directories_and_join(seed: int) -> None:
    async def main() -> None:
        async with Simulation(seed=seed, nodes=6, spares=3) as sim:
            old, new = sim.names[:3], sim.names[3:]
            for name in new:
                await sim.node(name).ready()
            for gone, successor in zip(old, new, strict=True):
                await change(sim, "replace", sim.full(gone), sim.full(successor))
                sim.kill(gone)
                sim.replace_disk(gone)
                await sim.run_for(10.0)  # until the others have noticed
                await change(sim, "remove", sim.full(gone))
            await sim.run_for(200.0)
            for name in old:
                sim.restart(name)
            for name in old:
                await sim.up(name)
                await sim.node(name).ready()
            assert {sim.node(name).store.status().voters for name in sim.names} == {tuple(map(sim.full, new))}

    simulate(main)


def test_a_member_that_has_met_a_founding_that_failed_joins_the_next_one() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=4, members=1) as sim:
            while not sim.node("n1").store.status().term:
                await sim.run_for(0.0005)
            for name in ("n2", "n3"):  # before they have the log
                sim.kill(name)
            await sim.run_for(20.0)  # the member asks each founder
            assert sim.node("n4").store.why_no_majority() is None  # n1 has replied
            sim.kill("n1")
            sim.replace_disk("n1")
            for name in sim.founders:
                sim.restart(name)
            await sim.run_for(20.0)
            assert [name for name in sim.names if not sim.node(name).store.status().session] == []

    simulate(main)


async def change(sim: Simulation, action: str, *names: str) -> None:
    """Change the voters, as `quorate members` does."""
    while (leader := sim.leader()) is None:
        await sim.run_for(0.1)
    store = sim.node(leader).store
    assert isinstance(store, RaftStore)
    await sim.start(leader, store.change_voters(action, names))
