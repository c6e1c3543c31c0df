"""The jobs workload finds jobs that are left out or repeated."""

from collections.abc import Callable

import pytest

from quorate.jepsen_like.runs.runner import RunSpec, run
from quorate.registry.objects.schedule import Schedule, Timetable


@pytest.mark.slow
@pytest.mark.parametrize(
    ("remembered", "problem"),
    [
        (lambda done, now: done, ""),
        (lambda done, now: now, "left out"),
        (lambda done, now: done if done == now else done - 2, "began 2 times"),
    ],
    ids=["right", "forgotten", "too early"],
)
def test_an_owner_has_to_go_on_where_the_last_one_has_stopped(
    remembered: Callable[[float, float], float], problem: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    begin = Timetable.__init__

    def begin_elsewhere(times: Timetable, schedule: Schedule, recorded: float, now: float) -> None:
        begin(times, schedule, remembered(recorded, now), now)

    monkeypatch.setattr(Timetable, "__init__", begin_elsewhere)
    record = run(RunSpec("jobs", nodes=3, seed=1, faults="kill", time_s=12.0))
    (verdict,) = [one for one in record.verdicts if one.checker == "jobs"]
    assert verdict.valid == (not problem) and problem in " ".join(verdict.problems)
