"""The times of a cron expression in a time zone.

cronsim finds the times of day that match, without a zone. This module reads the spellings that people type, and decides what happens
when the clocks change. It follows Debian's cron, with or without a field for seconds:

* If neither the minute nor the hour begins with `*`, the times are *fixed*. One that is skipped is due when the clocks have
  changed, and one that is repeated is due the first time.
* Other times go by the clock: they are due whenever it shows them.
"""

import re
from bisect import bisect_left
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from difflib import get_close_matches
from functools import lru_cache
from math import floor
from zoneinfo import ZoneInfo, available_timezones

from cronsim import CronSim, CronSimError

NICKNAMES = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}


@dataclass(frozen=True, slots=True)
class Field:
    """One field of an expression. `names` stand for the values from `first` on."""

    title: str
    first: int
    last: int
    names: str = ""

    def plain(self, text: str) -> str:
        """The field with numbers for names, and without ranges that go past its end."""
        return ",".join(map(self._unwrapped, re.sub("[a-z]{3,}", self._number, text).split(",")))

    def _number(self, word: re.Match[str]) -> str:
        names = enumerate(self.names.split(), self.first)
        return next((str(number) for number, name in names if name.startswith(word[0])), word[0])

    def _unwrapped(self, term: str) -> str:
        found = re.fullmatch(r"([0-9]+)-([0-9]+)(/.*)?", term)
        if found is None or int(found[1]) <= int(found[2]):
            return term
        if self is WEEKDAY and int(found[2]) == 0:
            return f"{found[1]}-7{found[3] or ''}"
        if found[3]:
            raise ValueError(f"a range with a step must not go past the last {self.title}; list the values")
        return f"{found[1]}-{self.last},{self.first}-{found[2]}"


SECOND, MINUTE, HOUR = Field("second", 0, 59), Field("minute", 0, 59), Field("hour", 0, 23)
DAY = Field("day of the month", 1, 31)
MONTH = Field(
    "month", 1, 12, "january february march april may june july august september october november december"
)
WEEKDAY = Field("day of the week", 0, 7, "sunday monday tuesday wednesday thursday friday saturday")
FIELDS = (SECOND, MINUTE, HOUR, DAY, MONTH, WEEKDAY)


def zone_of(name: str) -> tzinfo:
    """The time zone with this name. UTC needs no database. Raises `ValueError`."""
    if name.upper() == "UTC":
        return _utc()
    try:
        return ZoneInfo(name)
    except KeyError, ValueError, OSError:
        known = {one.lower(): one for one in sorted(available_timezones())}
    if not known:
        raise ValueError(
            f"the time zone {name!r} needs a time zone database, and this machine has none: run `pip install tzdata`"
        )
    similar = [known[one] for one in known if one.endswith(f"/{name.lower()}")]
    similar += [known[one] for one in get_close_matches(name.lower(), known, 1, 0.8)]
    advice = f"did you mean {similar[0]!r}?" if similar else "use a name such as 'Europe/Berlin'"
    raise ValueError(f"unknown time zone {name!r}; {advice}")


@lru_cache(maxsize=1)
def _utc() -> tzinfo:
    try:
        return ZoneInfo("UTC")  # a job may read `at.tzinfo.key`
    except KeyError:
        return UTC


def check_expression(expression: str, zone: str) -> None:
    """Raise `ValueError` for an invalid expression or time zone."""
    zone_of(zone)
    try:
        _read(expression)
    except ValueError as error:
        raise ValueError(f"invalid cron expression {expression!r}: {error}") from None


def time_after(expression: str, zone: str, time: float) -> float:
    """The first time of the expression after `time`, in seconds since 1970."""
    return float(Times(_read(expression), zone_of(zone)).after(floor(time)))


def local_time(instant: float, zone: str) -> datetime:
    """The `at` of a run. In the second pass of a repeated hour it has a fixed offset, because `==` and `hash` ignore `fold`."""
    at = datetime.fromtimestamp(instant, zone_of(zone))
    offset = at.utcoffset()
    return at.replace(tzinfo=timezone(offset, at.tzname() or zone)) if at.fold and offset is not None else at


def doubt_about(expression: str, zone: str, now: float) -> str | None:
    """A warning with the next three times, if the author of a valid expression may have meant other ones."""
    typed = _typed(expression)
    if (doubt := _other_order(typed) or _long_step(typed)) is None:
        return None
    times = []
    for _ in range(3):
        now = time_after(expression, zone, now)
        times.append(f"{datetime.fromtimestamp(now, zone_of(zone)):%a %Y-%m-%d %H:%M:%S}")
    return f"the next times of the cron expression {expression!r} are {', '.join(times)} ({zone}). {doubt}"


# Spellings


def _typed(expression: str) -> list[str]:
    """The fields as they were typed, in lower case."""
    text = re.sub(r"\s*,\s*", ",", expression.strip().lower())
    return NICKNAMES.get(text, text).split()


