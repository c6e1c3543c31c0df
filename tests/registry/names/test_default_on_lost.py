"""Without `on_lost`, a process waits through an outage of the store if nothing of it would go on. Otherwise it exits with the lease."""

import asyncio

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate

LEASE_S = 3.0


class Cart(quorate.GenServer):
    def __init__(self):
        self.items = []

    def add(self, item):
        self.items.append(item)
        return len(self.items)

    def poll(self):
        async def work():
            while True:
                await asyncio.sleep(0.1)
                self.items.append("polled")

        self.task = asyncio.create_task(work())

    def hire(self):
        self.process.spawn_link(loop)


class Closes(Cart):
    def terminate(self, reason):
        pass


class Polls(Cart):
    def __init__(self):
        super().__init__()
        self.poll()


async def loop(process):
    await asyncio.Event().wait()


def with_cart(story, kind=Cart, first=None):
    async def main():
        async with Simulation(seed=1, nodes=3, store="sql") as sim:
            node = sim.node("n1")

            async def begin():
                await node.ready()
                ref = node.spawn(kind) if kind is loop else await node.start(kind)
                claim = await node.registry.register("cart", ref)
                if first is not None:
                    await ref.call(first)
                return ref, claim

            await story(sim, *await sim.start("n1", begin()))

    simulate(main)


def is_alive(sim, claim):
    return sim.node("n1").lowlevel.kernel.find(claim.pid) is not None


@pytest.mark.parametrize("first", [None, Cart.poll])
def test_a_server_waits_and_keeps_its_memory_and_its_name(first):
    async def story(sim, cart, claim):
        items = sim.node("n1").lowlevel.kernel.find(claim.pid).server.items
        for _ in range(2):
            with sim.database.trouble("silent"):
                await sim.run_for(LEASE_S)
                before = len(items)
                cart.cast(Cart.add, "tea")
                await sim.run_for(3)
                assert len(items) == before and not claim.valid()
            await sim.run_for(15)
            assert claim.valid()
        assert items.count("tea") == 2

    with_cart(story, first=first)


def test_a_waiting_server_exits_with_its_session():
    async def story(sim, cart, claim):
        sim.isolate("n1")
        await sim.run_for(LEASE_S + 5)
        assert is_alive(sim, claim)
        await sim.run_for(6)
        assert not is_alive(sim, claim) and claim.ended

    with_cart(story)


@pytest.mark.parametrize(("kind", "first"), [(Closes, None), (Polls, None), (loop, None), (Cart, Cart.hire)])
def test_a_process_that_cannot_wait_exits_with_the_lease(kind, first):
    async def story(sim, cart, claim):
        with sim.database.trouble("silent"):
            await sim.run_for(LEASE_S)
            assert not is_alive(sim, claim) and claim.ended

    with_cart(story, kind, first)


def test_each_outage_decides_again():
    async def story(sim, cart, claim):
        with sim.database.trouble("silent"):
            await sim.run_for(LEASE_S + 2)
        await sim.run_for(15)
        await sim.start("n1", cart.call(Cart.hire))
        with sim.database.trouble("silent"):
            await sim.run_for(2 * LEASE_S)  # a session that has resumed has a longer lifetime
            assert not is_alive(sim, claim)

    with_cart(story)
