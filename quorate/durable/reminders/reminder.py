"""A reminder: a call that a singleton or an entity has asked for at a later time, and that survives its node. Pure.

A reminder is still owed if it is replaced while its method runs, or by a start after it has come due, or if its own method cancels it.
It is kept under a second name (`OWED`) until it was handled. Any other cancellation, and `retire`, also drop what is owed.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from math import floor, inf
from typing import Literal

from quorate.core import TooLarge, backoff_s, pack, unpack
from quorate.hashing import hash64
from quorate.registry.records.hint import AHEAD_S, Hint

FIRST_DELAY_S, MAX_DELAY_S = 0.1, 60.0  # before a reminder that has failed is delivered again
# Before the repetitions of an interrupted one; each may be up to twice as long. The first death is seldom the reminder's fault.
REPEAT_AFTER_S = (0.0, 5.0, 15.0, 30.0)
ATTEMPTS = len(REPEAT_AFTER_S) + 1
PAUSE_S = 600.0  # at least, between a time of a periodic reminder that was given up and its next one
REMINDER_BYTES = 16 * 1024  # of its name and its arguments
LATEST = 2.0**36  # in seconds since 1970; two thousand years from now
AT_ONCE = 250  # reminders that are loaded in one turn of the loop
OWED = "\0owed"  # at the end of a name
BESIDE = "\0beside"  # after a name, and before what tells several of its reminders apart


@dataclass(frozen=True, slots=True)
class ReminderStatus:
    """A reminder, for the operator. `due` is in seconds since 1970. `attempts` have failed in a row, the last with `error`.

    One that has "failed" was given up. If it is periodic, it is tried again at `due`.
    """

    name: str
    method: str
    due: float
    every_s: float | None
    state: Literal["waiting", "running", "retrying", "failed"]
    attempts: int
    error: str | None


@dataclass(eq=False, slots=True)
class Reminder:
    """A call of `method` in the entity `key`. `due` is in seconds since 1970; after `tries` failures it waits `until` later.

    If it was set for a duration, it never has more than `longest_s` seconds to go, whatever the wall clocks have shown.
    """

    key: bytes
    name: str
    method: str
    arguments: bytes
    due: float
    every_s: float | None = None
    longest_s: float | None = None
    tries: int = 0
    until: float = 0.0
    begun: bool = False  # the store has the start of a delivery, and not its end
    interruptions: int = 0  # in a row
    error: str | None = None  # of the last delivery
    named: bool = field(default=False, kw_only=True)  # `set_reminder` has just got a name; not stored
    sent: bool = field(default=False, init=False)  # it is on its way to its object
    runs: bool = field(default=False, init=False)  # its method is in progress

    @property
    def title(self) -> str:
        """The name by which the user knows it."""
        return self.name.removesuffix(OWED).partition(BESIDE)[0]

    @property
    def is_listed(self) -> bool:
        return not (self.name.endswith(OWED) or self.given_up)

    @property
    def at(self) -> datetime:
        return datetime.fromtimestamp(self.due, UTC)

    @property
    def is_for_a_time(self) -> bool:
        return self.longest_s is None and not self.until

    @property
    def is_immediate(self) -> bool:
        """Whether it was set for one call without a delay."""
        return self.longest_s == 0 and self.every_s is None

    @property
    def hint(self) -> Hint:
        if self.until:
            return Hint(self.until, self._longest_delay_s)
        return Hint(self.due, inf if self.longest_s is None else self.longest_s)

    @property
    def _is_spread(self) -> bool:
        """Whether `until` keeps it apart from others (see `interrupted`). A tight limit on the wait would bring them together."""
        return self.interruptions > 1

    @property
    def _longest_delay_s(self) -> float:
        """How far away `until` was at most when it was set, by the clock that has set it."""
        return MAX_DELAY_S if self._is_spread else backoff_s(self.tries - 1, FIRST_DELAY_S, MAX_DELAY_S)

    @property
    def given_up(self) -> bool:
        """Whether it is kept only to be shown."""
        return self.interruptions >= ATTEMPTS and self.every_s is None

    def require_fits(self) -> None:
        """Raises `TooLarge`."""
        size = len(self.name) + len(self.arguments)
        if size > REMINDER_BYTES:
            raise TooLarge(
                f"a reminder of {size} bytes is over the limit of {REMINDER_BYTES}; nothing was stored",
                size_bytes=size,
                limit_bytes=REMINDER_BYTES,
            )

    def status(self) -> ReminderStatus:
        state: Literal["waiting", "running", "retrying", "failed"] = "retrying" if self.tries else "waiting"
        if self.begun or self.interruptions >= ATTEMPTS:
            state = "running" if self.begun else "failed"
        return ReminderStatus(self.title, self.method, self.due, self.every_s, state, self.tries, self.error)

    def repeats(self, other: "Reminder") -> bool:
        """Whether both make the same call with the same period."""
        same = (self.method, self.arguments, self.every_s) == (other.method, other.arguments, other.every_s)
        return same and self.every_s is not None

    def is_ahead(self, now: float) -> bool:
        """Whether it was stored by a clock that was far ahead of this one."""
        return self.longest_s is not None and self.due - now > self.longest_s + AHEAD_S

    def left_s(self, now: float) -> float:
        """How long it has to wait. Negative if it is overdue."""
        if self.until:
            return min(self.until - now, self._longest_delay_s)
        if self.every_s is not None and self.every_s == self.longest_s and self.is_ahead(now):
            return (self.due - now) % self.every_s  # otherwise each move would begin the period again
        return self.due - now if self.longest_s is None else min(self.due - now, self.longest_s)

    def by_clock(self, now: float) -> "Reminder":
        """The same wait, for a clock that is behind the one that has set it. So the next start does not begin the wait again."""
        is_prolonged = not self._is_spread and self.until - now > self._longest_delay_s
        if not (is_prolonged or self.hint.is_ahead(now)):
            return self
        at = now + self.left_s(now)
        return replace(self, until=at) if self.until else replace(self, due=at)

    def following(self, now: float) -> "Reminder | None":
        """What replaces it after it was handled. Times that have passed meanwhile are left out."""
        if self.every_s is None:
            return None
        due = self._time_after(now, self.every_s)
        return Reminder(self.key, self.name, self.method, self.arguments, due, self.every_s, self.every_s)

    def postponed(self, now: float, error: str) -> "Reminder":
        """What replaces it after its method has raised, or could not be called."""
        until = now + backoff_s(self.tries, FIRST_DELAY_S, MAX_DELAY_S)
        return replace(self, tries=self.tries + 1, until=until, begun=False, interruptions=0, error=error)

    def interrupted(self, now: float, shard: bytes = b"") -> "Reminder":
        """What replaces it after a delivery without an end. Only `shard` tells plain singletons apart, which have no key."""
        error = "its object or its node has ended while it ran"
        later = replace(
            self,
            tries=self.tries + 1,
            until=0.0,
            begun=False,
            interruptions=self.interruptions + 1,
            error=error,
        )
        if later.interruptions < ATTEMPTS:
            # Those that ran beside the one that ends the node must not meet it again, or they would be given up with it.
            spread = 1 + hash64(pack([self.key or shard, self.name, self.tries])) % 1000 / 1000
            later.until = now + REPEAT_AFTER_S[self.interruptions] * spread
        elif self.every_s is not None:
            later.due = self._time_after(now + PAUSE_S, self.every_s)
            later.longest_s = later.due - now
        return later

    def _time_after(self, time: float, every_s: float) -> float:
        """The next time of the period. It is after `due`, unless that is from a clock that was far ahead."""
        periods = floor((time - self.due) / every_s)
        return self.due + ((periods if self.due > time + AHEAD_S else max(0, periods)) + 1) * every_s

    def encode(self, name: str) -> bytes:
        """The record of the reminder under this name. One that is owed does not repeat. Older nodes read seven fields."""
        every_s = None if name.endswith(OWED) else self.every_s
        first = [self.method, self.arguments, self.due, every_s, self.longest_s, self.tries, self.until]
        return pack([*first, self.begun, self.interruptions, self.error])

    @staticmethod
    def decode(part: bytes, data: bytes) -> "Reminder":
        return Reminder(*unpack(part), *unpack(data)[:10])


Following = Callable[[float], Reminder | None]  # what replaces a reminder, at a time
Changed = dict[str, Reminder | None]  # by name


def statuses_of(reminders: Iterable[Reminder]) -> list[ReminderStatus]:
    return sorted((one.status() for one in reminders), key=lambda one: (one.due, one.name))


def replacing(
    reminder: Reminder, find: Callable[[str], Reminder | None], now: float, *, starts: bool, timed: bool
) -> Changed:
    """The changes that set a reminder. `starts`: its object is starting. `timed`: it has a first time, and not only a period."""
    name = reminder.name
    earlier, owed = find(name), find(name + OWED)
    if earlier is not None and not earlier.given_up:
        if starts and not timed and earlier.repeats(reminder):
            return {}
        if earlier.runs or (starts and (earlier.sent or earlier.begun or earlier.due <= now)):
            return {name + OWED: earlier, name: reminder}
    if owed is not None and not (starts or owed.runs):
        return {name + OWED: None, name: reminder}
    return {name: reminder}


def loses_a_call(reminder: Reminder, earlier: Reminder | None, changed: Changed) -> bool:
    """Whether these changes drop a call with other arguments, although the user has not given both the same name."""
    if earlier is None or reminder.named or reminder.name not in changed or changed.get(reminder.name + OWED):
        return False
    return earlier.arguments != reminder.arguments and not earlier.given_up


def lost_call_error(reminder: Reminder) -> ValueError:
    """The refusal of a reminder that `loses_a_call`."""
    return ValueError(
        f"the reminder {reminder.name!r} is pending with other arguments, so this one was not set. To have both, give each its "
        f"own name=. To replace the earlier one, pass name={reminder.name!r}"
    )


def first_time(now: float, after_s: float | None, at: datetime | None, every_s: float | None) -> float:
    """When a reminder with these arguments of `set_reminder` is due. Raises `TypeError` and `ValueError`."""
    if every_s is not None and not (isinstance(every_s, int | float) and 0.001 <= every_s < LATEST):
        raise ValueError(f"every_s must be a number of seconds from 0.001 on, not {every_s!r:.100}")
    if at is None:
        delay_s = every_s if after_s is None else after_s
        if delay_s is None:
            raise TypeError("a reminder needs a time: after_s, at or every_s")
        if not (isinstance(delay_s, int | float) and abs(delay_s) < LATEST):
            raise ValueError(f"after_s must be a number of seconds, not {delay_s!r:.100}")
        return now + max(0, delay_s)
    if after_s is not None:
        raise TypeError("a reminder takes after_s or at, not both")
    if not isinstance(at, datetime) or at.tzinfo is None:
        raise ValueError(f"at must be a datetime with a time zone, not {at!r:.100}")
    if not 0 <= at.timestamp() < LATEST:
        raise ValueError(f"{at} is too far from now for a reminder")
    return at.timestamp()