@lru_cache(maxsize=1000)
def _read(expression: str) -> tuple[str, ...]:
    """The six fields, as cronsim takes them. Raises `ValueError` with the cause."""
    typed = _typed(expression)
    _check_form(typed)
    texts = typed if len(typed) == len(FIELDS) else ["0", *typed]
    if "?" in texts:
        texts = _from_quartz(texts)
    fields = tuple(map(Field.plain, FIELDS, texts, strict=False))
    for field, text, plain in zip(FIELDS, texts, fields, strict=True):
        if not _has_times([plain if one is field else "*" for one in FIELDS]):
            order = ". Of six fields, the first is the second, and none is the year" if texts is typed else ""
            raise ValueError(
                f"the {field.title} cannot be {text!r}; its values are {field.first} to {field.last}{order}"
            )
    if not _has_times(list(fields)):
        raise ValueError("there is no such date, so the job would never run")
    return fields


def _check_form(typed: list[str]) -> None:
    first = typed[0] if typed else ""
    if first == "@reboot":
        raise ValueError(
            "a cluster has no single start. Use @quorate.only_one for work that begins whenever a node becomes its owner"
        )
    if first == "@every":
        raise ValueError("use @quorate.every(seconds) for a period")
    if first.startswith("@"):
        raise ValueError(f"a nickname stands alone, and is one of {', '.join(NICKNAMES)}")
    if first.startswith(("tz=", "cron_tz=")):
        raise ValueError("give the time zone apart from the expression, as `tz`")
    if len(typed) not in (5, 6):
        raise ValueError(
            f"it needs five fields (minute, hour, day of the month, month, day of the week), not {len(typed)}. A sixth in "
            "front is the second; there is none for a year or a command"
        )


def _from_quartz(texts: list[str]) -> list[str]:
    """Read `?` as `*`, where Quartz, Spring and crontab agree on the result."""
    if any(text == "?" and field not in (DAY, WEEKDAY) for field, text in zip(FIELDS, texts, strict=True)):
        raise ValueError(
            "`?` can stand only for the day of the month or of the week. Of six fields, the first is the second; if the "
            "last is a year, as in AWS, leave it out"
        )
    if re.search(r"(^|[,-])[0-9]", texts[-1]):
        raise ValueError(
            "`?` is from Quartz, where Sunday is 1, but here Monday is 1. Write the names of the days, such as MON-FRI"
        )
    return ["*" if text == "?" else text for text in texts]


def _has_times(fields: list[str]) -> bool:
    try:
        return next(CronSim(" ".join(fields), datetime.min.replace(year=2000)), None) is not None
    except CronSimError, AssertionError:  # it asserts that no step follows a `#`
        return False


def _other_order(typed: list[str]) -> str | None:
    """Other schedulers read a sixth field at the end, as the year or the second. Nobody adds one to `*/2 * * * *`."""
    if len(typed) == 5 or "?" in typed or (typed[0].startswith("*") and set(typed[1:]) == {"*"}):
        return None
    try:
        _read(" ".join([typed[-1], *typed[:-1]]))
    except ValueError:
        return None
    return (
        "It has six fields, so the first is the second, not the minute. If these times are right, write `?` or names of days "
        "in the last field. If not, leave the last field out"
    )


def _long_step(typed: list[str]) -> str | None:
    for field, text in zip(FIELDS[-len(typed) :], typed, strict=True):
        if (found := re.fullmatch(r"[*0]/([0-9]+)", text)) and int(found[1]) > field.last - field.first + 1:
            return (
                f"The step {text!r} is longer than the range of the {field.title}, so it means only {field.first}. Write that, or use "
                "@quorate.every(seconds) for a period"
            )
    return None


# Changes of the clock


@dataclass(frozen=True, slots=True)
class Times:
    """The times of six fields in a zone. An instant is in whole seconds since 1970; a reading is what a clock there shows."""

    fields: tuple[str, ...]
    zone: tzinfo

    @property
    def fixed(self) -> bool:
        return not (self.fields[1].startswith("*") or self.fields[2].startswith("*"))

    def after(self, now: int) -> int:
        at = self._first(self._reading(now), now)
        early, late = self._instants(self._reading(now))
        if now < late and not self.fixed:  # the clocks are about to go back, and to show earlier times again
            change = self._change(early, late)
            return min(at, self._first(self._before(change), change - 1))
        return at

    def _first(self, reading: datetime, now: int) -> int:
        """The first instant after `now` of a match after `reading`."""
        while True:
            early, late = self._instants(next(CronSim(" ".join(self.fields), reading)))
            if early > late:  # skipped
                change = self._change(late, early)
                if self.fixed:
                    return change
                reading = self._before(change)
            elif early > now:
                return early
            elif self.fixed:  # repeated, and it was due the first time
                reading = self._reading(self._change(early, late) - 1)
            else:
                return late

    def _reading(self, instant: int) -> datetime:
        return datetime.fromtimestamp(instant, self.zone).replace(tzinfo=None, fold=0)

    def _before(self, change: int) -> datetime:
        """One second less than the first reading after a change."""
        return self._reading(change) - timedelta(seconds=1)

    def _instants(self, reading: datetime) -> tuple[int, int]:
        """The instant of a reading by the offset before a change, and by that after it. Usually, they are equal."""
        early, late = (int(reading.replace(tzinfo=self.zone, fold=fold).timestamp()) for fold in (0, 1))
        return early, late

    def _change(self, start: int, end: int) -> int:
        """The instant after `start`, and not after `end`, at which the clocks change."""

        def offset(instant: int) -> object:
            return datetime.fromtimestamp(instant, self.zone).utcoffset()

        return start + bisect_left(range(start, end), True, key=lambda one: offset(one) != offset(start))
