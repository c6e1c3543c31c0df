"""A node opens its stored state late, and misses nothing by that."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest

import quorate
from quorate.durable.stores.owned import Owned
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


class Alarm(quorate.Singleton[None], name="alarm"):
    @quorate.reentrant
    async def arm(self, hours):
        await self.set_reminder(self.ring, after_s=hours * 3600)

    @quorate.reentrant
    async def disarm(self):
        await self.cancel_reminder(self.ring)

    async def times(self):
        return list((await self.list_reminders()).values())

    def ring(self): ...


@pytest.mark.parametrize("cancels", [False, True])
def test_the_first_reminders_of_a_node_keep_their_order_although_its_executor_is_full(cancels):
    async def main():
        loop, is_over = asyncio.get_running_loop(), threading.Event()
        async with quorate.Node(store="memory", exports=[Alarm]) as node:
            alarm = (await node.singleton(quorate.Name(Alarm, "a"))).within(60)
            loop.set_default_executor(ThreadPoolExecutor(1))
            loop.run_in_executor(None, is_over.wait)
            try:
                calls = [alarm.call(Alarm.arm, hours) for hours in (1, 2, 3, 4)]
                await asyncio.gather(*calls, *[alarm.call(Alarm.disarm) for _ in range(cancels)])
            finally:
                is_over.set()
            return [
                round((at - datetime.now(UTC)) / timedelta(hours=1)) for at in await alarm.call(Alarm.times)
            ]

    assert asyncio.run(main()) == ([] if cancels else [4])


def test_no_reminder_is_set_if_the_stored_ones_cannot_be_read(monkeypatch):
    async def refuse(_):
        raise quorate.StateUnavailable("unreadable")

    async def main():
        async with Simulation(seed=1, nodes=1, exports=[Alarm]) as sim:
            alarm = await sim.node("n1").singleton(quorate.Name(Alarm, "a"))
            with pytest.raises(quorate.QuorateError, match="unreadable"):
                await alarm.call(Alarm.arm, 1)

    monkeypatch.setattr(Owned, "load_reminders", refuse)
    simulate(main)
