"""What becomes of casts and calls while the last nodes drain."""

import asyncio
from dataclasses import dataclass

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate


@dataclass
class RelayState:
    count: int = 0


class Relay(quorate.Durable[RelayState], name="relay"):
    idle_after_s = 5.0

    async def begin(self, keys, work_s=1):
        await asyncio.sleep(work_s)
        self.pass_on(keys)

    def pass_on(self, keys):
        self.state.count = self.count() + 1
        if keys:
            self.node.entity(Relay, keys[0]).cast(Relay.pass_on, keys[1:])

    def count(self):
        return self.state.count


def counts(sim, keys="abc", on="n1", timeout_s=20):
    async def calls():
        return [await sim.node(on).entity(Relay, key).within(timeout_s).call(Relay.count) for key in keys]

    return sim.start(on, calls())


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


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 6))
def test_nodes_that_stop_together_handle_the_casts_between_them(seed):
    async def main():
        async with Simulation(seed=seed, nodes=3, store="sql", exports=[Relay]) as sim:
            await counts(sim, "abcdef")
            sim.node("n1").entity(Relay, "a").cast(Relay.begin, "bcdef")
            await sim.run_for(0.3)
            await asyncio.gather(*(sim.stop(name, drain_s=30) for name in ("n1", "n2", "n3")))
            sim.restart("n1")
            await sim.up("n1")
            assert await counts(sim, "abcdef") == [1] * 6

    simulate(main)


def test_a_node_that_joins_during_the_drain_gets_the_idle_entities_before_a_long_message_ends():
    async def main():
        async with Simulation(seed=1, nodes=2, store="sql", exports=[Relay]) as sim:
            await sim.stop("n2")
            await counts(sim)
            sim.node("n1").entity(Relay, "a").cast(Relay.begin, "", 30)
            await sim.run_for(0.3)
            stop = asyncio.ensure_future(sim.stop("n1", drain_s=60))
            await sim.run_for(1)
            sim.restart("n2")
            await sim.up("n2")
            assert await counts(sim, "bc", on="n2", timeout_s=3) == [0, 0]
            await stop
            assert await counts(sim, on="n2") == [1, 0, 0]

    simulate(main)
