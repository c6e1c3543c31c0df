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


@pytest.mark.parametrize("busy", ["n1", "n2"], ids=["dialer", "acceptor"])
def test_an_idle_node_waits_for_the_handshakes_of_a_busy_one(busy):
    async def main():
        async with Simulation(seed=1, nodes=2, store="sql") as sim:
            await sim.run_for(3)
            dialer, other = sim.node("n1"), sim.node("n2").name
            assert not dialer.nodes()
            work = sim.start(busy, turns(0.7, 1000))
            await sim.run_for(4)
            await sim.start("n1", dialer.connect(other, timeout_s=30))
            assert dialer.is_linked(other)
            work.cancel()

    simulate(main)


def test_a_busy_loop_keeps_most_of_its_lease_for_a_new_login():
    async def main():
        async with Simulation(seed=1, nodes=1, store="sql") as sim:
            await sim.run_for(3)
            session, left_s = sim.node("n1").store.session, []

            async def watch():
                for _ in range(40):
                    await turns(0.12, 1)
                    left_s.append(session.valid_for_s())

            await sim.start("n1", watch())
            assert min(left_s[15:]) > 2.15

    simulate(main)


def test_a_node_without_objects_also_logs_the_cure(caplog):
    async def ever_busier():
        await turns(0.4, 10)
        await turns(1.6, 10)

    async def main():
        async with Simulation(seed=1, nodes=1, store="sql") as sim:
            await sim.run_for(3)
            await sim.start("n1", ever_busier())

    simulate(main)
    assert "is overloaded, so a renewal" in caplog.text and 'preset="wan"' in caplog.text
