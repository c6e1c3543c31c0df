"""What becomes of the casts that objects send while the last node drains."""

import asyncio

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate


class Relay(quorate.Durable, name="relay"):
    idle_after_s = 5.0

    async def begin(self, keys):
        await asyncio.sleep(1)
        self.pass_on(keys)

    def pass_on(self, keys):
        self.state["count"] = self.count() + 1
        if keys:
            self.node.entity(Relay, keys[0]).cast(Relay.pass_on, keys[1:])

    def count(self):
        return self.state.get("count", 0)


def counts(sim):
    async def calls():
        return [await sim.node("n1").entity(Relay, key).within(20).call(Relay.count) for key in "abc"]

    return sim.start("n1", calls())


async def stop_during(sim, keys):
    """Returns how long the stop took."""
    sim.node("n1").entity(Relay, "a").cast(Relay.begin, keys)
    await sim.run_for(0.3)
    began = sim.now
    await sim.stop("n1", drain_s=30)
    took_s = sim.now - began
    sim.restart("n1")
    await sim.up("n1")
    return took_s


@pytest.mark.parametrize("idle_s", [None, 0, 8, 25], ids=["new", "running", "sleeping", "released"])
def test_the_last_node_handles_the_casts_that_its_messages_send(idle_s):
    async def main():
        async with Simulation(seed=1, nodes=1, store="sql", exports=[Relay]) as sim:
            if idle_s is not None:
                await counts(sim)
                await sim.run_for(idle_s)
            await stop_during(sim, "bca")
            assert await counts(sim) == [2, 1, 1]

    simulate(main)


def test_entities_that_keep_casting_to_each_other_do_not_use_up_the_drain():
    async def main():
        async with Simulation(seed=1, nodes=1, store="sql", exports=[Relay]) as sim:
            assert await stop_during(sim, "ba" * 1000) < 5

    simulate(main)
