"""Jobs that run at certain times: `@every(30)` and `@cron("0 3 * * *")`.

Each singleton runs its jobs in tasks beside its handlers, and never the same job twice at a time. The store remembers which of them
have run, so the next owner goes on from there.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from datetime import datetime
from functools import cache, partial
from inspect import (
    BoundArguments,
    Parameter,
    isasyncgenfunction,
    iscoroutinefunction,
    isgeneratorfunction,
    signature,
)
from math import floor
from typing import Any, Literal, Protocol, TypeVar
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from quorate.core import Clock, ConfigError, current_log, sleep
from quorate.core.runtime.program import Origin
from quorate.registry.logs import LOGGER
from quorate.registry.records.keys import encode_name

F = TypeVar("F", bound=Callable[..., Any])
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
        # In the hour that is repeated when summer time ends, the first results may be those of its first half.
        found = CronSim(self.expression, datetime.fromtimestamp(time, ZoneInfo(self.zone)))
        return next(at for one in found if (at := one.timestamp()) > time)

    @property
    def times(self) -> str:
        return f"{self.expression} {self.zone}"


def every(
    period_s: float, *, missed: Missed = "skip", repeat: bool = True, name: str | None = None
) -> Callable[[F], F]:
    """Run a function, or an `async def` method of a singleton, every `period_s` seconds.

    The times are multiples of the period since 1970, so a move does not shift them. The rest is described at `cron`.
    """
    if isinstance(period_s, bool) or not isinstance(period_s, int | float):
        raise TypeError(f"every() takes a number of seconds, as in @every(30), not {period_s!r:.100}")
    if not 0 < period_s < float("inf"):
        raise ValueError(f"a period must be over 0 seconds, not {period_s:g}")
    return _scheduled(Period(missed, repeat, "UTC", period_s), name)


def cron(
    expression: str,
    *,
    tz: str | ZoneInfo = "UTC",
    missed: Missed = "once",
    repeat: bool = True,
    name: str | None = None,
) -> Callable[[F], F]:
    """Run a function, or an `async def` method of a singleton, at the times of a cron expression, as of Debian's cron.

        @quorate.cron("*/5 * * * *", tz="Europe/Berlin")
        async def report(self, at: datetime) -> None: ...

    `at`, which may be left out, is the time for which it runs.

    A function runs on one of the nodes that export it, as the singleton `name` (by default "module.function"). If it has a parameter
    `own`, that is as for `only_one`. A plain `def` function runs in a child process. A method runs while its singleton does.

    `missed`: if no node could run it for a while, it then runs once, for each time ("all"), or not at all ("skip").

    `repeat`: if its node dies in the middle, the next owner runs it again (at least once). With `repeat=False` it does not (at most
    once). With `missed="skip"` it never does, and may run twice if the clocks of two nodes differ.

    An exception is logged, and the job runs again at its next time. If the clock of a node is set
    forward, a job may be up to a minute late.
    Raises `ValueError` for an invalid expression or time zone.
    """
    if not isinstance(expression, str):
        raise TypeError(f'cron() takes an expression, as in @cron("0 3 * * *"), not {expression!r:.100}')
    try:
        schedule = Cron(missed, repeat, str(tz), expression)
        schedule.after(0.0)
    except (CronSimError, StopIteration) as error:
        raise ValueError(f"invalid cron expression {expression!r}: {error}") from None
    except (KeyError, ValueError):
        raise ValueError(f"unknown time zone {str(tz)!r}") from None
    return _scheduled(schedule, name)


def _scheduled(schedule: Schedule, singleton: str | None) -> Callable[[F], F]:
    if schedule.missed not in ("skip", "once", "all"):
        raise ValueError(f'missed must be "skip", "once" or "all", not {schedule.missed!r}')
    if singleton is not None and not (isinstance(singleton, str) and singleton):
        raise TypeError(f"the name of a job must be a str that is not empty, not {singleton!r:.100}")

    def declare(method: F) -> F:
        name = getattr(method, "__qualname__", repr(method))
        is_method = _is_method(method)
        if not iscoroutinefunction(method):
            if is_method:
                raise TypeError(
                    f"{name} must be an `async def` method. Only a function outside of a class may block"
                )
            require_plain(method)
        if is_method and singleton is not None:
            raise TypeError(f"{name} is a method, so it has the name of its singleton; leave out name=")
        if hasattr(method, "_quorate_schedule"):
            raise TypeError(f"{name} has times already; use a second method that calls the first")
        parameters = list(signature(method).parameters.values())[1:]
        if sum(one.default is one.empty and one.kind is not Parameter.VAR_KEYWORD for one in parameters) > 1:
            raise TypeError(f"{name} must take no argument, or one: the time for which it runs")
        method._quorate_schedule = schedule  # type: ignore[attr-defined]
        if not is_method:
            vars(method)["_quorate_declares"] = cache(partial(_declared, schedule, singleton, Origin.here()))
        return method

    return declare


def _is_method(function: Callable[..., object]) -> bool:
    scope = getattr(function, "__qualname__", "").rpartition(".")[0]
    in_class = bool(scope) and not scope.endswith("<locals>")
    return in_class or not callable(function) or list(signature(function).parameters)[:1] == ["self"]


def require_plain(function: object) -> None:
    """Raise `TypeError` unless this is a function that does its work when it is called."""
    named = callable(function) and hasattr(function, "__qualname__") and not isinstance(function, type)
    if not named or isgeneratorfunction(function) or isasyncgenfunction(function):
        raise TypeError(
            f"{function!r:.100} must be an `async def` function, or a plain `def` function, without `yield`"
        )


def _declared(schedule: Schedule, name: str | None, origin: Origin, function: Callable[..., object]) -> type:
    """The class for a function that is exported. Until then, the function may still be wrapped, or become a method."""
    from .functions import job_class  # which needs `Singleton`, as that needs this module

    try:
        _arguments(function, None, None)
    except TypeError:
        raise ConfigError(
            f"the job {function.__qualname__} can take only the time for which it runs, and `own`"
        ) from None
    if name is not None:
        encode_name(name)
    return job_class(function, schedule, name, origin)


def _arguments(function: Callable[..., object], at: object, own: object) -> BoundArguments:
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
    given = _arguments(function, at, own)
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
        time = (datetime.fromtimestamp(at, ZoneInfo(schedule.zone)),) if takes_time else ()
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
