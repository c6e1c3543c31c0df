"""Paces the background saves of a node's objects, the oldest change first.

Tens of thousands of objects may change all the time. If each saved by its own timer, their writes would take the event loop from the
calls. So they are saved in small rounds, one round at a time. If the rounds cannot keep up, the saves fall behind, and the calls do not.
"""

import asyncio
import heapq
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import Context
from itertools import count
from math import inf
from typing import Any, Protocol

from quorate.core import Clock, Timer, sleep, timeout
from quorate.core.runtime.timers import call_routinely

SAVE_S = 5.0  # after a change, its save is due
WRITES_AT_ONCE = 32
VISITS_AT_ONCE = 200  # most of those to working objects find no change
ROUND_S = 1.0  # for the writes of a round, before the next one begins all the same
REST_S = 0.002  # between two rounds


class Visited(Protocol):
    """The copy of an object's state."""

    def visit(self) -> "asyncio.Task[None] | None":
        """Begin to save what has changed. Returns the task that does so."""
        ...


class Saves:
    def __init__(
        self, clock: Clock, start: "Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]]"
    ) -> None:
        self.unsaved: dict[Visited, float] = {}  # since when each has had a change; the oldest is first
        self._clock = clock
        self._start = start
        self._planned: list[tuple[float, int, Visited]] = []  # a heap
        self._numbers = count()
        self._working: dict[Visited, None] = {}
        self._unvisited: deque[Visited] = deque()  # of the working ones
        self._timer: Timer | None = None
        self._timer_at = inf
        self._is_watching = False
        self._is_running = False

    def oldest_s(self) -> float:
        """The age of the oldest change that is not saved, or 0."""
        now = self._clock.monotonic()
        return now - next(iter(self.unsaved.values()), now)

    def plan(self, copy: Visited, delay_s: float) -> None:
        """Visit a copy once."""
        due = self._clock.monotonic() + delay_s
        heapq.heappush(self._planned, (due, next(self._numbers), copy))
        if due < self._timer_at and not self._is_running:
            self._wake_at(due)

    def watch(self, copy: Visited) -> None:
        """Visit a copy again and again, because its object has work that changes the state without any message."""
        self._working[copy] = None
        if not self._is_watching:
            self._watch_later()

    def unwatch(self, copy: Visited) -> None:
        self._working.pop(copy, None)

    def _watch_later(self) -> None:
        self._is_watching = True
        Context().run(call_routinely, self._clock, SAVE_S, self._visit_working)

    def _visit_working(self) -> None:
        self._is_watching = False
        if self._working:
            self._watch_later()
            self._unvisited = self._unvisited or deque(self._working)
            self._run()

    def _wake_at(self, due: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = due
        self._timer = Context().run(
            self._clock.call_later, max(REST_S, due - self._clock.monotonic()), self._woken
        )

    def _woken(self) -> None:
        self._timer, self._timer_at = None, inf
        self._run()

    def _run(self) -> None:
        if not self._is_running:
            self._is_running = True
            self._start(self._rounds())

    async def _rounds(self) -> None:
        while self._unvisited or self._is_due():
            if writes := self._round():
                with suppress(TimeoutError):
                    async with timeout(self._clock, ROUND_S):
                        await asyncio.wait(writes)
            await sleep(self._clock, REST_S)
        self._is_running = False
        if self._planned:
            self._wake_at(self._planned[0][0])

    def _is_due(self) -> bool:
        return bool(self._planned) and self._planned[0][0] <= self._clock.monotonic()

    def _round(self) -> "list[asyncio.Task[None]]":
        """Planned visits and those to working objects take turns, so neither can keep the others waiting."""
        writes: list[asyncio.Task[None]] = []
        for number in range(VISITS_AT_ONCE):
            if self._is_due() and not (self._unvisited and number % 2):
                copy = heapq.heappop(self._planned)[2]
            elif self._unvisited:
                copy = self._unvisited.popleft()
            else:
                break
            if (write := copy.visit()) is not None:
                writes.append(write)
            if len(writes) == WRITES_AT_ONCE:
                break
        return writes
