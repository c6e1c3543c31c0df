"""The records of periodic jobs in the store, as values and as bytes. Pure. Times are in seconds since 1970.

The owner of a job writes its record (`objects/job_machine.py` decides what). Commands only set flags in it, from any node. Each write is
guarded by the revision that it is based on.

A value is a list: pairs of an id and a time, and then the records by job. Stored pairs are kept, but no new ones are made.
"""

from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any, NamedTuple

from quorate.core import Codec, DecodeError

from .keys import JOBS, SCHEDULED

OK, FAILED, TIMED_OUT, INTERRUPTED, GIVEN_UP = "ok", "failed", "timed out", "interrupted", "given up"
RESULTS = (OK, FAILED, TIMED_OUT, INTERRUPTED, GIVEN_UP)
STARTED = "started"  # by a scheduler that does not learn the result
FUNCTION = "_job"  # the only job of a singleton that stands for a function

AHEAD_S = 60.0  # by which a record may be ahead of a clock without a warning
_CODEC = Codec()


class Run(NamedTuple):
    """An attempt to run a job for the time `at`. `runner` is None while the run waits to be repeated."""

    at: float
    attempt: int
    began: float
    runner: int | str | None
    by_hand: bool = False


class Outcome(NamedTuple):
    """How the run for the time `at` has ended."""

    at: float
    result: str
    error: str | None = None
    duration_s: float | None = None


@dataclass(frozen=True, slots=True)
class JobRecord:
    """What the store knows of one job."""

    declared: str = ""  # its times and its policy; empty while the program does not have the job
    schedule: str = ""  # the same for people
    done: float = 0.0  # no scheduled run has begun for a later time
    due: float | None = None  # when the next run should begin; None: never
    run: Run | None = None  # it has begun, and has neither ended nor been given up
    last: Outcome | None = None
    interruptions: int = 0  # in a row
    not_before: float = 0.0  # the end of the back-off
    by_hand: float = 0.0  # the time of the last run that a command has asked for
    gap: tuple[float, float] | None = None  # times before `done`, between which no run has begun
    behind: bool = False  # the clock is far behind `done`, so the job runs for the times in `gap`
    # If runs are not recorded one by one: their period, and for how long the record may be out of date.
    sampled: tuple[float, float] | None = None
    node: str = ""  # that has last owned it
    paused: bool = False
    # Set by commands, and cleared by the owner when it has carried them out.
    asked: bool = False
    restart: bool = False
    reset: bool = False
    cancellations: int = 0  # of attempts in a row, by orderly moves and stops

    def ahead_s(self, now: float) -> float:
        """By how much the record is ahead of this clock, if that is much; otherwise 0."""
        return self.done - now if self.done > now + AHEAD_S and not self.reset else 0.0


_FIELDS = [one.name for one in fields(JobRecord)]


def undeclared(records: Mapping[str, JobRecord]) -> dict[str, JobRecord]:
    """What remains of jobs that the program no longer has. A pause does, because a rolling deploy may bring the job back."""
    return {job: JobRecord(paused=True) for job, record in records.items() if record.paused}


def scheduled_key(name: bytes, job: str) -> bytes:
    """The key for one job of the APScheduler or Celery beat with this encoded name."""
    return b"%s%s\0%s" % (SCHEDULED, name, job.encode())


def owner_in(key: bytes, job: str) -> bytes:
    """The encoded name of the singleton or scheduler that has a job with its record under this key."""
    return key[len(JOBS) :] if key.startswith(JOBS) else key[len(SCHEDULED) : -len(job.encode()) - 1]


def encode_jobs(records: Mapping[str, JobRecord], earlier: Mapping[str, float] | None = None) -> bytes:
    """`earlier` has the stored pairs: up to which time each job has run, by its id."""
    pairs = [part for pair in (earlier or {}).items() for part in pair]
    own = {job: [_plain(getattr(record, name)) for name in _FIELDS] for job, record in records.items()}
    return _CODEC.encode([*pairs, own])


def decode_jobs(value: bytes) -> dict[str, JobRecord]:
    """The records by job; none if the value has only pairs. Raises `DecodeError`."""
    return decode_both(value)[0]


def decode_both(value: bytes) -> tuple[dict[str, JobRecord], dict[str, float]]:
    """The arguments of `encode_jobs`. Raises `DecodeError`."""
    parts = _CODEC.decode(value)
    try:
        own = parts[-1] if len(parts) % 2 else {}
        earlier = {str(job): float(until) for job, until in zip(parts[::2], parts[1::2], strict=False)}
        return {job: _record(values) for job, values in own.items()}, earlier
    except (TypeError, ValueError, LookupError, AttributeError) as error:
        raise DecodeError(f"invalid record of a job: {error}") from None


def _plain(value: object) -> object:
    return list(value) if isinstance(value, tuple) else value


def _record(values: list[Any]) -> JobRecord:
    """Ignores fields that a later version has added."""
    given = dict(zip(_FIELDS, values, strict=False))
    for name, kind in (("run", Run), ("last", Outcome)):
        if given.get(name) is not None:
            given[name] = kind(*given[name][: len(kind._fields)])
    given |= {name: tuple(one) for name, one in given.items() if type(one) is list}
    return JobRecord(**given)
