"""Begins things at their times, a limited number at a time. Durations follow the monotonic clock, and times of day the wall clock."""

from collections.abc import Callable
from heapq import heapify, heappop, heappush
from itertools import count
from math import inf
from typing import Any, Generic, Protocol, TypeVar

from quorate.core import Backlog, Clock, Timer
from quorate.core.runtime.timers import call_routinely
from quorate.core.runtime.window import Window

WAIT_S = 60.0  # at most, before the wall clock is read again, because it may have been set
SET_S = 1.0  # by which the wall clock may move against the monotonic one unnoticed
UNDER_WAY_S = 1.0  # after which an item no longer counts against the limit of its timetable

# Of the budget:
LEAST, MOST = 2, 64  # items that are under way
GROWTH = 0.125  # of the limit, for each punctual timer
AT_A_TURN = 8  # of one timetable, so that they can share their writes
HELD_S = 0.02  # after which an item no longer counts, so that neither a busy object nor a busy application holds up the others
LATE_S = 0.005  # a timer that is later shows a busy loop
SOON_S = 0.001


class Timed(Protocol):
    @property
    def is_for_a_time(self) -> bool:
        """Whether it follows the wall clock."""
        ...

    def left_s(self, now: float) -> float: ...


T = TypeVar("T", bound=Timed)


class Budget:
    """One limit on all that a node begins because its time has come, so that calls go first.

    Timetables take turns. The limit halves while the turns of the event loop are long, and slowly grows again while they are short.
    """

    def __init__(self, clock: Clock, backlog: Backlog) -> None:
        self._clock = clock
        self._backlog = backlog
        self._window: Window[object] = Window(MOST, HELD_S)
        self._askers: dict[Timetable[Any], None] = {}  # in the order of their turns
        self._timer: Timer | None = None
        self._looks_at = inf

    def ask(self, asker: "Timetable[Any]") -> None:
        self._askers[asker] = None
        if len(self._askers) == 1:
            self._grant()

    def release(self, item: object) -> None:
        if item in self._window.under_way:
            self._window.leave(item)
            self._arm()

    def _grant(self) -> None:
        now = self._clock.monotonic()
        self._window.expire(now)
        granted: list[tuple[Timetable[Any], list[Any]]] = []
        while self._askers and (free := self._window.room()):
            asker = next(iter(self._askers))
            del self._askers[asker]
            if items := asker.take(min(free, AT_A_TURN)):
                self._askers[asker] = None
                for item in items:
                    self._window.begin(item, now)
                granted.append((asker, items))
        for asker, items in granted:
            self._backlog.add(asker.begin, items)
        self._arm()

    def _arm(self) -> None:
        if not self._askers:
            return
        now = self._clock.monotonic()
        at = max(now + SOON_S, self._window.opens_at())
        if at < self._looks_at:
            if self._timer is not None:
                self._timer.cancel()
            self._timer, self._looks_at = self._clock.call_later(at - now, self._look), at

    def _look(self) -> None:
        busy = self._clock.monotonic() - self._looks_at > LATE_S
        limit = self._window.limit
        self._window.limit = max(LEAST, limit / 2) if busy else min(MOST, limit + GROWTH)
        self._timer, self._looks_at = None, inf
        self._grant()


class Timetable(Generic[T]):
    """Calls `begin(item)` when an item is due, fewer than `limit` others are under way, and the node's `budget` allows it.

    Items are compared by identity.
    """

    def __init__(self, clock: Clock, budget: Budget, limit: int, begin: Callable[[T], object]) -> None:
        self._clock = clock
        self._budget = budget
        self._window: Window[T] = Window(limit, UNDER_WAY_S)
        self._begin = begin
        self._heap: list[tuple[float, int]] = []  # monotonic times, and numbers; also of removed items
        self._items: dict[int, T] = {}
        self._numbers: dict[T, int] = {}
        self._counter = count()
        self._offset_s = clock.wall() - clock.monotonic()  # when the heap was last sorted
        self._timer: Timer | None = None
        self._looks_at = inf
        self._asks = False  # it waits for the budget

    def waits(self, item: T) -> bool:
        return item in self._numbers

    def add(self, item: T, least_s: float = -inf) -> None:
        """Have an item wait for its time, and for at least `least_s` seconds."""
        self.remove(item)
        number = self._numbers[item] = next(self._counter)
        self._items[number] = item
        left_s = max(least_s, item.left_s(self._clock.wall()))
        heappush(self._heap, (self._clock.monotonic() + left_s, number))
        self._arm()

    def remove(self, item: T) -> None:
        if item in self._numbers:
            del self._items[self._numbers.pop(item)]
            if len(self._heap) > 2 * len(self._items):
                self._heap = [entry for entry in self._heap if entry[1] in self._items]
                heapify(self._heap)
            if not self._heap:
                self._disarm()

    def done(self, item: T) -> None:
        """An item is no longer under way."""
        self._window.leave(item)
        self._budget.release(item)
        self._arm()

    def clear(self) -> None:
        self._disarm()
        self._heap, self._items, self._numbers = [], {}, {}
        self._window = Window(self._window.limit, UNDER_WAY_S)

    def close(self) -> None:
        """`clear` for good. `begin` refers to its holder, which must not have to wait for the garbage collector."""
        self.clear()
        self._begin = self._budget.release

    # For the budget

    def take(self, most: int) -> list[T]:
        """Remove and return the items that can begin. After none, it has to `ask` again."""
        self._follow_wall_clock()
        now, due = self._clock.monotonic(), list[T]()
        self._window.expire(now)
        most = min(most, self._window.room())
        while self._heap and self._heap[0][0] <= now and len(due) < most:
            if (item := self._items.pop(heappop(self._heap)[1], None)) is not None:
                del self._numbers[item]
                self._window.begin(item, now)
                due.append(item)
        self._asks = bool(due)
        self._arm()
        return due

    def begin(self, item: T) -> None:
        self._begin(item)

    # Internal

    def _disarm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._looks_at = None, inf

    def _arm(self) -> None:
        """Have `_look` called when the next item can begin."""
        if self._asks or not self._heap:
            return
        now = self._clock.monotonic()
        at = max(self._heap[0][0], self._window.opens_at())
        if max(at, now) < self._looks_at:
            self._disarm()
            self._looks_at = max(at, now)
            self._timer = call_routinely(self._clock, WAIT_S, self._look, max(at - now, 0.001))

    def _follow_wall_clock(self) -> None:
        """If the wall clock was set, move the items that are for a time of day."""
        wall, now = self._clock.wall(), self._clock.monotonic()
        if abs(wall - now - self._offset_s) > SET_S:
            self._offset_s = wall - now
            self._heap = [
                (now + item.left_s(wall) if item.is_for_a_time else at, number)
                for at, number in self._heap
                if (item := self._items.get(number)) is not None
            ]
            heapify(self._heap)

    def _look(self) -> None:
        self._timer, self._looks_at, self._asks = None, inf, True
        self._budget.ask(self)
