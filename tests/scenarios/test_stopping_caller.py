"""A call that ends because the caller's own node stops names that cause, and not a link or a process of the library."""

import asyncio

import quorate
from quorate.jepsen_like import Simulation, simulate
from tests.models import Nothing


class Desk(quorate.Durable[Nothing], name="desk"):
    def ping(self):
        pass

    async def work(self):
        await asyncio.sleep(3)

    @quorate.idempotent
    async def rework(self):
        await asyncio.sleep(3)

    async def lines(self):
        yield "line"


def errors_of_calls(ref):
    calls = [
        ref.once("key").call(Desk.work),
        ref.call(Desk.work),
        ref.call(Desk.rework),
        anext(ref.stream(Desk.lines)),
    ]
    return asyncio.gather(*calls, return_exceptions=True)


def test_calls_of_each_kind_say_that_their_node_is_stopping():
    async def poll(ref):
        while True:
            try:
                await ref.call(Desk.ping)
            except quorate.NodeDown:
                continue
            except quorate.NoProcess as error:
                return error

    async def scenario(node, owner):
        ref = await node.singletons.get(quorate.Name(Desk, "desk"), pin=owner)
        await ref.call(Desk.ping)
        in_flight = errors_of_calls(ref)
        polling = asyncio.create_task(poll(ref))
        await asyncio.sleep(0.1)
        await node.close()
        cut_short = await in_flight
        refused = [await polling, *await errors_of_calls(ref)]

        assert [type(error) for error in cut_short] == [quorate.CallTimeout, *[quorate.NodeDown] * 3]
        assert {error.outcome for error in cut_short} == {"unknown"}
        assert [type(error) for error in refused] == [*[quorate.NoProcess] * 4, RuntimeError]
        for error in [*cut_short, *refused]:
            assert f"{node.name} is stopping" in str(error)
            assert "link" not in str(error)

    async def main():
        async with Simulation(seed=1, nodes=2, store="sql", exports=[Desk]) as sim:
            for name in sim.names:
                await sim.start(name, sim.node(name).ready())
            await sim.start("n1", scenario(sim.node("n1"), sim.node("n2").name))

    simulate(main)
