"""An outbox with many receivers begins its attempts gradually."""

import asyncio
from collections import Counter

import pytest

from quorate import Durable
from quorate.durable.outbox.sender import PLACES
from quorate.jepsen_like import Simulation, simulate
from tests.models import Nothing


@pytest.mark.long
def test_stuck_receivers_get_their_attempts_gradually_and_block_no_other():
    count, began, ended = 4 * PLACES, [], []

    class Fan(Durable[Nothing]):
        def send(self, stuck):
            for key in range(count):
                self.node.entity(Fan, key).after_save(Fan.receive, key, key < stuck)

        async def receive(self, key, stuck):
            began.append(round(asyncio.get_running_loop().time(), 3))
            if stuck:
                await asyncio.sleep(5)
            ended.append(key)

    async def main():
        async with Simulation(seed=1, nodes=1, exports=[Fan]) as sim:

            async def send(stuck):
                began.clear()
                ended.clear()
                await sim.node("n1").entity(Fan, "sender").call(Fan.send, stuck)

            await sim.start("n1", send(0))
            await sim.run_for(3)
            await sim.start("n1", send(count - 1))
            await sim.run_for(0.5)
            assert ended == [count - 1]
            assert max(Counter(began).values()) <= PLACES
            await sim.run_for(6)
            assert sorted(ended) == list(range(count))

    simulate(main)
