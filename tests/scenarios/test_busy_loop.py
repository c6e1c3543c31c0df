"""A node whose loop has long turns keeps its session. A simulated node cannot wait for a reply within a turn, so it bears less."""

import asyncio

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate

pytestmark = pytest.mark.long


async def turns(turn_s, count):
    for _ in range(count):
        asyncio.get_running_loop().spend(turn_s)
        await asyncio.sleep(0)


@pytest.mark.parametrize("role", ["sql", "member", "voter", "leader"])
def test_a_busy_loop_keeps_its_session_and_a_hung_one_loses_it(role):
    async def main():
        options = {"store": "sql", "nodes": 2} if role == "sql" else {"nodes": 4, "members": 1}
        async with Simulation(seed=1, **options) as sim:
            await sim.run_for(5)
            voter = next(one for one in sim.names if one != sim.leader())
            name = {"leader": sim.leader(), "member": "n4"}.get(role, voter)
            other = next(one for one in sim.names if one != name)
            session = sim.node(name).store.session
            first = session.peek()
            busy = sim.start(name, turns(0.4, 1000))
            await sim.run_for(12)
            assert session.peek() == first != 0
            sim.pause(name)
            await sim.run_for(5 if role == "leader" else 4)
            assert first not in [one.id for one in await sim.start(other, sim.node(other).store.sessions())]
            sim.resume(name)
            busy.cancel()

    simulate(main)


def test_the_log_blames_a_loop_that_is_too_busy(caplog):
    @quorate.only_one("poller")
    async def poll(own):
        await asyncio.Event().wait()

    async def main():
        async with Simulation(seed=1, nodes=1, store="sql", exports=[poll]) as sim:
            await sim.run_for(3)
            await sim.start("n1", turns(1.0, 10))

    simulate(main)
    assert "the event loop of this node" in caplog.text and "cannot be used" not in caplog.text
