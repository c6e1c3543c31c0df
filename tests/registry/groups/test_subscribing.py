"""A subscription holds on all nodes from the moment that it is entered."""

import asyncio

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.groups.replicator import JOIN_S


async def publish(node, topic):
    return node.groups.publish(topic, 1)


async def request(sim, topic, publishers):
    """Returns the nodes that were not reached, and how long it took to enter."""
    began = sim.now
    async with sim.node("n1").groups.subscribe(topic) as messages:
        took_s = sim.now - began
        for name in publishers:
            assert await sim.start(name, publish(sim.node(name), topic)) == 1
            assert await anext(messages) == 1
        return [sim.short(name) for name in messages.unreached], took_s


def test_a_subscriber_gets_all_that_is_published_after_it_has_entered():
    async def main():
        async with Simulation(seed=1, nodes=3) as sim:
            for turn in range(4):
                topics = [quorate.Topic(int, (turn, number)) for number in range(3)]
                results = await asyncio.gather(
                    *(sim.start("n1", request(sim, one, sim.names)) for one in topics)
                )
                assert [unreached for unreached, _ in results] == [[]] * 3

    simulate(main)


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_a_dead_node_delays_at_most_one_subscription(fault):
    async def main():
        async with Simulation(seed=1, nodes=3) as sim:
            topic = quorate.Topic(int, "tokens")
            await sim.run_for(3)
            await sim.start("n1", request(sim, topic, ["n3"]))
            getattr(sim, fault)("n3")
            for limit_s in (JOIN_S + 0.1, 0.1):
                unreached, took_s = await sim.start("n1", request(sim, topic, ["n2"]))
                assert unreached == ["n3"]
                assert took_s < limit_s

    simulate(main)
