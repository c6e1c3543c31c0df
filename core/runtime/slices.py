"""Long jobs, done in slices: one slice in each turn of the event loop.

A turn should take milliseconds, because heartbeats and keepalives wait for its end. A coroutine goes through its items with
`slices`. Code that cannot await hands them to a `Backlog`.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from contextvars import Context
from itertools import islice
from typing import Generic, Self, TypeVar

from .ports import Clock

T = TypeVar("T")

AT_ONCE = 100  # items per turn of the loop: a few milliseconds
SLICE_S = 0.002  # for one job in one turn, if turns are short
URGENT = 4  # the urgency of jobs on which everything else depends
_NORMAL_TURN_S = 0.05  # slices grow once a turn takes longer ...
_MAX_SHARE = 5.0  # ... up to this many times the urgency
TURN_S = 0.008  # the slice of a job that has all the `Overtime`
OVERTIME_S = TURN_S - SLICE_S  # in one turn, for all jobs together
_TURNS = 16  # that count as recent


def fair_share(waited_s: float, *, urgency: int = 1) -> float:
    """The factor by which a job may exceed its usual slice now, from 1 to 5 times its `urgency`.

    `waited_s` is how long the job has waited for this turn. On a busy node, turns are long, because many jobs do their
    part in each. A job that did no more than usual would then get hardly any time, and fall behind. The part of a job with a
    higher `urgency` grows earlier. Even that is only a sixth of the turn, or the slices of several jobs would keep each other long.
    """
    return min(urgency * _MAX_SHARE, max(1.0, urgency * waited_s / _NORMAL_TURN_S))


class Overtime:
    """The time in each turn for which the jobs that carry a node's messages may exceed `SLICE_S`.

    A job that is alone may take all of it. Jobs that have competed in one turn get equal parts in the next, so a burst that reaches
    them all does not add up their longest slices. A turn that is already unusually long has none.
    Where the application keeps all turns long, the time grows with them (see `fair_share`).
    """

    __slots__ = ("_all_s", "_clock", "_each_s", "_ends_at", "_taken", "_turns_left", "_usual_s")

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._taken: dict[float, float] = {}  # in this turn, by the beginning of the slice
        self._all_s = self._each_s = OVERTIME_S
        self._usual_s = 0.0  # the mean of recent turns, since the loop was last idle
        self._ends_at: float | None = None  # None unless this turn is timed
        self._turns_left = 0  # that are timed although no job asks

    def allows(self, began: float, now: float) -> bool:
        """Whether a slice that has exceeded `SLICE_S` may go on."""
        ends_at = self._time_turn(began) if self._ends_at is None else self._ends_at
        while self._taken and next(reversed(self._taken)) > began:  # those were parts of this slice
            self._taken.popitem()
        self._taken[began] = own_s = now - began - SLICE_S
        return now < ends_at and own_s < self._each_s and sum(self._taken.values()) < self._all_s

    def _time_turn(self, began: float) -> float:
        asyncio.get_running_loop().call_soon(self._next_turn, began, context=Context())
        self._ends_at = began + max(_NORMAL_TURN_S / 2, self._usual_s + self._all_s)
        return self._ends_at

    def _next_turn(self, began: float) -> None:
        now, jobs = self._clock.monotonic(), len(self._taken)
        self._taken.clear()
        turn_s = min(now - began, _MAX_SHARE * _NORMAL_TURN_S)
        self._usual_s = self._usual_s + (turn_s - self._usual_s) / _TURNS if turn_s > SLICE_S else 0.0
        self._all_s = OVERTIME_S * fair_share(self._usual_s)
        self._each_s, self._ends_at = self._all_s / max(1, jobs), None
        self._turns_left = _TURNS if jobs else self._turns_left - 1
        if self._turns_left and turn_s > SLICE_S:
            self._time_turn(now)


class slices(Generic[T]):
    """`async for some in slices(items):` yields lists of at most `size` items, and lets the loop turn after each full one.

    So fewer than `size` items never suspend the caller. `items` is read lazily: pass a copy of a collection that may change.
    """

    # Not an async generator: one that is left early is closed by a task, whenever the garbage collector finds it.
    __slots__ = ("_full", "_items", "_size")

    def __init__(self, items: Iterable[T], size: int = AT_ONCE) -> None:
        self._items = iter(items)
        self._size = size
        self._full = False  # whether the previous slice was

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> list[T]:
        if self._full:
            await asyncio.sleep(0)
        some = list(islice(self._items, self._size))
        if not some:
            raise StopAsyncIteration
        self._full = len(some) == self._size
        return some


class Backlog:
    """Actions that wait for their turn. If none are waiting, `add` runs the first ones immediately.

    However often `add` is called, one turn of the loop runs at most `at_once` actions, and takes little more than `SLICE_S`, unless
    it gets `overtime`. On a busy node, both limits grow (see `fair_share`).
    """

    __slots__ = (
        "_at_once",
        "_began",
        "_clock",
        "_ends_at",
        "_left",
        "_overtime",
        "_running",
        "_runs",
        "_waiting",
        "size",
    )

    def __init__(self, clock: Clock, at_once: int = AT_ONCE, overtime: Overtime | None = None) -> None:
        self.size = 0  # the number of actions that wait
        self._clock = clock
        self._runs: deque[tuple[Callable[..., object], deque[object]]] = deque()
        self._at_once, self._overtime = at_once, overtime
        self._left = at_once  # actions that may still run in this turn
        self._began = self._ends_at = 0.0  # of this turn's slice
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

    def add_soon(self, act: Callable[[T], object], items: Iterable[T]) -> None:
        """Like `add`, but nothing runs before the next turn. Use it where `act` would only queue its work, whose time would not count."""
        if queued := deque[object](items):
            self._runs.append((act, queued))
            self.size += len(queued)
            self._await_turn()

    def _run(self, share: float = 1.0) -> None:
        self._running = True
        before = self._left
        if not self._waiting:  # the first run in this turn
            self._began = self._clock.monotonic()
            self._ends_at = self._began + SLICE_S * share
        try:
            while self._runs and self._left:
                act, items = self._runs[0]
                while items and self._left:
                    self._left -= 1
                    self.size -= 1
                    act(items.popleft())
                    if (now := self._clock.monotonic()) > self._ends_at and not (
                        self._overtime and self._overtime.allows(self._began, now)
                    ):
                        self._left = 0
                if not items:
                    self._runs.popleft()
        finally:  # a bug in one action must not stop the others
            self._running = False
            if self._left < before:
                self._await_turn()

    def _await_turn(self) -> None:
        if not self._waiting:
            self._waiting = True
            loop = asyncio.get_running_loop()
            loop.call_soon(self._next_turn, self._clock.monotonic(), context=Context())

    def _next_turn(self, since: float) -> None:
        self._waiting = False
        share = fair_share(self._clock.monotonic() - since) if self._runs else 1.0
        self._left = int(self._at_once * share)
        self._run(share)
