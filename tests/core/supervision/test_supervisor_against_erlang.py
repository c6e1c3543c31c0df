"""Compares this library's supervisors with Erlang/OTP's own `supervisor`, scenario by scenario.

The test compares the order of starts and stops, why each child stops, the tables of children and their
counts, the replies to calls, and the exit reason of each supervisor. Intended differences are listed in the
docstring of `Supervisor`. The scenarios avoid them, or `comparable` and the words of `supervisor_stage.py`
even them out. Also left out are coroutines as children, because their first line runs after their start, and
a limited time for a nested supervisor to stop, because OTP warns of it.
"""

import logging
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.core.erlang import missing
from tests.core.supervision.erlang_supervisor import erlang_logs
from tests.core.supervision.supervisor_scenarios import Burst, End, Scenario, Signal, Step, scenarios
from tests.core.supervision.supervisor_stage import our_log

COUNT = 500


@pytest.fixture
def silent() -> Iterator[None]:
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.usefixtures("silent")
@pytest.mark.long
def test_a_supervisor_does_what_that_of_otp_does(tmp_path: Path) -> None:
    if (why := missing()) is not None:
        pytest.skip(why)
    made = scenarios(COUNT)
    theirs = erlang_logs(made, tmp_path)
    assert len(theirs) == COUNT
    differing = [
        told
        for number, (one, log) in enumerate(zip(made, theirs, strict=True))
        if (told := difference(number, one, log))
    ]
    assert not differing, "\n\n".join([f"{len(differing)} of {COUNT} differ", *differing[:3]])


def difference(number: int, scenario: Scenario, theirs: list[str]) -> str | None:
    """The first step after which the logs differ, with the steps before it. None: they are equal."""
    try:
        ours = our_log(scenario)
    except Exception as error:
        error.add_note(f"in scenario {number}: {scenario}")
        raise
    told = [f"scenario {number}: {scenario.tree}"]
    for index in range(max(len(ours), len(theirs))):
        step = scenario.steps[index - 1] if index else None
        pair = [comparable(step, log[index]) if index < len(log) else "nothing" for log in (ours, theirs)]
        told.append(f"  {step or 'start'}\n    ours: {pair[0]}\n    OTP:  {pair[1]}")
        if pair[0] != pair[1]:
            return "\n".join(told)
    return None


def comparable(step: Step | None, line: str) -> str:
    """A line of the log without intended differences and without events that have no order.

    If a supervisor is killed, its children exit with it. Here they exit immediately. In OTP, those that trap
    exits exit by themselves, all at the same time, and a supervisor among them stops its children first.
    """
    if step == End("kill"):
        return line.partition(" | ")[2]
    if not any(kills(one) for one in (step.steps if isinstance(step, Burst) else [step])):
        return line
    events, _, rest = line.partition(" | ")
    kept = sorted(one for one in events.split(", ") if not one.endswith(" killed"))
    return f"{', '.join(kept)} | {rest}"


def kills(step: Step | None) -> bool:
    return step == Signal("n", "kill")
