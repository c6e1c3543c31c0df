"""Reminders: calls that a singleton or an entity has asked for at a later time, and that survive its node.

The coordination store keeps them. The owner of a singleton or a partition loads them when it starts, and delivers each as a message
when it is due. A reminder is deleted, or set to its next time, when its method has returned. So it runs at least once.

A reminder that is replaced while its method runs, or by a start after it has come due, is still owed. It is kept under a second name
(`OWED`) until it was handled.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from heapq import heapify, heappop, heappush
from inspect import isawaitable
from itertools import count
from math import floor, inf
from typing import Any

from quorate.core import (
    Backlog,
    Clock,
    DecodeError,
    Exit,
    Timer,
    TooLarge,
    backoff_s,
    call_method,
    current_log,
    pack,
    slices,
    unpack,
)
from quorate.core.servers.replies import for_the_caller
from quorate.registry.logs import LOGGER
from quorate.registry.states.owned import Owned, Pending

FIRST_DELAY_S, MAX_DELAY_S = 0.1, 60.0  # before a reminder that has failed is delivered again
WAIT_S = 60.0  # at most, before the wall clock is read again, because it may have been set
SET_S = 1.0  # by which the wall clock may move against the monotonic one unnoticed
UNDER_WAY = 8  # reminders of one owner that are being handled, before further ones wait ...
UNDER_WAY_S = 1.0  # ... for this long at most
REMINDER_BYTES = 16 * 1024  # of its name and its arguments
LATEST = 2.0**36  # in seconds since 1970; two thousand years from now
OWED = "\0owed"  # at the end of a name
AT_ONCE = 500  # reminders that are loaded in one turn of the loop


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
    waits: bool = field(default=False, init=False)  # it is in the heap
    runs: bool = field(default=False, init=False)  # its method is in progress

    @property
    def at(self) -> datetime:
        return datetime.fromtimestamp(self.due, UTC)

    @property
    def is_for_a_time(self) -> bool:
        return self.longest_s is None and not self.until

    def repeats(self, other: "Reminder") -> bool:
        """Whether both make the same call with the same period."""
        same = (self.method, self.arguments, self.every_s) == (other.method, other.arguments, other.every_s)
        return same and self.every_s is not None

    def left_s(self, now: float) -> float:
        """How long it has to wait. Negative if it is overdue."""
        left_s = self.due - now if self.longest_s is None else min(self.due - now, self.longest_s)
        return min(self.until - now, MAX_DELAY_S) if self.until else left_s

    def following(self, now: float) -> "Reminder | None":
        """What replaces it after it was handled. Times that have passed meanwhile are left out."""
        if self.every_s is None:
            return None
        periods = max(0, floor((now - self.due) / self.every_s)) + 1
        return replace(
            self, due=self.due + periods * self.every_s, longest_s=self.every_s, tries=0, until=0.0
        )

    def postponed(self, now: float) -> "Reminder":
        """What replaces it after a failure."""
        return replace(
            self, tries=self.tries + 1, until=now + backoff_s(self.tries, FIRST_DELAY_S, MAX_DELAY_S)
        )

    def encode(self, name: str) -> bytes:
        """The record of the reminder under this name. One that is owed does not repeat."""
        every_s = None if name.endswith(OWED) else self.every_s
        return pack([self.method, self.arguments, self.due, every_s, self.longest_s, self.tries, self.until])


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


class Unsaved(Exit):
    """Ends a process that could not save the changes of its message. So that message does not count as handled."""


@dataclass(eq=False, slots=True)
class Due:
    """The message that a reminder is due. It also receives the reply."""

    reminders: "Reminders"
    reminder: Reminder

    @property
    def current(self) -> bool:
        """False if the reminder was cancelled or replaced meanwhile."""
        return self.reminders.is_current(self.reminder)

    def reply(self, value: object) -> None:
        self.reminders.delivered(self.reminder, failed=False)

    def fail(self, error: Exception) -> None:
        self.reminders.delivered(self.reminder, failed=True)

    async def handle(self, call: Callable[[Reminder], Awaitable[bool]]) -> None:
        """Make the call, if the reminder is current. It returns False if it could not be made."""
        reminders, reminder = self.reminders, self.reminder
        if not self.current:
            return
        try:
            reminder.runs = True
            try:
                made = await call(reminder)
            finally:
                reminder.runs = False
        except Unsaved:
            await reminders.handled(reminder, reminder.postponed)
            raise
        except Exit:  # on purpose
            await reminders.handled(reminder, reminder.following)
            raise
        except Exception:
            await reminders.handled(reminder, reminder.postponed)
            raise
        await reminders.handled(reminder, reminder.following if made else reminder.postponed)


class Reminders:
    """The reminders of one ownership. Changes count when the store has them, and raise `ClaimLost` and `TooLarge`."""

    def __init__(self, owned: Owned, clock: Clock, backlog: Backlog, deliver: Callable[[Due], None]) -> None:
        self._owned = owned
        self._clock = clock
        self._backlog = backlog
        self._deliver = deliver
        self._by_key: dict[bytes, dict[str, Reminder]] = {}
        self._count = 0
        self._heap: list[tuple[float, int, Reminder]] = []  # by monotonic time; also those that were replaced
        self._offset_s = clock.wall() - clock.monotonic()  # when the heap was last sorted
        self._numbers = count()
        self._under_way: dict[Reminder, float] = {}  # since when; the oldest first
        self._loading: Pending[None] | None = None
        self._timer: Timer | None = None
        self._looks_at = inf

    def load(self) -> Pending[None]:
        """Begin to deliver the reminders of earlier owners."""
        if self._loading is None:
            self._loading = self._owned.run(self._load)
        return self._loading

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._heap.clear()
        self._under_way.clear()

    async def of(self, key: bytes) -> Mapping[str, Reminder]:
        if self._loading is not None:
            await self._loading.result()
        own = self._by_key.get(key, {})
        return {name: reminder for name, reminder in own.items() if not name.endswith(OWED)}

    async def set(self, reminder: Reminder, *, starts: bool, timed: bool) -> None:
        """Set a reminder. `starts`: its object is starting. `timed`: it has a first time, and not only a period."""
        size = len(reminder.name) + len(reminder.arguments)
        if size > REMINDER_BYTES:
            raise TooLarge(
                f"a reminder of {size} bytes is over the limit of {REMINDER_BYTES}; nothing was stored",
                size_bytes=size,
                limit_bytes=REMINDER_BYTES,
            )

        def changes() -> dict[str, Reminder | None]:
            own, name = self._by_key.get(reminder.key, {}), reminder.name
            earlier, owed = own.get(name), own.get(name + OWED)
            if earlier is not None:
                if starts and not timed and earlier.repeats(reminder):
                    return {}
                if earlier.runs or (starts and (not earlier.waits or earlier.due <= self._clock.wall())):
                    return {name + OWED: earlier, name: reminder}
            if owed is not None and not (starts or owed.runs):
                return {name + OWED: None, name: reminder}
            return {name: reminder}

        await self.load().result()
        await self._change(reminder.key, changes).result()

    def cancel(self, key: bytes, name: str | None) -> Pending[None] | None:
        """Begin to cancel one reminder of an entity, or all (None). Returns None if there never were any."""

        def changes() -> dict[str, None]:
            return {one: None for one in self._by_key.get(key, {}) if name in (None, one.removesuffix(OWED))}

        return None if self._loading is None else self._change(key, changes)

    # For deliveries

    def is_current(self, reminder: Reminder) -> bool:
        return self._by_key.get(reminder.key, {}).get(reminder.name) is reminder

    async def handled(self, reminder: Reminder, following: Callable[[float], Reminder | None]) -> None:
        await self._change(
            reminder.key,
            lambda: {reminder.name: following(self._clock.wall())} if self.is_current(reminder) else {},
        ).result()

    def delivered(self, reminder: Reminder, *, failed: bool) -> None:
        self._under_way.pop(reminder, None)
        if failed and self.is_current(reminder) and not reminder.waits:
            later = reminder.postponed(self._clock.wall())
            reminder.tries, reminder.until = later.tries, later.until
            self._schedule(reminder)
        self._arm()

    # Internal

    async def _load(self) -> None:
        async for some in slices((await self._owned.load_reminders()).items(), AT_ONCE):
            for part, data in some:
                key, name = unpack(part)
                self._put(key, name, Reminder(key, name, *unpack(data)[:7]))

    def _change(self, key: bytes, changes: Callable[[], Mapping[str, Reminder | None]]) -> Pending[None]:
        """Store `changes()`, which is called after all earlier changes were made."""

        async def attempt() -> None:
            if new := changes():
                parts = {pack([key, name]): one.encode(name) if one else None for name, one in new.items()}
                await self._owned.save_reminders(parts)
            for name, reminder in new.items():
                self._put(key, name, reminder)

        return self._owned.run(attempt)

    def _put(self, key: bytes, name: str, reminder: Reminder | None) -> None:
        own = self._by_key.setdefault(key, {})
        self._count -= own.pop(name, None) is not None
        if reminder is not None:
            own[name] = reminder
            self._count += 1
            if reminder.name == name:
                self._schedule(reminder)
            else:  # it is owed now, and already on its way
                reminder.name, reminder.every_s = name, None
        elif not own:
            del self._by_key[key]
        if len(self._heap) > 2 * self._count + UNDER_WAY:
            self._heap = [entry for entry in self._heap if self.is_current(entry[2])]
            heapify(self._heap)

    def _schedule(self, reminder: Reminder) -> None:
        reminder.waits = True
        heappush(self._heap, self._entry(reminder))
        self._arm()

    def _entry(self, reminder: Reminder) -> tuple[float, int, Reminder]:
        return self._clock.monotonic() + reminder.left_s(self._clock.wall()), next(self._numbers), reminder

    def _follow_wall_clock(self) -> None:
        """If the wall clock was set, move the reminders that are for a time of day."""
        offset_s = self._clock.wall() - self._clock.monotonic()
        if abs(offset_s - self._offset_s) > SET_S:
            self._offset_s = offset_s
            self._heap = [self._entry(one[2]) if one[2].is_for_a_time else one for one in self._heap]
            heapify(self._heap)

    def _arm(self) -> None:
        """Have `_look` called when the next reminder can be delivered."""
        if not self._heap or not self._owned.lasts():
            return
        now = self._clock.monotonic()
        at = min(now + WAIT_S, self._heap[0][0])
        if len(self._under_way) >= UNDER_WAY:
            at = max(at, next(iter(self._under_way.values())) + UNDER_WAY_S)
        if max(at, now) < self._looks_at:
            if self._timer is not None:
                self._timer.cancel()
            self._looks_at = max(at, now)
            self._timer = self._clock.call_later(max(at - now, 0.001), self._look)

    def _look(self) -> None:
        self._timer, self._looks_at = None, inf
        self._follow_wall_clock()
        now, due = self._clock.monotonic(), []
        self._under_way = {one: since for one, since in self._under_way.items() if now < since + UNDER_WAY_S}
        while self._heap and self._heap[0][0] <= now and len(self._under_way) < UNDER_WAY:
            reminder = heappop(self._heap)[2]
            reminder.waits = False
            if self.is_current(reminder):
                self._under_way[reminder] = now
                due.append(Due(self, reminder))
        self._backlog.add(self._deliver, due)
        self._arm()


async def remind(server: Any, delivery: Due) -> None:
    async def call(reminder: Reminder) -> bool:
        try:
            method = server._quorate_methods[reminder.method]
            args, _ = server._quorate_cell.kernel.codec.decode_call(reminder.arguments)
        except (KeyError, DecodeError) as error:  # another version of the class may have set it
            current_log(LOGGER).error(
                "%r cannot handle its reminder %r here, will retry: %r", server.name, reminder.name, error
            )
            return False
        try:
            if isawaitable(result := call_method(method, server, args, {})):
                await result
        except BaseException as error:
            if for_the_caller(method, error) is None:  # otherwise it is dropped, as in a cast
                raise
        return True

    await delivery.handle(call)
