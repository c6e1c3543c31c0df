"""What a node tells about periodic jobs."""

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from math import ceil

from quorate.consensus import KeyValue
from quorate.core import DecodeError

from .directory import Directory
from .job_records import FUNCTION, OK, STARTED, JobRecord, decode_jobs, owner_in
from .keys import JOBS, decode_name
from .statuses import PAUSED, RUNNING, Condition, condition
from .troubles import REPEATED

SCHEDULED, RETRYING, LATE, FAILED = "scheduled", "retrying", "late", "failed"
LATE_S = 60.0  # longer than a failover


@dataclass(frozen=True, slots=True)
class JobStatus:
    """One job of a singleton, or of an APScheduler or Celery beat. `job` is None if the singleton stands for a function.

    `state` is the first of these that applies: "paused", "late", "running", "retrying", "failed", "scheduled".
    `last_result` is "ok", "failed", "timed out", "interrupted" or "given up"; or "started" if the scheduler does not learn it.
    `last_at` is the time for which that run was made. `attempts` counts those of a run that is in progress, or will be repeated.
    `late_s` is by how much the next run is overdue. `problem` says what keeps the job from running, if that is known.
    `cut_short` counts the attempts in a row that a move, a stop or a death has ended, since the last one that had a result.
    """

    singleton: object
    job: str | None
    schedule: str
    state: str
    node: str | None = None
    last_at: datetime | None = None
    last_result: str | None = None
    last_error: str | None = None
    last_duration_s: float | None = None
    running_since: datetime | None = None
    next_at: datetime | None = None
    attempts: int = 0
    late_s: float = 0.0
    problem: str | None = None
    cut_short: int = 0

    @property
    def late(self) -> bool:
        """Whether the next run is overdue by more than a minute."""
        return self.state == LATE

    @property
    def failed(self) -> bool:
        """Whether the last run has not succeeded, and will not be repeated."""
        return self.last_result not in (None, OK, STARTED)


def statuses_in(directory: Directory, item: KeyValue, now: float) -> Iterator[JobStatus]:
    """The jobs that have their records under one key."""
    try:
        records = decode_jobs(item.value)
    except DecodeError:  # its owner logs that, and replaces it
        return
    for job, record in sorted(records.items()):
        if not record.declared:
            continue
        name, owner = owner_in(item.key, job), Condition(RUNNING, record.node or None)
        if item.key.startswith(JOBS):
            spec = directory.spec(name)
            if spec is None:
                continue
            owner = condition(directory, name, spec.partition(name))
        yield status_of(decode_name(name), job, record, owner, now)


def status_of(singleton: object, job: str, record: JobRecord, owner: Condition, now: float) -> JobStatus:
    """What a record says at the time `now`. `owner` is how its singleton is doing."""
    run, last, paused = record.run, record.last, record.paused or owner.state == PAUSED
    running = run is not None and run.runner is not None and owner.node == record.node
    due = None if paused else _due(record, now)
    late_s = 0.0 if due is None or record.restart or record.reset else max(0.0, now - due)
    failed = last is not None and last.result not in (OK, STARTED)
    states = {PAUSED: paused, LATE: late_s > LATE_S, RUNNING: running, RETRYING: run, FAILED: failed}
    problem, cut_short = owner.problem, record.cancellations + record.interruptions
    if cut_short >= REPEATED and problem is None:
        problem = (
            f"{cut_short} attempts in a row were cut short; run it in a process that lasts longer than a run"
        )
    if ahead_s := record.ahead_s(now):
        problem = f"its record is {ahead_s:.0f} s ahead of the clock; if the clock is right, reset the job"
    return JobStatus(
        singleton=singleton,
        job=None if job == FUNCTION else job,
        schedule=record.schedule,
        state=next((state for state, applies in states.items() if applies), SCHEDULED),
        node=owner.node,
        last_at=_time(last.at) if last else None,
        last_result=last.result if last else None,
        last_error=last.error if last else None,
        last_duration_s=last.duration_s if last else None,
        running_since=_time(run.began) if run and running else None,
        next_at=None if due is None else _time(due),
        attempts=run.attempt if run else 0,
        late_s=late_s,
        problem=problem,
        cut_short=cut_short,
    )


def _due(record: JobRecord, now: float) -> float | None:
    """A job whose runs are not recorded one by one is taken to have run, until its next report is overdue."""
    if record.due is None or record.sampled is None or record.run is not None or now <= record.due:
        return record.due
    period_s, report_s = record.sampled
    return record.due + ceil(min(now - record.due, report_s) / period_s) * period_s


def _time(seconds: float) -> datetime:
    return datetime.fromtimestamp(seconds, UTC)
