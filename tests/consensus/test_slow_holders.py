"""A node with a grace that is too slow for a steady lease does not keep its session from the others."""

import pytest

from quorate.jepsen_like import Simulation, simulate


def session_of(sim, name):
    return sim.node(name).store.session


@pytest.mark.long
@pytest.mark.parametrize("round_trip_s", [2.4, 2.8])
def test_a_voter_with_a_congested_link_gives_its_session_up(round_trip_s):
    async def main():
        async with Simulation(seed=1, nodes=3, grace_s=120) as sim:
            await sim.run_for(2)
            leader = sim.leader()
            slow = next(name for name in sim.names if name != leader)
            before = session_of(sim, slow).id
            for latency_s in 1, 2, round_trip_s:  # a queue builds up
                for other in sim.names:
                    if other != slow:
                        sim.link(other, slow).latency_s = latency_s
                await sim.run_for(1)
            await sim.run_for(20)
            sessions = await sim.start(leader, sim.node(leader).store.sessions())
            assert before not in [one.id for one in sessions]

    simulate(main)


@pytest.mark.long
def test_a_node_with_slow_writes_gives_its_session_up():
    async def main():
        async with Simulation(seed=1, nodes=2, store="sql", grace_s=120) as sim:
            await sim.run_for(2)
            before = session_of(sim, "n2").id
            with sim.database.trouble("slow", nodes=["n2"], calls=["sign", "append"], delay_s=1.4):
                await sim.run_for(30)
                sessions = await sim.start("n1", sim.node("n1").store.sessions())
            assert before not in [one.id for one in sessions]

    simulate(main)


@pytest.mark.long
def test_stalls_in_a_row_are_no_slowness():
    async def main():
        async with Simulation(seed=1, nodes=1, store="sql", grace_s=120) as sim:
            await sim.run_for(2)
            before = session_of(sim, "n1").id
            for _ in range(6):
                with sim.database.trouble("silent"):
                    await sim.run_for(4)
                await sim.run_for(1)
            await sim.run_for(5)
            assert session_of(sim, "n1").peek() == before

    simulate(main)
