"""A network that is slow, and loses nothing: the cluster elects one leader, keeps it, and commits."""

from itertools import permutations

import pytest

from quorate.consensus import Put, Timing
from quorate.jepsen_like import Simulation, simulate


@pytest.mark.long
@pytest.mark.parametrize(("round_trip", "seed"), [(1.0, 1), (1.2, 2), (1.6, 3), (2.2, 4)])
def test_a_round_trip_beyond_the_election_timeout_does_not_change_the_leader(
    round_trip: float, seed: int
) -> None:
    async def main() -> None:
        async with Simulation(seed=seed, nodes=3) as sim:
            await sim.run_for(3)
            for source, target in permutations(sim.names, 2):
                link = sim.link(source, target)
                link.latency_s = round_trip * Timing().election_s / 2
                link.jitter_s = link.latency_s / 4
            sim.kill(sim.leader())
            await sim.run_for(20)
            leader = sim.leader()
            assert leader is not None
            store = sim.node(leader).store
            term = store.status().term
            for _ in range(10):
                await sim.start(leader, store.txn([], [Put(b"key", b"value")]))
                await sim.run_for(1)
            assert (sim.leader(), store.status().term) == (leader, term)

    simulate(main)
