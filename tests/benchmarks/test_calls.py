"""The ways of a call, a write and a registration stay short. `python -m benchmarks calls --files` shows where the calls are."""

import quorate
from benchmarks.calls import GROWTH, LIMITS, counts


def test_no_count_of_function_calls_grows_by_more_than_a_tenth():
    found = {title: sum(files.values()) for title, files in quorate.run(counts()).items()}

    assert found.keys() == LIMITS.keys()
    assert {
        title: calls for title, calls in found.items() if not 0 < calls <= GROWTH * LIMITS[title].recorded
    } == {}
