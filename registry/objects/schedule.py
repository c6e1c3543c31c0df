"""Runs jobs at their times. `jobs.py` declares them.

Each singleton runs its jobs in tasks beside its handlers, and never the same job twice at a time. The store remembers which of them
have run, so the next owner goes on from there.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from inspect import (
    BoundArguments,
    iscoroutinefunction,
    signature,
)
from math import floor
from typing import Any, Literal, Protocol

from quorate.core import Clock, current_log, sleep
from quorate.registry.logs import LOGGER

from .crontab import time_after, zone_of

Missed = Literal["skip", "once", "all"]

WAIT_S = 60.0  # at most, before the wall clock is read again, because it may have been set
CLOCKS_S = 3600.0  # by which the clocks of two nodes may differ
# By this much, this node's clock may be set back before a job that keeps no record goes by the new time.
SET_BACK_S = 60.0


class Interrupted(RuntimeError):
    """A child process was ended from outside. Its singleton starts again, and a job's run counts as interrupted."""


@dataclass(frozen=True, slots=True)
class Schedule:
    """When a job runs. Times are in seconds since 1970.

    `missed` says what happens to the times at which no node could run it. `repeat`: a run that was interrupted counts as missed.
    """

    missed: Missed
    repeat: bool
    zone: str

    def after(self, time: float) -> float:
        """The first time for the job after this one."""
        raise NotImplementedError

    def next(self, last: float, now: float) -> float:
        """The time of the next run, if it has run for all times up to `last`. It may be in the past."""
        following = self.after(last)
        return self.after(now) if following <= now and self.missed == "skip" else following

    def done(self, at: float, now: float) -> float:
        """Up to which time the job has run, once it was started at `now` for the time `at`."""
        return at if self.missed == "all" else max(at, now)

    @property
    def times(self) -> str:
        """The times in words."""
        raise NotImplementedError


@dataclass(frozen=True, slots=True)
class Period(Schedule):
    """All multiples of a period."""

    period_s: float

    def after(self, time: float) -> float:
        number = floor(time / self.period_s) + 1
        while number * self.period_s <= time:  # rounding
            number += 1
        return number * self.period_s

    @property
    def times(self) -> str:
        return f"{self.period_s:g} s"


@dataclass(frozen=True, slots=True)
class Cron(Schedule):
    """The times of a cron expression in a time zone."""

    expression: str

    def after(self, time: float) -> float:
        return time_after(self.expression, self.zone, time)

    @property
    def times(self) -> str:
        return f"{self.expression} {self.zone}"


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


def job_id(name: str, schedule: Schedule) -> str:
    """What the store calls a job. With other times, it is another job."""
    return f"{name}: {schedule.times}"


class Memory(Protocol):
    """Remembers up to which time each job has run, whatever happens to the node."""

    def job_done(self, job: str) -> float | None: ...

    async def set_job_done(self, job: str, until: float) -> None:
        """Raises `ClaimLost`."""
        ...


class Timetable:
    """The times of one job, as this node's clock shows them. Pure.

    `recorded` is the time up to which the job has run, on any node. It never decreases.
    """

    def __init__(self, schedule: Schedule, recorded: float, now: float) -> None:
        self.recorded = recorded
        self._schedule = schedule
        self._limit_s = SET_BACK_S if schedule.missed == "skip" else CLOCKS_S
        # Below `recorded` while this clock is so far behind that the job goes by it alone.
        self._last = recorded
        self._at = schedule.next(recorded, now)

    def next(self, now: float) -> float:
        """The time of the next run, which may be in the past."""
        last = self._last
        if now >= self.recorded:
            last = self.recorded
        elif last > now + self._limit_s and (self._schedule.repeat or self._schedule.missed == "skip"):
            last = now
        if last != self._last:
            self._last, self._at = last, self._schedule.next(last, now)
        return self._at

    @property
    def waits(self) -> bool:
        """Whether the next run is after all recorded ones, even by this clock."""
        return self._last >= self.recorded

    def ran(self, at: float, now: float) -> None:
        """The job was started at `now` for the time `at`."""
        self._last = self._schedule.done(at, now)
        self.recorded = max(self.recorded, self._last)
        self._at = self._schedule.next(self._last, now)

    def behind_s(self, now: float) -> float:
        """By how much the recorded time is ahead of this clock, if that is much; otherwise 0."""
        return self.recorded - now if self.recorded > now + SET_BACK_S else 0.0


class Work:
    """What a singleton does by itself: its jobs that run now. While it is held, no job begins."""

    __slots__ = ("_open", "running")

    def __init__(self) -> None:
        self.running: set[asyncio.Task[None]] = set()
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
        task = asyncio.ensure_future(job)
        self.running.add(task)
        task.add_done_callback(self.running.discard)
        await asyncio.wait([task])
        task.result()


async def apart(begin: Callable[[], Awaitable[object]]) -> None:
    """Await `begin()` in a task of its own. If it is cancelled from inside, that is an error like any other."""
    task = asyncio.ensure_future(begin())
    await asyncio.wait([task])
    if task.cancelled():
        raise RuntimeError("it was cancelled, or something that it has awaited")
    task.result()


async def run_job(
    name: str,
    method: Callable[..., Awaitable[object]],
    save: Callable[[], Awaitable[None]],
    schedule: Schedule,
    memory: Memory,
    work: Work,
    clock: Clock,
    label: str | None = None,
) -> None:
    """Run a job at its times, for ever. A run counts as done when `save` has made its changes durable. `label` is for the log."""
    job, takes_time = job_id(name, schedule), bool(signature(method).parameters)
    name = label or name
    kept = schedule.missed != "skip"
    recorded, now = memory.job_done(job) if kept else None, clock.wall()
    times = Timetable(schedule, now if recorded is None else recorded, now)

    async def run(at: float) -> None:
        times.ran(at, clock.wall())
        if kept and not schedule.repeat:
            await memory.set_job_done(job, times.recorded)
        time = (datetime.fromtimestamp(at, zone_of(schedule.zone)),) if takes_time else ()
        try:
            await apart(partial(method, *time))
        except Interrupted:
            raise
        except Exception as error:  # noqa: BLE001 -- whatever the user's job raises
            current_log(LOGGER, name).error(
                "the job %s has failed, and runs again at its next time", name, exc_info=error
            )
        if kept and schedule.repeat:
            await save()
            await memory.set_job_done(job, times.recorded)

    if kept and recorded is None:
        await memory.set_job_done(job, now)
    while True:
        at = await _next_time(name, times, clock)
        if work.held:
            await work.released()
        else:
            await work.do(run(at))


async def _next_time(name: str, times: Timetable, clock: Clock) -> float:
    """Wait for the next time of a job, and return it."""
    told = False
    while (at := times.next(now := clock.wall())) > now:
        if not told and (behind_s := times.behind_s(now)):
            told = True
            current_log(LOGGER, name).warning(
                "the job %s has run for times that are %.0f s ahead of this node's clock. %s. Check the clocks of all nodes",
                name,
                behind_s,
                "It waits until then, so that it does not run twice"
                if times.waits
                else "It goes by this clock until then",
            )
        await sleep(clock, min(at - now, WAIT_S))
    return at
