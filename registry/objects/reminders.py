"""Reminders: calls that a singleton or an entity has asked for at a later time, and that survive its node.

The coordination store keeps them. The owner of a singleton or a partition loads them when it starts, and delivers each as a message
when it is due. A reminder is deleted, or set to its next time, when its method has returned. So it runs at least once.

A delivery is recorded before its method is called. If its end is not recorded, it was *interrupted*: perhaps the method has ended its
object or its node. It is then repeated after growing delays, and given up after `ATTEMPTS` interruptions in a row. A method that
raises, or that an orderly move or stop cancels, is repeated without limit.

A reminder is still owed if it is replaced while its method runs, or by a start after it has come due, or if its own method cancels it.
It is kept under a second name (`OWED`) until it was handled. Any other cancellation, and `retire`, also drop what is owed.

The beginnings and ends of deliveries that wait for the store together share one write.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import partial
from heapq import heapify, heappop, heappush
from inspect import isawaitable, signature
from itertools import count
from math import floor, inf
from typing import Any, Literal

from quorate.core import (
    Backlog,
    Clock,
    DecodeError,
    Exit,
    Timer,
    TooLarge,
    backoff_s,
    call_method,
    pack,
    safe_repr,
    slices,
    unpack,
)
from quorate.core.goals import reachable
from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.servers.replies import for_the_caller
from quorate.hashing import hash64
from quorate.registry.records.keys import decode_name
from quorate.registry.states.owned import Owned, Pending
from quorate.registry.transactions.messages import Unsaved

FIRST_DELAY_S, MAX_DELAY_S = 0.1, 60.0  # before a reminder that has failed is delivered again
# Before the repetitions of an interrupted one; each may be up to twice as long. The first death is seldom the reminder's fault.
REPEAT_AFTER_S = (0.0, 5.0, 15.0, 30.0)
ATTEMPTS = len(REPEAT_AFTER_S) + 1
PAUSE_S = 600.0  # at least, between a time of a periodic reminder that was given up and its next one
AHEAD_S = 60.0  # by which a record may be ahead of this node's clock without a warning
LOG_EACH = 60  # of the tries to call a method that is missing, so about once an hour
WAIT_S = 60.0  # at most, before the wall clock is read again, because it may have been set
SET_S = 1.0  # by which the wall clock may move against the monotonic one unnoticed
UNDER_WAY = 8  # reminders of one owner that are being handled, before further ones wait ...
UNDER_WAY_S = 1.0  # ... for this long at most
SHARED = 2 * UNDER_WAY  # beginnings and ends of deliveries in one write, at most
REMINDER_BYTES = 16 * 1024  # of its name and its arguments
LATEST = 2.0**36  # in seconds since 1970; two thousand years from now
OWED = "\0owed"  # at the end of a name
AT_ONCE = 500  # reminders that are loaded in one turn of the loop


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
    waits: bool = field(default=False, init=False)  # it is in the heap
    runs: bool = field(default=False, init=False)  # its method is in progress

    @property
    def at(self) -> datetime:
        return datetime.fromtimestamp(self.due, UTC)

    @property
    def is_for_a_time(self) -> bool:
        return self.longest_s is None and not self.until

    @property
    def given_up(self) -> bool:
        """Whether it is kept only to be shown."""
        return self.interruptions >= ATTEMPTS and self.every_s is None

    def status(self) -> ReminderStatus:
        state: Literal["waiting", "running", "retrying", "failed"] = "retrying" if self.tries else "waiting"
        if self.begun or self.interruptions >= ATTEMPTS:
            state = "running" if self.begun else "failed"
        name = self.name.removesuffix(OWED)
        return ReminderStatus(name, self.method, self.due, self.every_s, state, self.tries, self.error)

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
            return min(self.until - now, MAX_DELAY_S)
        if self.every_s is not None and self.every_s == self.longest_s and self.is_ahead(now):
            return (self.due - now) % self.every_s  # otherwise each move would begin the period again
        return self.due - now if self.longest_s is None else min(self.due - now, self.longest_s)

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

    def interrupted(self, now: float) -> "Reminder":
        """What replaces it after a delivery without an end."""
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
            spread = 1 + hash64(pack([self.key, self.name, self.tries])) % 1000 / 1000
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
Steps = dict[Reminder, Following | None]  # ends of deliveries, and beginnings (None)

# The reminder whose method has called this code.
_DELIVERED: ContextVar[Reminder | None] = ContextVar("delivered", default=None)


def statuses_in(parts: Mapping[bytes, bytes], key: bytes) -> list[ReminderStatus]:
    """The reminders of one entity, from the stored ones of its partition."""
    return _statuses(Reminder.decode(part, data) for part, data in parts.items() if unpack(part)[0] == key)


def _statuses(reminders: Iterable[Reminder]) -> list[ReminderStatus]:
    return sorted((one.status() for one in reminders), key=lambda one: (one.due, one.name))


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


@dataclass(eq=False, slots=True)
class Due:
    """The message that a reminder is due. It also receives the reply."""

    reminders: "Reminders"
    reminder: Reminder

    def __repr__(self) -> str:
        return f"{self.reminder.name!r}, which calls {self.reminder.method}"

    _quorate_outline = __repr__  # for crash reports

    @property
    def current(self) -> bool:
        """False if the reminder was cancelled or replaced meanwhile."""
        return self.reminders.is_current(self.reminder)

    def reply(self, value: object) -> None:
        self.reminders.delivered(self.reminder, failed=False)

    def fail(self, error: Exception) -> None:
        self.reminders.delivered(self.reminder, failed=True)

    async def handle(self, call: Callable[[], Awaitable[None]]) -> None:
        """Record the delivery, make the call, and record its end."""
        reminders, reminder = self.reminders, self.reminder
        await reminders.begin(reminder)
        if not self.current:
            return
        try:
            reminder.runs = True
            _DELIVERED.set(reminder)
            try:
                await call()
            finally:
                reminder.runs = False
                _DELIVERED.set(None)
        except (Exception, SystemExit, Exit) as error:
            on_purpose = isinstance(error, Exit) and not isinstance(error, Unsaved)
            failed = partial(reminder.postponed, error=safe_repr(error, 200))
            await reminders.handled(reminder, reminder.following if on_purpose else failed)
            raise
        await reminders.handled(reminder, reminder.following)


async def remind(server: Any, delivery: Due) -> None:
    """Handle the message that a reminder of a `Singleton` is due."""
    reminder, kernel = delivery.reminder, server._quorate_cell.kernel
    if not delivery.current:
        return
    try:
        method, args = _call_in(server, reminder)
    except (LookupError, TypeError, DecodeError) as error:
        await _cannot_call(server, delivery, str(error))
        return

    async def call() -> None:
        every_s = reminder.every_s
        overrun = kernel.clock.call_later(max(every_s, SET_S), overran, every_s) if every_s else None
        try:
            if isawaitable(result := call_method(method, server, args, {})):
                await result
        except BaseException as error:
            if for_the_caller(method, error) is None:  # otherwise it is dropped, as in a cast
                raise
        finally:
            if overrun is not None:
                overrun.cancel()

    def overran(every_s: float) -> None:
        delivery.reminders.log(reminder.key).warning(
            "the reminder %r of %r has run for longer than its period of %g s. Other messages wait for it, and the times that pass "
            "meanwhile are skipped",
            reminder.name.removesuffix(OWED),
            server.name,
            every_s,
        )

    await delivery.handle(call)


def _call_in(server: Any, reminder: Reminder) -> tuple[Callable[..., object], Any]:
    """The method and the arguments. This raises if another version of the class has set a reminder that does not fit this one."""
    if (method := server._quorate_methods.get(reminder.method)) is None:
        raise LookupError("there is no such public method")
    args, _ = server._quorate_cell.kernel.codec.decode_call(reminder.arguments)
    signature(method).bind(server, *args)
    return method, args


async def _cannot_call(server: Any, delivery: Due, cause: str) -> None:
    """Keep the reminder for a version of the class that can handle it."""
    reminder, name = delivery.reminder, delivery.reminder.name.removesuffix(OWED)
    error = f"cannot call {type(server).__qualname__}.{reminder.method}: {cause:.200}"
    if error != reminder.error or reminder.tries % LOG_EACH == 0:
        delivery.reminders.log(reminder.key).error(
            "the reminder %r of %r %s. It is kept, and tried again within a minute. If you have renamed or changed the "
            "method, keep one with the old name and arguments that calls the new one. To drop the reminder, call "
            "`await self.cancel_reminder(%r)` in take_over",
            name,
            server.name,
            error,
            name,
        )
    await delivery.reminders.handled(reminder, partial(reminder.postponed, error=error))


class Reminders:
    """The reminders of one ownership. Changes count when the store has them, and raise `ClaimLost` and `TooLarge`."""

    def __init__(
        self,
        owned: Owned,
        clock: Clock,
        backlog: Backlog,
        deliver: Callable[[Due], None],
        log: Callable[[bytes], SafeLogger],
        moves: Callable[[], bool],
    ) -> None:
        """`moves()` says whether the ownership is being given up in order."""
        self._moves = moves
        self.log = log  # for records about an entity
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
        self._shared: tuple[Steps, Pending[None]] | None = None  # the write that further steps may join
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
        return {
            name: reminder for name, reminder in own.items() if not (name.endswith(OWED) or reminder.given_up)
        }

    async def statuses(self, key: bytes) -> list[ReminderStatus]:
        """All reminders of an entity, also those that were given up."""
        await self.of(key)
        return _statuses(self._by_key.get(key, {}).values())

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
            if earlier is not None and not earlier.given_up:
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
        """Begin to cancel one reminder of an entity, or all (None). Returns None if there never were any.

        If a reminder cancels itself by name, its delivery is still owed, because the changes of its method are not saved yet.
        """
        caller = _DELIVERED.get()
        spared = caller if caller is not None and caller.runs else None

        def changes() -> dict[str, Reminder | None]:
            own = self._by_key.get(key, {})
            if name is None:
                return dict.fromkeys(own)
            new: dict[str, Reminder | None] = {one: None for one in (name + OWED, name) if one in own}
            if any(own[one] is spared for one in new):
                new[name + OWED] = spared
            return new

        return None if self._loading is None else self._change(key, changes)

    # For deliveries

    def is_current(self, reminder: Reminder) -> bool:
        return self._by_key.get(reminder.key, {}).get(reminder.name) is reminder

    async def begin(self, reminder: Reminder) -> None:
        """Record that a delivery begins, if the reminder is current."""
        await self._record(reminder, None)

    async def handled(self, reminder: Reminder, following: Following) -> None:
        await self._record(reminder, following)

    def delivered(self, reminder: Reminder, *, failed: bool) -> None:
        self._under_way.pop(reminder, None)
        if failed and self.is_current(reminder) and not reminder.waits:
            if reminder.begun and self._moves():
                self._replace(reminder, lambda _: replace(reminder, begun=False))
            elif reminder.begun:
                self._replace(reminder, partial(self._interrupted, reminder))
            else:  # the message has not reached the object
                reachable("reminders: a delivery has not reached its object")
                later = reminder.postponed(self._clock.wall(), "its object does not start, or has stopped")
                reminder.tries, reminder.until, reminder.error = later.tries, later.until, later.error
                self._schedule(reminder)
        self._arm()

    # Internal

    async def _load(self) -> None:
        ahead, now = None, self._clock.wall()
        async for some in slices((await self._owned.load_reminders()).items(), AT_ONCE):
            for part, data in some:
                reminder = Reminder.decode(part, data)
                self._put(reminder.key, reminder.name, reminder)
                ahead = reminder if reminder.is_ahead(now) else ahead
                if reminder.begun:
                    self._replace(reminder, partial(self._interrupted, reminder))
        if ahead is not None:
            self.log(ahead.key).warning(
                "the reminder %r of %r, and perhaps others, was set by a clock that was far ahead of this node's: it is due at "
                "%s. It runs within %g s all the same. Check the clocks of all nodes",
                ahead.name.removesuffix(OWED),
                self._term(ahead.key),
                ahead.at,
                ahead.longest_s,
            )

    def _interrupted(self, reminder: Reminder, now: float) -> Reminder:
        reachable("reminders: a delivery was interrupted")
        later, log = reminder.interrupted(now), self.log(reminder.key)
        text = "the reminder %r of %r was interrupted by the end of its object or its node (%d in a row)"
        facts = reminder.name.removesuffix(OWED), self._term(reminder.key), later.interruptions
        if later.given_up:
            log.error(f"{text}, so it is given up. Mend its method, and set it again", *facts)
        elif later.interruptions >= ATTEMPTS:
            log.error(f"{text}, so this time is given up. It is tried once at %s", *facts, later.at)
        else:
            log.warning(f"{text}, and is repeated in %.0f s", *facts, later.until - now)
        return later

    def _term(self, key: bytes) -> object:
        return decode_name(key or self._owned.name)

    async def _record(self, reminder: Reminder, following: Following | None) -> None:
        """Store a step of a delivery, in a write that has not begun if there is one.

        So it may overtake writes of states. It depends on none, because a method returns when its changes are saved.
        """
        if self._shared is None or len(self._shared[0]) >= SHARED:
            first: Steps = {}
            self._shared = first, self._owned.run(partial(self._store, first))
        steps, write = self._shared
        steps[reminder] = following
        try:
            await write.result()
        except TooLarge:  # it may fit alone
            await self._owned.run(partial(self._store, {reminder: following})).result()

    async def _store(self, steps: Steps) -> None:
        if self._shared is not None and self._shared[0] is steps:
            self._shared = None
        now = self._clock.wall()
        new = {
            one: replace(one, begun=True) if following is None else following(now)
            for one, following in steps.items()
            if self.is_current(one)
        }
        if new:
            await self._owned.save_reminders(
                {pack([one.key, one.name]): to.encode(one.name) if to else None for one, to in new.items()}
            )
        for one, later in new.items():
            if steps[one] is None:
                one.begun = True
            else:
                self._put(one.key, one.name, later)

    def _replace(self, reminder: Reminder, following: Following) -> Pending[None]:
        return self._change(
            reminder.key,
            lambda: {reminder.name: following(self._clock.wall())} if self.is_current(reminder) else {},
        )

    def _change(self, key: bytes, changes: Callable[[], Mapping[str, Reminder | None]]) -> Pending[None]:
        """Store `changes()`, which is called after all earlier changes were made."""

        async def attempt() -> None:
            if new := changes():
                parts = {pack([key, name]): one.encode(name) if one else None for name, one in new.items()}
                await self._owned.save_reminders(parts)
            for name, reminder in new.items():
                self._put(key, name, reminder)

        self._shared = None  # later steps must not overtake this change
        return self._owned.run(attempt)

    def _put(self, key: bytes, name: str, reminder: Reminder | None) -> None:
        own = self._by_key.setdefault(key, {})
        self._count -= own.pop(name, None) is not None
        if reminder is not None:
            own[name] = reminder
            self._count += 1
            if reminder.name != name:  # it is owed now, and already on its way
                reminder.name, reminder.every_s = name, None
            elif not (reminder.begun or reminder.given_up):
                self._schedule(reminder)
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
