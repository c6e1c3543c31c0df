"""An owner that loses its session gives back what it has taken from a pool of the program."""

import asyncio

import pytest

from quorate import Name, Singleton
from quorate.jepsen_like import Simulation, simulate
from tests.core.servers.library import Pool


@pytest.mark.parametrize("fault", ["cut", "pause"])
@pytest.mark.parametrize("place", ["take_over", "run", "call"])
def test_the_transaction_of_a_lost_owner_is_rolled_back(place, fault):
    pool, holders = Pool(), []

    class Worker(Singleton[None], name="worker"):
        async def work(self, here):
            if here == place and not holders:
                holders.append(self.pid.node)
                async with pool:
                    await asyncio.Event().wait()

        async def take_over(self, state):
            await self.work("take_over")

        async def run(self):
            await self.work("run")

    async def main():
        async with Simulation(seed=1, nodes=3, exports=[Worker]) as sim:
            await sim.run_for(2)
            (await sim.node("n1").singleton(Name(Worker, "w"))).cast(Worker.work, "call")
            await sim.run_for(1)
            assert pool.taken == 1
            owner = sim.short(holders[0])
            sim.isolate(owner) if fault == "cut" else sim.pause(owner)
            await sim.run_for(6)
            sim.heal() if fault == "cut" else sim.resume(owner)
            await sim.run_for(1)
            assert (pool.sent, pool.taken) == (["rollback", "reset"], 0)

    simulate(main)
