"""Begins things at their times, a limited number at a time. Durations follow the monotonic clock, and times of day the wall clock."""

from collections.abc import Callable
from heapq import heapify, heappop, heappush
from itertools import count
from math import inf
from typing import Generic, Protocol, TypeVar

from quorate.core import Clock, Timer
from quorate.core.runtime.timers import call_routinely

from .budget import Budget

WAIT_S = 60.0  # at most, before the wall clock is read again, because it may have been set
SET_S = 1.0  # by which the wall clock may move against the monotonic one unnoticed
UNDER_WAY_S = (
    1.0  # after which an item no longer counts against the limit, so that it cannot hold up the others
)


class Timed(Protocol):
    @property
    def is_for_a_time(self) -> bool:
        """Whether it follows the wall clock."""
        ...

    def left_s(self, now: float) -> float: ...


T = TypeVar("T", bound=Timed)


class Timetable(Generic[T]):
    """Calls `begin(item)` when an item is due, fewer than `limit` others are under way, and the node's `budget` allows it.

    Items are compared by identity.
    """

    def __init__(self, clock: Clock, budget: Budget, limit: int, begin: Callable[[T], object]) -> None:
        self._clock = clock
        self._budget = budget
        self._limit = limit
        self._begin = begin
        self._heap: list[tuple[float, int]] = []  # monotonic times, and numbers; also of removed items
        self._items: dict[int, T] = {}
        self._numbers: dict[T, int] = {}
        self._counter = count()
        self._offset_s = clock.wall() - clock.monotonic()  # when the heap was last sorted
        self._under_way: dict[T, float] = {}  # since when; the oldest first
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
        self._under_way.pop(item, None)
        self._budget.release(item)
        self._arm()

    def clear(self) -> None:
        self._disarm()
        self._heap, self._items, self._numbers, self._under_way = [], {}, {}, {}

    def close(self) -> None:
        """`clear` for good. `begin` refers to its holder, which must not have to wait for the garbage collector."""
        self.clear()
        self._begin = self._budget.release

    # For the budget

    def take(self, most: int) -> list[T]:
        self._follow_wall_clock()
        now, due = self._clock.monotonic(), list[T]()
        self._under_way = {one: since for one, since in self._under_way.items() if now < since + UNDER_WAY_S}
        most = min(most, self._limit - len(self._under_way))
        while self._heap and self._heap[0][0] <= now and len(due) < most:
            if (item := self._items.pop(heappop(self._heap)[1], None)) is not None:
                del self._numbers[item]
                self._under_way[item] = now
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
        at = self._heap[0][0]
        if len(self._under_way) >= self._limit:
            at = max(at, next(iter(self._under_way.values())) + UNDER_WAY_S)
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
