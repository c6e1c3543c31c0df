"""A queue of many small actions, of which each turn of the event loop runs a limited number."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from contextvars import Context
from typing import TypeVar

from quorate.core import SLICE_S, Clock, fair_share

T = TypeVar("T")

AT_ONCE = 100  # actions per turn of the loop: a few milliseconds


class Backlog:
    """Actions that wait for their turn. If none are waiting, `add` runs the first ones immediately.

    However often `add` is called, one turn of the loop runs at most `at_once` actions, and takes little more than `SLICE_S`.
    On a busy node, both limits grow (see `fair_share`).
    """

    __slots__ = ("_at_once", "_clock", "_ends_at", "_left", "_running", "_runs", "_waiting", "size")

    def __init__(self, clock: Clock, at_once: int = AT_ONCE) -> None:
        self.size = 0  # the number of actions that wait
        self._clock = clock
        self._runs: deque[tuple[Callable[..., object], deque[object]]] = deque()
        self._at_once = at_once
        self._left = at_once  # actions that may still run in this turn
        self._ends_at = 0.0  # the time limit of this turn
        self._running = False
        self._waiting = False  # the next turn is scheduled

    @property
    def empty(self) -> bool:
        """Whether everything that was added has been done."""
        return not self._runs

    def add(self, act: Callable[[T], object], items: Iterable[T]) -> None:
        """Run `act(item)` for each item, after everything that was added before. `act` must not raise."""
        self._runs.append((act, queued := deque[object](items)))
        self.size += len(queued)
        if not self._running:
            self._run()

    def _run(self, share: float = 1.0) -> None:
        self._running = True
        before = self._left
        if not self._waiting:  # the first run in this turn
            self._ends_at = self._clock.monotonic() + SLICE_S * share
        while self._runs and self._left:
            act, items = self._runs[0]
            while items and self._left:
                self._left -= 1
                self.size -= 1
                act(items.popleft())
                if self._clock.monotonic() > self._ends_at:
                    self._left = 0
            if not items:
                self._runs.popleft()
        self._running = False
        if not self._waiting and self._left < before:
            self._waiting = True
            loop = asyncio.get_running_loop()
            loop.call_soon(self._next_turn, self._clock.monotonic(), context=Context())

    def _next_turn(self, since: float) -> None:
        self._waiting = False
        share = fair_share(self._clock.monotonic() - since) if self._runs else 1.0
        self._left = int(self._at_once * share)
        self._run(share)
