"""The times of jobs, and how their functions are called. `jobs.py` declares them, and `job_runner.py` runs them."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from functools import lru_cache
from inspect import (
    BoundArguments,
    iscoroutinefunction,
)
from itertools import pairwise
from math import floor, inf
from typing import Any, Literal, Protocol

from quorate.core import Exit, Pid, current_log
from quorate.core.runtime.signatures import signature
from quorate.registry.errors import ClaimLost
from quorate.registry.logs import LOGGER

Missed = Literal["skip", "once", "all"]

SAMPLES = 12  # of the times of a cron expression, from which its period is taken


class Interrupted(RuntimeError):
    """A child process was ended from outside. Its singleton starts again, and a job's run counts as interrupted."""


class LeaseLapsed(Interrupted):
    """The guard has killed a child process, on a node with a grace. If the session resumes, only the job starts again."""


@dataclass(frozen=True, slots=True)
class Schedule:
    """When a job runs. Times are in seconds since 1970.

    `missed` says what happens to the times at which no node could run it. `repeat`: a run that was interrupted counts as missed.
    """

    missed: Missed
    repeat: bool
    zone: str
    timeout_s: float | None = field(default=None, kw_only=True)

    def after(self, time: float) -> float:
        """The first time for the job after this one; infinite if there is none."""
        raise NotImplementedError

    def latest(self, first: float, now: float) -> float:
        """The last time for the job up to `now`. `first` is one of them. It takes some 60 steps at most."""
        while (following := self.after(first)) <= now:
            middle = (following + now) / 2
            later = self.after(middle)
            first, now = (later, now) if later <= now else (following, middle)
        return first

    def period_at(self, time: float) -> float:
        """The seconds between the next two times of the job, from this one on."""
        first = self.after(time - 0.001)
        return inf if first == inf else self.after(first) - first

    def doubt(self, now: float) -> str | None:
        """A warning, if the author may have meant other times."""
        return None

    @property
    def steady_s(self) -> float:
        """The time between two runs, if that is the same for many in a row; otherwise infinite."""
        return inf

    @property
    def repeats(self) -> bool:
        """Whether a run that was interrupted is made again."""
        return self.repeat and self.missed != "skip"

    @property
    def times(self) -> str:
        """The times, as the store knows them."""
        raise NotImplementedError

    @property
    def words(self) -> str:
        """The times for people."""
        return self.times

    @property
    def declared(self) -> str:
        """The times and the policy. If this changes, the job begins anew."""
        return f"{self.times}, {self.missed}{', repeated' * self.repeats}"


@dataclass(frozen=True, slots=True)
class Period(Schedule):
    """All multiples of a period."""

    period_s: float

    def after(self, time: float) -> float:
        number = floor(time / self.period_s)  # the quotient may have been rounded up to the next one
        while number * self.period_s <= time:
            number += 1
        return number * self.period_s

    @property
    def times(self) -> str:
        return f"{self.period_s:g} s"

    @property
    def words(self) -> str:
        for unit, unit_s in (("d", 86_400), ("h", 3600), ("min", 60)):
            if self.period_s % unit_s == 0:
                return f"every {self.period_s / unit_s:g} {unit}"
        return f"every {self.times}"

    @property
    def steady_s(self) -> float:
        return self.period_s

    def period_at(self, time: float) -> float:
        return self.period_s


@dataclass(frozen=True, slots=True)
class Cron(Schedule):
    """The times of a cron expression in a time zone."""

    expression: str

    def after(self, time: float) -> float:
        from .crontab import time_after

        return time_after(self.expression, self.zone, time)

    def doubt(self, now: float) -> str | None:
        from .crontab import doubt_about

        return doubt_about(self.expression, self.zone, now)

    @property
    def times(self) -> str:
        return f"{self.expression} {self.zone}"

    @property
    def steady_s(self) -> float:
        return _steady_s(self)


@lru_cache(maxsize=1000)
def _steady_s(schedule: Cron) -> float:
    times = [schedule.after(1e9)]
    while len(times) < SAMPLES and times[-1] < inf:
        times.append(schedule.after(times[-1]))
    periods = {later - earlier for earlier, later in pairwise(times)}
    return periods.pop() if len(periods) == 1 else inf


