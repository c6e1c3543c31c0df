"""The ways of a call, a write and a registration stay short. `python -m benchmarks calls --files` shows where the calls are."""

import asyncio
from itertools import count

import pytest

import quorate
from benchmarks.calls import GROWTH, LIMITS, calls_by_file, counts, uncounted_timers
from quorate.core.host.real import RealClock


@pytest.mark.long
@pytest.mark.alone  # starved nodes shed load, and their callers repeat
def test_no_count_of_function_calls_grows_by_more_than_a_tenth():
    found = {title: sum(files.values()) for title, files in quorate.run(counts()).items()}

    assert found.keys() == LIMITS.keys()
    assert {
        title: calls for title, calls in found.items() if not 0 < calls <= GROWTH * LIMITS[title].recorded
    } == {}


def test_a_count_leaves_out_timers_and_what_falls_into_some_operations_only():
    clock, numbers = RealClock(), count()

    def step():
        pass

    async def operation():
        fired = asyncio.Event()
        clock.call_later(0, lambda: (step(), fired.set()))
        await fired.wait()
        step()
        if next(numbers) % 2:
            step()

    with uncounted_timers():
        assert quorate.run(calls_by_file(operation))[__file__] == 3  # its start, its resumption and one step
