"""Delivers reminders, wherever they are kept. Each is a message when it is due.

A reminder is deleted, or set to its next time, when its method has returned. So it runs at least once.

A delivery is recorded before its method is called. If its end is not recorded, it was *interrupted*: perhaps the method has ended its
object or its node. It is then repeated after growing delays, and given up after `ATTEMPTS` interruptions in a row. A method that
raises, or that an orderly move or stop cancels, is repeated without limit.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, replace
from functools import partial
from traceback import walk_tb
from typing import Any, Protocol

from quorate.core import Clock, DecodeError, Exit
from quorate.core.goals import reachable
from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.runtime.signatures import signature
from quorate.core.servers.replies import for_the_caller
from quorate.registry.records.failures import Failures
from quorate.registry.records.keys import decode_name
from quorate.registry.records.troubles import REMINDER, REPEATED, Failure, failure_in, stored_text

from .reminder import ATTEMPTS, MAX_DELAY_S, Following, Reminder
from .timetable import SET_S, Budget, Timetable

LOG_EACH = 60  # of the tries to call a method that is missing, so about once an hour
UNDER_WAY = 8  # reminders of one owner that are being handled, before further ones wait
ERROR_CHARS = 200
# For how long a failing reminder stays a trouble after its next time, if nothing more is heard of it; and one that is given up.
UNHEARD_S, GIVEN_UP_S = 1.5 * MAX_DELAY_S, 3600.0

# The reminder whose method has called this code.
DELIVERED: ContextVar[Reminder | None] = ContextVar("delivered", default=None)


class Place(Protocol):
    """Where reminders are kept. A step of a reminder that is no longer current does nothing."""

    async def begin(self, reminder: Reminder) -> None:
        """Store that a delivery begins."""

    async def call(self, server: Any, method: str, args: Sequence[object]) -> None: ...

    async def handled(self, reminder: Reminder, following: Following) -> None:
        """Store the end of a delivery, with or after the changes of its method."""

    def cut_off(self, reminder: Reminder, following: Following) -> None:
        """Begin to store the end of a delivery whose message was cancelled."""


@dataclass(eq=False, slots=True)
class Due:
    """The message that a reminder is due. It also receives the reply."""

    deliveries: "Deliveries"
    place: Place
    reminder: Reminder

    def __repr__(self) -> str:
        return f"{self.reminder.title!r}, which calls {self.reminder.method}"

    _quorate_outline = __repr__  # for crash reports

    @property
    def current(self) -> bool:
        """False if the reminder was cancelled or replaced meanwhile."""
        return self.deliveries.is_current(self.reminder)

    def reply(self, value: object) -> None:
        self.deliveries.delivered(self.reminder, failed=False)

    def fail(self, error: Exception) -> None:
        self.deliveries.delivered(self.reminder, failed=True)

    async def handle(self, call: Callable[[], Awaitable[None]]) -> None:
        """Record the delivery, make the call, and record its end."""
        place, reminder = self.place, self.reminder
        await place.begin(reminder)
        if not self.current:
            return
        self.deliveries.budget.release(reminder)  # the method may wait for long, which costs the node nothing
        try:
            reminder.runs = True
            DELIVERED.set(reminder)
            try:
                await call()
            finally:
                reminder.runs = False
                DELIVERED.set(None)
        except (Exception, SystemExit, Exit) as error:
            from quorate.registry.transactions.messages import Unsaved

            on_purpose = isinstance(error, Exit) and not isinstance(error, Unsaved)
            failed = partial(reminder.postponed, error=stored_text(error, ERROR_CHARS))
            if not on_purpose and reminder.tries + 1 >= REPEATED:
                self.deliveries.report(replace(reminder, tries=reminder.tries + 1), error)
            await place.handled(reminder, reminder.following if on_purpose else failed)
            raise
        await place.handled(reminder, reminder.following)


def is_of_a_reminder(error: BaseException) -> bool:
    """Whether the method of a reminder has raised it. Then it was reported as that reminder's failure."""
    return any(frame.f_code is Due.handle.__code__ for frame, _ in walk_tb(error.__traceback__))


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
            await delivery.place.call(server, reminder.method, args)
        except BaseException as error:
            if for_the_caller(method, error) is None:  # otherwise it is dropped, as in a cast
                raise
        finally:
            if overrun is not None:
                overrun.cancel()

    def overran(every_s: float) -> None:
        delivery.deliveries.log(reminder.key).warning(
            "the reminder %r of %r has run for longer than its period of %g s. Other messages wait for it, and the times that pass "
            "meanwhile are skipped",
            reminder.title,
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
    reminder, name = delivery.reminder, delivery.reminder.title
    error = f"cannot call {type(server).__qualname__}.{reminder.method}: {cause:.200}"
    if error != reminder.error or reminder.tries % LOG_EACH == 0:
        delivery.deliveries.log(reminder.key).error(
            "the reminder %r of %r %s. It is kept, and tried again within a minute. If you have renamed or changed the "
            "method, keep one with the old name and arguments that calls the new one. To drop the reminder, call "
            "`await self.cancel_reminder(%r)` in take_over",
            name,
            server.name,
            error,
            name,
        )
    await delivery.place.handled(reminder, partial(reminder.postponed, error=error))


class Deliveries:
    """The reminders that one ownership has in memory. `moves()` says whether the ownership is being given up in order."""

    def __init__(
        self,
        name: bytes,
        clock: Clock,
        budget: Budget,
        deliver: Callable[[Due], None],
        log: Callable[[bytes], SafeLogger],
        moves: Callable[[], bool],
        failures: Failures,
    ) -> None:
        self.log = log  # for records about an entity
        self.budget = budget
        self._name = name  # of the shard
        self._clock = clock
        self._deliver = deliver
        self._moves = moves
        self._failures = failures
        self._stopped = False
        self._places: dict[Reminder, Place] = {}
        self._timetable = Timetable(clock, budget, UNDER_WAY, self._send)

    def add(self, reminder: Reminder, place: Place) -> None:
        self._places[reminder] = place
        if reminder.tries >= REPEATED:
            self.report(reminder)
        if not (reminder.begun or reminder.given_up):
            self._schedule(reminder)

    def remove(self, reminder: Reminder, *, stays: bool = False) -> None:
        """If it `stays`, only its object has stopped."""
        self._places.pop(reminder, None)
        self._timetable.remove(reminder)
        if self._failures.groups and not stays:
            self._failures.ended(REMINDER, (self._name, reminder.key), reminder.method, reminder.title)

    def report(self, reminder: Reminder, error: BaseException | None = None) -> None:
        """Tell operators that it keeps failing."""
        failure = (
            Failure.stored(reminder.error or "") if error is None else failure_in(None, error, ERROR_CHARS)[1]
        )
        now, address = self._clock.monotonic(), (self._name, reminder.key)
        lasts_s = (
            GIVEN_UP_S if reminder.given_up else max(0.0, reminder.left_s(self._clock.wall())) + UNHEARD_S
        )
        self._failures.stuck(
            REMINDER, address, reminder.method, reminder.title, failure, reminder.tries, now, now + lasts_s
        )

    def stop(self) -> None:
        self._stopped = True
        self._timetable.close()

    def owed(self) -> list[Reminder]:
        """Those whose time has come, also if they wait for a retry. This looks at all."""
        now = self._clock.wall()
        return [one for one in self._places if not one.given_up and (one.tries or one.left_s(now) <= 0)]

    def is_current(self, reminder: Reminder) -> bool:
        return reminder in self._places

    def delivered(self, reminder: Reminder, *, failed: bool) -> None:
        if failed and reminder.sent and (place := self._places.get(reminder)) is not None:
            if reminder.begun and self._moves():
                place.cut_off(reminder, lambda _: replace(reminder, begun=False))
            elif reminder.begun:
                place.cut_off(reminder, partial(self.interrupted, reminder))
            else:  # the message has not reached the object
                reachable("reminders: a delivery has not reached its object")
                later = reminder.postponed(self._clock.wall(), "its object does not start, or has stopped")
                reminder.tries, reminder.until, reminder.error = later.tries, later.until, later.error
                if reminder.tries >= REPEATED:
                    self.report(reminder)
                self._schedule(reminder)
        self._timetable.done(reminder)

    def interrupted(self, reminder: Reminder, now: float) -> Reminder:
        """Log a delivery without an end, and return what replaces its reminder."""
        reachable("reminders: a delivery was interrupted")
        later, log = reminder.interrupted(now), self.log(reminder.key)
        text = "the reminder %r of %r was interrupted by the end of its object or its node (%d in a row)"
        facts = reminder.title, self._term(reminder.key), later.interruptions
        if later.given_up:
            log.error(f"{text}, so it is given up. Mend its method, and set it again", *facts)
        elif later.interruptions >= ATTEMPTS:
            log.error(f"{text}, so this time is given up. It is tried once at %s", *facts, later.at)
        else:
            log.warning(f"{text}, and is repeated in %.0f s", *facts, later.until - now)
        return later

    def warn_of_clock(self, ahead: Reminder) -> None:
        self.log(ahead.key).warning(
            "the reminder %r of %r, and perhaps others, was set by a clock that was far ahead of this node's: it is due at "
            "%s. It runs within %g s all the same. Check the clocks of all nodes",
            ahead.title,
            self._term(ahead.key),
            ahead.at,
            ahead.longest_s,
        )

    def _term(self, key: bytes) -> object:
        return decode_name(key or self._name)

    def _schedule(self, reminder: Reminder) -> None:
        reminder.sent = False
        if not self._stopped:
            self._timetable.add(reminder)

    def _send(self, reminder: Reminder) -> None:
        if (place := self._places.get(reminder)) is None:
            self._timetable.done(reminder)
        else:
            reminder.sent = True
            self._deliver(Due(self, place, reminder))
