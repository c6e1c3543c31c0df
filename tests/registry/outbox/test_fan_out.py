"""An outbox with many receivers begins its attempts gradually."""

import asyncio
from collections import Counter

import pytest

from quorate import Durable
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.outbox.window import OVERTAKEN, PLACES, Window


def full_window(waiting):
    window = Window()
    assert [window.enter(n) for n in range(PLACES + waiting)] == [True] * PLACES + [False] * waiting
    return window


def test_a_free_place_goes_to_the_oldest_message_that_still_waits():
    window = full_window(3)
    assert window.leave(PLACES) is None
    assert [window.leave(n) for n in (5, 5, 6, 7)] == [PLACES + 1, None, PLACES + 2, None]
    assert window.enter(5) and not window.enter(6)


def test_an_overtaken_attempt_frees_no_second_place():
    window = full_window(OVERTAKEN + 1)
    assert window.overtake() == list(range(PLACES, PLACES + OVERTAKEN))
    assert window.leave(0) is None
    assert window.overtake() == [PLACES + OVERTAKEN]
    assert window.overtake() == []


@pytest.mark.long
def test_stuck_receivers_get_their_attempts_gradually_and_block_no_other():
    count, began, ended = 4 * PLACES, [], []

    class Fan(Durable):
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