def job_arguments(function: Callable[..., object], at: object, own: object) -> BoundArguments:
    """The parameter `own` gets the owner, and the first other one the time. Raises `TypeError` if further ones need a value."""
    takes = signature(function)
    names = [
        one.name for one in takes.parameters.values() if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)
    ]
    given = takes.bind_partial()
    given.arguments.update(dict.fromkeys([one for one in names if one != "own"][:1], at))
    if "own" in names:
        given.arguments["own"] = own
    return takes.bind(*given.args, **given.kwargs)


def call_job(function: Callable[..., Any], at: datetime, own: object) -> Any:
    """Call a function with `@cron` or `@every`."""
    given = job_arguments(function, at, own)
    return function(*given.args, **given.kwargs)


def schedules_of(kind: type) -> dict[str, Schedule]:
    """The jobs of a class, by the names of their methods."""
    found = {name: getattr(getattr(kind, name, None), "_quorate_schedule", None) for name in dir(kind)}
    jobs = {name: one for name, one in found.items() if one is not None and name != "_quorate_function"}
    for name in jobs:
        method = getattr(kind, name)
        if hasattr(method, "_quorate_declares") and not (
            iscoroutinefunction(method) or hasattr(method, "__wrapped__")
        ):
            raise TypeError(f"{kind.__qualname__}.{name} must be an `async def` method")
    return jobs


class Work:
    """What a singleton does by itself: its jobs that run now. While it is held, no job begins."""

    __slots__ = ("_open", "runners", "running", "runs")

    def __init__(self) -> None:
        self.runners: set[Pid] = set()  # the processes of the jobs
        self.running: set[asyncio.Task[None]] = set()
        self.runs = 0  # that have begun
        self._open = asyncio.Event()
        self._open.set()

    @property
    def held(self) -> bool:
        return not self._open.is_set()

    def hold(self) -> None:
        self._open.clear()

    def release(self) -> None:
        self._open.set()

    async def released(self) -> None:
        """Wait until the work is not held."""
        while self.held:  # it may be held again before this task continues
            await self._open.wait()

    async def do(self, job: Coroutine[Any, Any, None]) -> None:
        """Run a job, which must not be held. Raises what that raises."""
        self.runs += 1
        with awaited_task(job) as task:
            self.running.add(task)
            task.add_done_callback(self.running.discard)
            await asyncio.wait([task])
        task.result()


class Delays(Protocol):
    """What an object's host knows of interruptions. See `shards/delay.py`."""

    def work_interrupted(self) -> None: ...

    def work_delay_s(self) -> float: ...


class Predecessor:
    """The last execution of a loop or a job, here or on another node. If that `work` is `@idempotent`, nothing waits for it."""

    def __init__(self, host: Delays, work: object) -> None:
        self._host = host
        self._may_overlap = hasattr(work, "_quorate_idempotent")

    def interrupted(self) -> None:
        """The present execution was cancelled or killed just now, and may have a request in flight."""
        if not self._may_overlap:
            self._host.work_interrupted()

    def delay_s(self) -> float:
        """For how much longer the next execution has to wait."""
        return 0.0 if self._may_overlap else self._host.work_delay_s()


@contextmanager
def awaited_task(work: Awaitable[Any]) -> Iterator["asyncio.Task[Any]"]:
    """Start a task, for which the block waits. If the block is cancelled because the object stops, an error of the task is logged."""
    task = asyncio.ensure_future(work)
    try:
        yield task
    except asyncio.CancelledError:
        task.add_done_callback(_tell_of_late_error)
        raise
    except GeneratorExit:  # the object is abandoned, so a task that has not ended will not go on
        if task.done():
            _tell_of_late_error(task)
        raise


def _tell_of_late_error(task: "asyncio.Task[Any]") -> None:
    error = None if task.cancelled() else task.exception()
    if error is not None and not isinstance(
        error, ClaimLost | Interrupted | Exit
    ):  # these only say that it stops
        current_log(LOGGER).warning("run() or a job has failed while its object was stopping", exc_info=error)


async def apart(begin: Callable[[], Awaitable[object]]) -> None:
    """Await `begin()` in a task of its own. If it is cancelled from inside, that is an error like any other."""
    with awaited_task(begin()) as task:
        await asyncio.wait([task])
    if task.cancelled():
        raise RuntimeError("it was cancelled, or something that it has awaited")
    task.result()
