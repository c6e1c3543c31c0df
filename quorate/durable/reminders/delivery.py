"""Delivers reminders, wherever they are kept. Each is a message when it is due.

A reminder is deleted, or set to its next time, when its method has returned. So it runs at least once.

A delivery is recorded before its method is called. If its end is not recorded, it was *interrupted*: perhaps the method has ended its
object or its node. It is then repeated after growing delays, and given up after `ATTEMPTS` interruptions in a row. A method that
raises, or that an orderly move or stop cancels, is repeated without limit. A declared error ends its delivery.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from hashlib import blake2b
from typing import Any, Protocol

from quorate.core import Clock, DecodeError, Exit, Request, pack
from quorate.core.goals import reachable
from quorate.core.processes.kernel import Kernel
from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.runtime.signatures import signature
from quorate.durable.transactions.way import Way, running_way
from quorate.registry.errors import Retry
from quorate.registry.records.failures import Failures
from quorate.registry.records.keys import decode_name, holds_singletons, partition_named
from quorate.registry.records.troubles import REMINDER, REPEATED, Failure, failure_in, stored_text
from quorate.registry.routing import messages
from quorate.registry.routing.messages import REENTRANT_REMINDER
from quorate.registry.timetable import SET_S, Budget, Timetable

from .reminder import ATTEMPTS, MAX_DELAY_S, OWED, Following, Reminder

LOG_EACH = 60  # of the tries to call a method that is missing, so about once an hour
UNDER_WAY = 8  # reminders of one owner that are being handled, before further ones wait
ERROR_CHARS = 200
# For how long a failing reminder stays a trouble after its next time, if nothing more is heard of it; and one that is given up.
UNHEARD_S, GIVEN_UP_S = 1.5 * MAX_DELAY_S, 3600.0
IN_TURN_S = 2.0  # after which a `@reentrant` method that holds up its object is warned of
DECLARED = "declared "  # before the type of such an error, in a trouble


class Place(Protocol):
    """Where reminders are kept. A step of a reminder that is no longer current does nothing."""

    async def begin(self, reminder: Reminder) -> None:
        """Store that a delivery begins."""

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

    def request(self, kind: Any) -> Request:
        """This message for an object of that class."""
        if kind.reentrant_reminders and hasattr(
            getattr(kind, self.reminder.method, None), "_quorate_reentrant"
        ):
            self.deliveries.hold_namesakes(self.reminder)
            return Request(REENTRANT_REMINDER, (self,), {}, self)
        return Request(messages.REMINDER, (self,), {}, self)

    def reply(self, value: object) -> None:
        self.deliveries.delivered(self.reminder, failed=False)

    def fail(self, error: Exception) -> None:
        self.deliveries.delivered(self.reminder, failed=True)


class ReminderRun(Way):
    """One delivery. Only the log and the operator hear of its errors."""

    is_own = True

    def __init__(self, server: Any, kernel: Kernel, method: Any, due: Due) -> None:
        self._kernel, self.method, self.kwargs = kernel, method, {}
        self.server, self.due, self.reminder, self.failures = server, due, due.reminder, due.reminder.tries

    async def admit(self) -> bool | None:
        server, due, place, reminder = self.server, self.due, self.due.place, self.reminder
        if not due.current:
            return False
        try:  # another version of the class may have set it
            if self.method is None:
                raise LookupError("there is no such public method")
            self.args = self._kernel.codec.decode_call(reminder.arguments)[0]
            signature(self.method).bind(server, *self.args)
        except (LookupError, TypeError, DecodeError) as error:
            await _cannot_call(server, due, str(error))
            return False
        await place.begin(reminder)
        if not due.current:
            return False
        due.deliveries.budget.release(reminder)  # the method may wait for long, which costs the node nothing
        reminder.runs, self._timers, later = True, [], self._kernel.clock.call_later
        if every_s := reminder.every_s:
            text = f"has run for longer than its period of {every_s:g} s, so times are skipped. Other messages wait for it, unless it is reentrant"
            self._timers.append(later(max(every_s, SET_S), self.warn, text))
        if server.reentrant_reminders is None and hasattr(self.method, "_quorate_reentrant"):
            self._timers.append(later(IN_TURN_S, self._holds_up))
        return None

    def _holds_up(self) -> None:
        cell = self._kernel.cells.get(self.server.pid.serial)
        if not (others_wait := cell is not None and cell.waiting()):
            self._timers[-1] = self._kernel.clock.call_later(IN_TURN_S, self._holds_up)
        self.warn_once(
            "holds up all other messages, although its method is @reentrant. Set `reentrant_reminders = True` in the "
            f"class, so that it runs as in a call, or False to keep it so [{'notice' if others_wait else 'advice'}]"
        )

    def key(self) -> str:
        """The shard is left out, because an object may move to another."""
        one, shard = self.reminder, self.due.deliveries._name
        kind = partition_named(shard).kind if one.key and not holds_singletons(shard) else ""
        fields = pack([kind, one.key or shard, one.title, one.method, one.arguments, one.due])
        return blake2b(fields, digest_size=16).hexdigest()

    def close(self) -> None:
        self.reminder.runs = False
        while self._timers:
            self._timers.pop().cancel()

    async def returned(self, result: object) -> None:
        if not self.completed:
            await self.due.place.handled(self.reminder, self.reminder.following)

    async def refused(self, error: Exception) -> None:
        cure = "In a `Durable`, the reminders that it has set are undone too. To have it repeated, raise quorate.Retry"
        cure = "Its last block has completed it" if self.completed else cure
        self.warn(f"has raised {type(error).__name__}, and is not repeated. {cure} [notice]")
        self.due.deliveries.report(self.reminder, error, declared=True)
        await self.returned(None)

    async def exited(self, end: Exit) -> None:
        from quorate.durable.transactions.messages import Unsaved

        await (self.failed if isinstance(end, Unsaved) else self.returned)(end)

    async def failed(self, error: BaseException) -> None:
        if self.begun and isinstance(error, Retry) and not hasattr(self.method, "_quorate_idempotent"):
            self.warn_once(
                "repeats changes that it has saved. Save at its end, or mark it @quorate.idempotent"
            )
        if isinstance(error, Exception | SystemExit | Exit):
            reminder, tries, text = self.reminder, self.failures + 1, stored_text(error, ERROR_CHARS)
            if tries >= REPEATED:
                self.due.deliveries.report(replace(reminder, tries=tries), error)
                if isinstance(error, Retry) and tries.bit_count() == 1:
                    self.warn(f"has failed {tries} times, and keeps trying: {text}")
            await self.due.place.handled(reminder, partial(reminder.postponed, error=text))

    def warn(self, text: str) -> None:
        reminder, server = self.reminder, self.server
        facts = reminder.title, server.name, text, type(server).__qualname__, reminder.method
        self.due.deliveries.log(reminder.key).warning("the reminder %r of %r %s (%s.%s)", *facts)

    def warn_once(self, text: str) -> None:
        if (self.reminder.method, text) not in (warned := self.due.deliveries.warned):
            warned.add((self.reminder.method, text))
            self.warn(text)


def running_reminder() -> Reminder | None:
    """The reminder whose method has called this code."""
    return way.reminder if isinstance(way := running_way(), ReminderRun) else None


async def _cannot_call(server: Any, delivery: Due, cause: str) -> None:
    """Keep the reminder for a version of the class that can handle it."""
    reminder, name = delivery.reminder, delivery.reminder.title
    error = f"cannot call {type(server).__qualname__}.{reminder.method}: {cause:.600}"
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
        kind: str,
        clock: Clock,
        budget: Budget,
        deliver: Callable[[Due], None],
        log: Callable[[bytes], SafeLogger],
        moves: Callable[[], bool],
        failures: Failures,
    ) -> None:
        self.log = log  # for records about an entity
        self.budget = budget
        self._name, self._kind = name, kind  # of the shard, and of its class
        self._clock = clock
        self._deliver = deliver
        self._moves = moves
        self._failures = failures
        self.warned: set[tuple[str, str]] = set()  # methods, and texts
        # A reentrant one, and those that wait for it.
        self._held: dict[tuple[bytes, str], list[Reminder]] = {}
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

    def report(
        self, reminder: Reminder, error: BaseException | None = None, *, declared: bool = False
    ) -> None:
        """Tell operators that it keeps failing, or has ended with a `declared` error."""
        failure = (
            Failure.stored(reminder.error or "") if error is None else failure_in(None, error, ERROR_CHARS)[1]
        )
        now, address = self._clock.monotonic(), (self._name, reminder.key)
        lasts_s = (
            GIVEN_UP_S if reminder.given_up else max(0.0, reminder.left_s(self._clock.wall())) + UNHEARD_S
        )
        name, tries = reminder.title, reminder.tries + declared
        if declared:  # it stays listed after the reminder's end
            name, failure, lasts_s = name + OWED, failure._replace(brief=DECLARED + failure.brief), GIVEN_UP_S
        self._failures.stuck(REMINDER, address, reminder.method, name, failure, tries, now, now + lasts_s)

    def stop(self) -> None:
        self._stopped = True
        self._timetable.close()

    def owed(self) -> list[Reminder]:
        """Those whose time has come, also if they wait for a retry. This looks at all."""
        now = self._clock.wall()
        return [one for one in self._places if not one.given_up and (one.tries or one.left_s(now) <= 0)]

    def is_current(self, reminder: Reminder) -> bool:
        return reminder in self._places

    def hold_namesakes(self, reminder: Reminder) -> None:
        """Until it is `delivered`, a reminder that replaces it waits. Only one run of a name can be owed."""
        self._held[_lane(reminder)] = [reminder]

    def delivered(self, reminder: Reminder, *, failed: bool) -> None:
        if self._held and reminder in self._held.get(_lane(reminder), [])[:1]:
            for waiting in filter(self.is_current, self._held.pop(_lane(reminder))[1:]):
                self._schedule(waiting)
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
        later, log = reminder.interrupted(now, self._name), self.log(reminder.key)
        text = "the reminder %r of %r was interrupted by the end of its object or its node (%d in a row, in %s.%s)"
        facts = reminder.title, self._term(reminder.key), later.interruptions, self._kind, reminder.method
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
        elif self._held and (held := self._held.get(_lane(reminder))):
            held[1:] = *filter(self.is_current, held[1:]), reminder
            self._timetable.done(reminder)
        else:
            reminder.sent = True
            self._deliver(Due(self, place, reminder))


def _lane(reminder: Reminder) -> tuple[bytes, str]:
    return reminder.key, reminder.name.removesuffix(OWED)
