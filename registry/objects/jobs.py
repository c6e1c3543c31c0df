"""`@every(30)` and `@cron("0 3 * * *")`: they declare a function, or a method of a singleton, as a job."""

import logging
from collections.abc import Callable
from functools import cache, partial
from inspect import (
    Parameter,
    isasyncgenfunction,
    iscoroutinefunction,
    isgeneratorfunction,
)
from typing import Any, TypeVar
from zoneinfo import ZoneInfo

from quorate.core import ConfigError
from quorate.core.children.program import Origin
from quorate.core.runtime.signatures import signature
from quorate.registry.logs import LOGGER
from quorate.registry.records.keys import encode_name

from .functions import job_class
from .schedule import Cron, Missed, Period, Schedule, job_arguments

F = TypeVar("F", bound=Callable[..., Any])


class DefaultZone:
    """The time zone of a `@cron` without `tz`. It is global, because decorators run before any node exists."""

    def __init__(self) -> None:
        self._name = "UTC"
        self._used_by: str | None = None

    def set(self, name: str) -> None:
        """Only `quorate.django` calls this."""
        if self._used_by is not None and name != self._name:
            logging.getLogger(LOGGER).warning(
                "@cron(%r) was imported before django.setup(), so it runs in %s and not in %s. Import it later, or pass tz=",
                *(self._used_by, self._name, name),
            )
        self._name = name

    def use_for(self, expression: str) -> str:
        self._used_by = expression
        return self._name


DEFAULT_ZONE = DefaultZone()


def every(
    period_s: float,
    *,
    missed: Missed = "skip",
    repeat: bool = True,
    name: str | None = None,
    timeout_s: float | None = None,
) -> Callable[[F], F]:
    """Run a function, or an `async def` method of a singleton, every `period_s` seconds.

    The times are multiples of the period since 1970, so a move does not shift them. The rest is described at `cron`.
    """
    if isinstance(period_s, bool) or not isinstance(period_s, int | float):
        raise TypeError(f"every() takes a number of seconds, as in @every(30), not {period_s!r:.100}")
    if not 0 < period_s < float("inf"):
        raise ValueError(f"a period must be over 0 seconds, not {period_s:g}")
    return _scheduled(Period(missed, repeat, "UTC", period_s, timeout_s=timeout_s), name)


def cron(
    expression: str,
    *,
    tz: str | ZoneInfo | None = None,
    missed: Missed = "once",
    repeat: bool = True,
    name: str | None = None,
    timeout_s: float | None = None,
) -> Callable[[F], F]:
    """Run a function, or an `async def` method of a singleton, at the times of a cron expression, as of Debian's cron.

        @quorate.cron("*/5 * * * *", tz="Europe/Berlin")
        async def report(self, at: datetime) -> None: ...

    An expression has five fields: minute, hour, day of the month, month, and day of the week. An optional sixth field *in front*
    selects the seconds. These forms are allowed:

    - Lists, ranges and steps: `0, 30 9-17 * * *`, `*/5 * * * *`, `0 22-2 * * *`.
    - Names, in upper or lower case: `0 7 * * mon-fri`, `0 7 * January Sat-Sun`. Sunday is also 0 and 7.
    - Nicknames: `@hourly`, `@daily`, `@midnight`, `@weekly`, `@monthly`, `@yearly`, `@annually`.
    - The last day of a month, `0 0 L * *`, and its last weekday, `0 0 LW * *`.
    - The last Friday of a month, `0 0 * * 5L`, and its second Monday, `0 0 * * mon#2`.

    The expression may have `?` for one of the days, as in Quartz; then name the weekdays, because Quartz numbers them
    differently. If neither day field begins with `*`, a day must match either field. `@reboot` and years are refused. A
    warning is logged if a sixth field looks as if it was meant to come last, or if a step exceeds its field.

    The default of `tz` is UTC, or `TIME_ZONE` in a project with `quorate.django`.

    The optional parameter `at` is the time for which the run was scheduled, in the zone `tz`. When clocks go back, the second
    pass of the repeated hour has a fixed offset instead. So the times of two runs are never equal.

    A function runs on one of the nodes that export it, as the singleton `name` (by default "module.function"). If it has a parameter
    `own`, that is as for `only_one`. A plain `def` function runs in a subprocess. A method runs while its singleton does.

    `missed`: if times have passed without a run, it then runs for the latest ("once"), for each ("all"), or not at all ("skip").

    `repeat`: if its singleton or its node ends in the middle, the run is repeated with the same `at`, and given up after five
    attempts. With `repeat=False` or `missed="skip"` it is not repeated.

    `timeout_s`: a run that takes longer is cancelled, and its subprocess is ended. Without it, a run that outlasts its period is logged.

    An exception is logged, and the job runs again at its next time. If the clock of a node is set forward, a job may be up to a
    minute late. `node.jobs` lists and steers jobs.
    Raises `ValueError` for an invalid expression or time zone.

    If neither the minute nor the hour begins with `*`, a time that daylight saving skips runs at the change, and a repeated
    time runs once. Other jobs run whenever the clock shows a matching time.

    After an interrupted run, the next one waits for one session lifetime, unless the job is `@idempotent`. Further repeats follow
    after 10 s, 1 minute and 5 minutes. An attempt that a planned move cancels does not count. `timeout_s` cannot cancel a thread.

    A job with `missed="skip"` and a period under 10 s (5 minutes in a partitioned singleton) records only one run in each
    such span, and changes of its result. The metrics count all its runs.

    If the owner's clock is behind the last recorded run by up to an hour (a minute with `missed="skip"`), the job waits. If
    the clock is further behind, the job follows the clock, and may run again for recorded times unless `repeat=False`.

    If one deploy removes a job and a later deploy brings it back, the job skips the times in between. If the job's whole function
    or class was removed, that holds only if the job's last node has run without it for 10 s, under the same node name. Otherwise
    the gap counts as an outage, and `missed` applies. While nodes with different schedules own a job in turn, each change of
    the owner drops the missed times.
    """
    if not isinstance(expression, str):
        raise TypeError(f'cron() takes an expression, as in @cron("0 3 * * *"), not {expression!r:.100}')
    from .crontab import check_expression

    zone = DEFAULT_ZONE.use_for(expression) if tz is None else str(tz)
    check_expression(expression, zone)
    return _scheduled(Cron(missed, repeat, zone, expression, timeout_s=timeout_s), name)


def _scheduled(schedule: Schedule, singleton: str | None) -> Callable[[F], F]:
    if schedule.missed not in ("skip", "once", "all"):
        raise ValueError(f'missed must be "skip", "once" or "all", not {schedule.missed!r}')
    limit_s = schedule.timeout_s
    if limit_s is not None and (isinstance(limit_s, bool) or not isinstance(limit_s, int | float)):
        raise TypeError(f"timeout_s must be a number of seconds, or None, not {limit_s!r:.100}")
    if limit_s is not None and not limit_s > 0:
        raise ValueError(f"timeout_s must be over 0 seconds, not {limit_s:g}")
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
    try:
        job_arguments(function, None, None)
    except TypeError:
        raise ConfigError(
            f"the job {function.__qualname__} can take only the time for which it runs, and `own`"
        ) from None
    if name is not None:
        encode_name(name)
    return job_class(function, schedule, name, origin)
