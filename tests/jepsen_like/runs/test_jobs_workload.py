"""The jobs workload finds jobs that are left out or repeated."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from quorate.jepsen_like.runs.runner import RunSpec, run
from quorate.registry.objects.job_machine import JobMachine
from quorate.registry.records.job_records import JobRecord


@pytest.mark.slow
@pytest.mark.parametrize(
    ("remembered", "problem"),
    [
        (lambda done, now: done, ""),
        (lambda done, now: now, "left out"),
        (lambda done, now: done - 2, "began 2 times"),
    ],
    ids=["right", "forgotten", "too early"],
)
def test_an_owner_has_to_go_on_where_the_last_one_has_stopped(
    remembered: Callable[[float, float], float], problem: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    settled = JobMachine.settled

    def begin_elsewhere(machine: JobMachine, stored: JobRecord | None, now: float) -> JobRecord:
        if stored is not None and stored.run is not None and stored.run.runner not in (None, machine._runner):
            stored = replace(stored, done=remembered(stored.done, now))
        return settled(machine, stored, now)

    monkeypatch.setattr(JobMachine, "settled", begin_elsewhere)
    record = run(RunSpec("jobs", nodes=3, seed=1, faults="kill", time_s=12.0))
    (verdict,) = [one for one in record.verdicts if one.checker == "jobs"]
    assert verdict.valid == (not problem) and problem in " ".join(verdict.problems)
