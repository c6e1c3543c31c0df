"""The state of an entity whose message has failed because of the cluster."""

import asyncio
from functools import partial

import pytest

from quorate import NoQuorum, RemoteError, Singleton
from quorate.consensus import Delete, Put
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.keys import ENTITIES, OWNERS
from tests.registry.support import next_write


class Counter(Singleton):
    def take_over(self, state):
        self.count = state or 0

    def hand_over(self):
        return self.count

    def reconcile(self, parked):
        self.count += parked.state - (parked.base or 0)

    def add(self, amount):
        self.count += amount
        return self.count

    async def save(self):
        await self.checkpoint(self.count)

    async def begin_again(self, amount):
        self.count = amount
        await self.checkpoint(None)

    async def hang(self):
        await asyncio.Event().wait()

    def interrupt(self):
        raise NoQuorum("no majority")


def test_it_is_stored_without_a_further_message_and_so_survives_a_crash():
    async def main():
        async with Simulation(seed=1, nodes=1, exports=[Counter]) as sim:
            ref = sim.node("n1").entity(Counter, "x")
            await ref.call(Counter.add, 5)
            with pytest.raises(RemoteError, match="no majority"):
                await ref.call(Counter.interrupt)
            await sim.run_for(0.5)
            sim.crash("n1")
            sim.restart("n1")
            await sim.up("n1")
            ref = sim.node("n1").entity(Counter, "x").within(30)
            assert await ref.call(Counter.add, 0) == 5

    simulate(main)


def test_it_goes_back_to_an_unconfirmed_deletion_that_was_carried_out():
    async def main():
        async with Simulation(seed=1, nodes=1, exports=[Counter], grace_s=0) as sim:
            node = sim.node("n1")
            ref = node.entity(Counter, "x")
            await ref.call(Counter.add, 5)
            await ref.call(Counter.save)
            next_write(node.store, ENTITIES, "is unconfirmed", op=Put | Delete)
            with pytest.raises(RemoteError, match="the reply was lost"):
                await ref.call(Counter.begin_again, 2)
            await sim.run_for(1)
            assert await ref.call(Counter.add, 0) == 0, (
                "neither the failed message nor the deleted state counts"
            )

    simulate(main)


def test_a_drain_that_cuts_its_message_off_stores_it_before_the_partition_is_given_up():
    async def main():
        async with Simulation(seed=1, nodes=1, exports=[Counter]) as sim:
            node = sim.node("n1")
            ref = node.entity(Counter, "x")
            await ref.call(Counter.add, 5)
            ref.cast(Counter.hang)
            await sim.run_for(0.1)
            release = next_write(node.store, OWNERS, "hangs", op=Delete, before=partial(sim.crash, "n1"))
            stopping = asyncio.ensure_future(sim.stop("n1"))
            await sim.run_for(35)
            assert release.count == 1
            await asyncio.gather(stopping, return_exceptions=True)
            sim.restart("n1")
            await sim.up("n1")
            ref = sim.node("n1").entity(Counter, "x").within(30)
            assert await ref.call(Counter.add, 0) == 5

    simulate(main)
