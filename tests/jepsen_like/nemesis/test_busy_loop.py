"""The fault `busy-loop` makes a simulated node's store work ahead of its loop."""

import asyncio

import pytest

from quorate.core.host.hurry import pace_of
from quorate.jepsen_like.nemesis import Fault, Nemesis
from quorate.jepsen_like.simulation import Simulation, simulate


@pytest.mark.long
def test_a_node_has_long_turns_in_a_row_until_the_fault_ends_also_after_a_restart() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3) as sim:

            def hurried() -> list[str]:
                return [name for name in sim.names if pace_of(sim.clock_of(name)).turns > 5]

            plan = [Fault(0.0, "busy-loop", 12.0, ("n2",), 0.2), Fault(3.5, "kill-one", 0.5, ("n2",))]
            running = asyncio.create_task(Nemesis(sim, plan).run())
            await sim.run_for(3.0)
            assert hurried() == ["n2"]
            await sim.run_for(8.5)
            assert hurried() == ["n2"]
            await running
            await sim.run_for(1.0)
            assert hurried() == []
            assert sim.longest_turn_s("n2") < 0.1, "the node is not blamed for the fault"

    simulate(main)
