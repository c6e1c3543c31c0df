"""The sweep of `make long`: for half a minute, seed after seed, every workload keeps its promises.

The seeds are always the same, from 1 on, but their number depends on the speed of the machine. A failure prints the command
that repeats it. `make sim` runs many more.
"""

import itertools
import os
from collections import Counter
from collections.abc import Iterator

import pytest

from quorate.core.runtime.real import RealClock
from quorate.jepsen_like.runs.campaign import run_campaign
from quorate.jepsen_like.runs.runner import RunSpec

SWEEP_S = 30.0
SHARES = ("registry", "singletons", "registry", "register", "messages")
SMALLEST = 20  # the minimum number of runs, however slow the machine is


def specs(until_s: float) -> Iterator[RunSpec]:
    """Run one seed after the other until the time is over."""
    clock = RealClock()
    for number, workload in enumerate(itertools.cycle(SHARES)):
        if number >= SMALLEST and clock.monotonic() >= until_s:
            return
        yield RunSpec(workload, nodes=3 + 2 * (number % 2), seed=1 + number // len(SHARES))


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.long
def test_for_half_a_minute_no_seed_shows_a_broken_promise() -> None:
    outcomes: Counter[str] = Counter()
    until_s = RealClock().monotonic() + SWEEP_S
    for result in run_campaign(specs(until_s), jobs=min(4, os.cpu_count() or 1)):
        outcomes[result.outcome] += 1
        assert result.outcome != "invalid", f"{result.summary.reason}\n{result.summary.command}"
    assert outcomes["valid"] > 0.9 * outcomes.total()
