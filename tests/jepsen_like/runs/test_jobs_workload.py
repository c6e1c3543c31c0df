"""The jobs workload finds jobs that are left out or repeated."""

from collections.abc import Callable

import pytest

from quorate.jepsen_like.runs.runner import RunSpec, run
from quorate.registry.singletons.runner_base import RunnerBase


@pytest.mark.slow
@pytest.mark.parametrize(
    ("remembered", "problem"),
    [
        (lambda done: done, ""),
        (lambda _: None, "left out"),
        (lambda done: done and done - 2, "began 2 times"),
    ],
    ids=["right", "forgotten", "too early"],
)
def test_an_owner_has_to_go_on_where_the_last_one_has_stopped(
    remembered: Callable[[float | None], float | None], problem: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    job_done = RunnerBase.job_done
    monkeypatch.setattr(RunnerBase, "job_done", lambda self, job: remembered(job_done(self, job)))
    record = run(RunSpec("jobs", nodes=3, seed=1, faults="kill", time_s=12.0))
    (verdict,) = [one for one in record.verdicts if one.checker == "jobs"]
    assert verdict.valid == (not problem) and problem in " ".join(verdict.problems)
