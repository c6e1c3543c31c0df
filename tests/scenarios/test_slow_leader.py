"""A leader whose round trips are long is replaced only if another node would do better."""

import asyncio
from itertools import permutations

import pytest

from quorate import Timing
from quorate.consensus import Put
from quorate.jepsen_like import Simulation, simulate


def leader_of(sim: Simulation) -> str:
    leader = sim.leader()
    assert leader is not None
    return leader


@pytest.mark.long
def test_a_leader_whose_entries_fill_slow_links_stays_and_completes_every_write() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3, timing=Timing(session_ttl_s=15.0)) as sim:
            await sim.run_for(3)
            leader = leader_of(sim)
            store = sim.node(leader).store
            term = store.status().term
            sim.skew(leader, 1.05)  # a clock that runs fast is no delay
            await sim.run_for(30)
            for one, other in permutations(sim.names, 2):
                sim.link(one, other).bandwidth_bytes_s = 125_000

            async def write(key: bytes) -> None:
                for _ in range(6):
                    await store.txn([], [Put(key, bytes(10_000))])

            writers = []
            for number in range(16):
                writers.append(sim.start(leader, write(b"%d" % number)))
                await sim.run_for(0.1)
            await asyncio.gather(*writers)
            assert store.status().term == term

    simulate(main)


def test_a_leader_that_reads_slowly_is_replaced_while_it_sends_large_values() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3) as sim:
            await sim.run_for(3)
            leader = leader_of(sim)
            sim.host(leader).read_bytes_s = 500
            store = sim.node(leader).store
            writers = []
            for _ in range(12):
                writers.append(sim.start(leader, store.txn([], [Put(b"key", bytes(300_000))])))
                await sim.run_for(0.5)
            assert leader_of(sim) != leader
            sim.host(leader).read_bytes_s = None
            await asyncio.gather(*writers, return_exceptions=True)

    simulate(main)
