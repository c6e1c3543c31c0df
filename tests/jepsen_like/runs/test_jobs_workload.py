"""The jobs workload finds jobs that are left out or repeated."""

from collections.abc import Callable

import pytest

from quorate.jepsen_like.runs.runner import RunSpec, run
from quorate.registry.objects.job_machine import JobMachine
from quorate.registry.objects.schedule import Schedule
from quorate.registry.records.job_records import JobRecord, Run


@pytest.mark.long
@pytest.mark.nightly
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
    begin, position = JobMachine.__init__, JobMachine._position
    started: dict[JobMachine, float] = {}

    def note_start(
        machine: JobMachine, schedule: Schedule, runner: str, node: str, now: float, *more: float
    ) -> None:
        begin(machine, schedule, runner, node, now, *more)
        started[machine] = now

    def begin_elsewhere(machine: JobMachine, record: JobRecord) -> float:
        if record.run is not None and record.run.runner == machine._runner:
            started.pop(machine, None)
        done = position(machine, record)
        return remembered(done, started[machine]) if machine in started and record.last else done

    monkeypatch.setattr(JobMachine, "__init__", note_start)
    monkeypatch.setattr(JobMachine, "_position", begin_elsewhere)
    record = run(RunSpec("jobs", nodes=3, seed=1, faults="kill", time_s=12.0))
    (verdict,) = [one for one in record.verdicts if one.checker == "jobs"]
    assert verdict.valid == (not problem) and problem in " ".join(verdict.problems)


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("job", ["at most once", "skips"])
def test_a_run_for_a_time_that_should_have_been_passed_over_is_found(
    job: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    outcome = JobMachine.outcome

    def forgets_the_duration(
        machine: JobMachine, run: Run, result: str, error: str | None, now: float
    ) -> object:
        return outcome(machine, run, result, error, run.began)

    if job == "skips":
        monkeypatch.setattr(JobMachine, "outcome", forgets_the_duration)
    else:
        monkeypatch.setattr(Schedule, "latest", lambda schedule, first, now: first)
    record = run(RunSpec("jobs", nodes=3, seed=1, faults="none", time_s=12.0))
    (verdict,) = [one for one in record.verdicts if one.checker == "jobs"]
    assert f"the job {job!r} has run for the old time" in " ".join(verdict.problems)
