"""Leaving `async with Node` drains the objects that run there."""

import asyncio
import contextlib

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate
from quorate.node import DRAIN_S

REPORT_S = 8  # longer than `close` waits


class Counter(quorate.Singleton[int], name="counter"):
    def take_over(self, state):
        self.count = state or 0

    def hand_over(self):
        return self.count

    def reconcile(self, parked):
        self.count += parked.state - (parked.base or 0)

    async def add(self, step, after_s=0):
        await asyncio.sleep(after_s)
        self.count += step
        return self.count


VISITS = quorate.Name(Counter, "visits")


class Cluster:
    """Its counter runs on `owner`, and has an unsaved change."""

    def __init__(self, sim):
        self.sim = sim

    async def begin(self):
        for name in self.sim.names:
            await self.sim.node(name).ready()
        await self.add("n1", 100)
        self.owner = self.sim.short(self.sim.node("n1").singletons.status_of("visits").owner)
        self.others = [name for name in self.sim.names if name != self.owner]

    def add(self, via, step, after_s=0):
        async def call():
            counter = await self.sim.node(via).singleton(VISITS)
            return await counter.within(2 * DRAIN_S).call(Counter.add, step, after_s)

        return self.sim.start(via, call())

    def leave(self, name):
        """A simulation opens its nodes, so this only leaves the block."""
        return self.sim.start(name, self.sim.node(name).__aexit__(None, None, None))


@contextlib.asynccontextmanager
async def started():
    async with Simulation(seed=1, nodes=3, exports=[Counter]) as sim:
        await (cluster := Cluster(sim)).begin()
        yield sim, cluster


def test_a_message_in_progress_is_finished():
    async def main():
        async with started() as (sim, cluster):
            call = cluster.add(cluster.others[0], 1, REPORT_S)
            await sim.run_for(1)
            await cluster.leave(cluster.owner)
            assert await call == await cluster.add(cluster.others[0], 0) == 101

    simulate(main)


class Gate(quorate.Singleton[None], name="gate"):
    async def wait(self):
        self.waits.set()
        await self.opens.wait()


GATE = quorate.Name(Gate, "gate")


def test_a_cancelled_block_drains_and_a_cancelled_drain_closes():
    async def main():
        node = quorate.Node(store="memory", exports=[Gate])
        entered, draining = asyncio.Event(), asyncio.Event()

        async def program():
            async with node:
                node.monitor_members(lambda _, now: now and now.draining and draining.set())
                (await node.singleton(GATE)).cast(Gate.wait)
                await Gate.waits.wait()
                entered.set()
                await asyncio.Event().wait()

        Gate.waits, Gate.opens = asyncio.Event(), asyncio.Event()
        task = asyncio.create_task(program())
        await entered.wait()
        task.cancel()
        await draining.wait()
        assert not task.done()
        task.cancel()
        Gate.opens.set()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert node.store.status().role == "stopped"

    quorate.run(main())


@pytest.mark.parametrize("lost_before_s", [0, 10])
def test_a_node_without_a_majority_leaves_its_states_on_its_disk(lost_before_s):
    async def main():
        async with started() as (sim, cluster):
            for name in cluster.others:
                sim.kill(name)
            await sim.run_for(lost_before_s)
            leaving = cluster.leave(cluster.owner)
            await sim.run_for(DRAIN_S / 2)
            assert leaving.done()
            sim.kill(cluster.owner)
            for name in sim.names:
                sim.restart(name)
            await sim.run_for(20)
            assert await cluster.add(cluster.owner, 0) == 100

    simulate(main)


def test_a_voter_does_not_wait_for_a_node_that_keeps_running():
    async def main():
        async with Simulation(seed=1, nodes=2, members=1, exports=[Counter]) as sim:
            await (cluster := Cluster(sim)).begin()
            await sim.start("n1", sim.node("n1").singletons.move("visits", sim.full("n1")))
            await sim.run_for(2)
            leaving = cluster.leave("n1")
            await sim.run_for(DRAIN_S / 2)
            assert leaving.done()

    simulate(main)


def test_a_node_that_was_drained_does_not_wait_again():
    async def main():
        async with Simulation(seed=1, nodes=2, members=1, exports=[Counter], start=False) as sim:
            sim.configure("n1", weight=0)
            for name in sim.names:
                sim.restart(name)
                await sim.up(name)
            await (cluster := Cluster(sim)).begin()
            sim.isolate(cluster.owner)  # it has no disk, so a drain waits for the store
            await sim.start(cluster.owner, sim.node(cluster.owner).drain(5))
            leaving = cluster.leave(cluster.owner)
            await sim.run_for(DRAIN_S / 2)
            assert leaving.done()

    simulate(main)
