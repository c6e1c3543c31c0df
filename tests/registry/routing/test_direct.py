"""What the direct way costs. `tests/contract/test_calls.py` checks that it changes nothing else."""

from benchmarks import calls
from benchmarks.singletons import Cell
from quorate.jepsen_like import Simulation, simulate


def test_calls_to_singletons_and_entities_stay_within_their_budgets_of_function_calls():
    """In simulated time, the load of the machine does not decide which timers fire during a call."""

    async def main():
        async with Simulation(nodes=2, members=1) as sim:
            voter, member = sim.node("n1"), sim.node("n2")
            voter.export(Cell)
            await voter.ready()
            await member.ready()
            return await calls.of_calls(voter, member)

    counts = simulate(main)
    assert {
        title: counts[title] for title, budget in calls.BUDGETS.items() if not 0 < counts[title] <= budget
    } == {}
