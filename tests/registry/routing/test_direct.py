"""What the direct way costs. `tests/contract/test_calls.py` checks that it changes nothing else."""

import asyncio

from benchmarks import calls


def test_calls_to_singletons_and_entities_stay_within_their_budgets_of_function_calls():
    async def main():
        async with calls.two_nodes() as nodes:
            return await calls.of_calls(*nodes)

    counts = asyncio.run(main())
    assert {
        title: counts[title] for title, budget in calls.BUDGETS.items() if not 0 < counts[title] <= budget
    } == {}
