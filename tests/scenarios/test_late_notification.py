"""A database notifies late, or not at all. A successor that hears of its ownership from a router reads the store at once."""

import asyncio

import pytest

import quorate
from quorate.consensus.engines.sql.store import IDLE_READ_S
from quorate.jepsen_like import Simulation, simulate


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_a_moved_loop_begins_without_a_notification(seed):
    began, ended = [], []

    async def main():
        @quorate.only_one("poller")
        @quorate.idempotent
        async def poll(own):
            began.append((sim.short(own.node.name), sim.now))
            try:
                await asyncio.Event().wait()
            finally:
                ended.append(sim.now)

        sim = Simulation(seed=seed, nodes=2, store="sql", exports=[poll])
        async with sim:
            sim.database.latency_s, sim.database.notifies = 0.0, True
            await sim.run_for(5)
            owner = began[-1][0]
            successor = next(one for one in sim.names if one != owner)
            sim.database.trouble("refusing", nodes=[successor], calls=["notify"])
            await sim.stop(owner)
            await sim.run_for(2)
            assert began[-1][0] == successor
            assert began[-1][1] - ended[-1] < IDLE_READ_S / 4

    simulate(main)
