"""A node opens its stored state late, and misses nothing by that."""

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_the_next_owner_runs_the_first_reminder_of_a_cluster_on_time(seed):
    rang = []

    class Bell(quorate.Singleton[None], name="bell"):
        async def arm(self):
            await self.set_reminder(self.ring, after_s=5)

        def where(self):
            return self.pid.node

        def ring(self):
            rang.append(self.pid.node)

    async def main():
        async with Simulation(seed=seed, nodes=2, store="sql", exports=[Bell]) as sim:
            await sim.run_for(2)
            owner = sim.short(await sim.start("n1", sim.node("n1").entity(Bell, "k").call(Bell.where)))
            await sim.start(owner, sim.node(owner).entity(Bell, "k").call(Bell.arm))
            await sim.stop(owner)
            await sim.run_for(10)

    simulate(main)
    assert len(rang) == 1
