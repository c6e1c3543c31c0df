"""Keeps the event loop responsive while many singletons or entities hand over, and keeps their time limits fair.

When thousands of them stop together, each waits for the computing of all others. If all computed in one turn of the loop,
the node would lose its session. If their time limits ran by the clock, they would be taken for hung. Either way, their
states would be lost.

So a node's `Pacer` resumes only a few of them in each turn, and has a time of its own, which stands still while their
computing keeps the loop busy, or entities still wait for their turn to stop, or the node waits for the store. A `Countdown` is a limit on that time.
"""

import asyncio
import itertools
import types
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextvars import Context
from heapq import heappop, heappush
from math import inf
from typing import Any, TypeVar

from quorate.consensus import Session
from quorate.core import Backlog, ProcessNode, Timer
from quorate.registry.grace import in_jeopardy

T = TypeVar("T")

STEP_S = 0.1  # the pacer's time advances by at most this much, however long a turn of the loop was
TURN_S = 0.01  # of computing in one turn, after which no further coroutine is resumed
WOKEN = 100  # coroutines that are resumed in one turn, at most, because the end of each causes work elsewhere


class Pacer:
    """See the module. `now_s` is its time, which advances only while a `Countdown` is waiting.

    `entities` holds the entities that are about to stop.
    """

    def __init__(self, node: ProcessNode, session: Session, entities: Backlog) -> None:
        self.now_s = 0.0
        self._session = session
        self._entities = entities
        self._clock = node.lowlevel.runtime.clock
        self._scheduler = node.lowlevel.kernel.scheduler
        self._loop = node.lowlevel.kernel.loop
        self._queue: deque[asyncio.Future[None]] = deque()
        self._turn_s = 0.0  # computed in this turn of the loop
        self._turn_steps = 0
        self._armed = False  # `_next_turn` is scheduled
        self._alarms: list[tuple[float, int, asyncio.Future[None]]] = []  # a heap
        self._numbers = itertools.count()
        self._sleepers = 0
        self._timer: Timer | None = None
        self._counts_from = 0.0  # the clock's time since which the current step counts

    @types.coroutine
    def paced(self, steps: Coroutine[Any, Any, T], countdown: "Countdown") -> Generator[Any, Any, T]:
        """Await `steps`, but resume it only in a turn that has time left. Its own computing uses up `countdown`."""
        error: BaseException | None = None
        cancelled = False
        while True:
            began = self._clock.monotonic()
            try:
                awaited = steps.send(None) if error is None else steps.throw(error)
            except StopIteration as stop:
                result: T = stop.value
                return result
            finally:
                error, took_s = None, self._clock.monotonic() - began
                self._computed(took_s)
            countdown.spend(min(took_s, STEP_S))  # the node may have been paused
            if cancelled and (task := asyncio.current_task()) is not None and task.cancelling():
                task.uncancel()
                task.cancel()
            try:
                cancelled = False
                yield awaited
                cancelled = yield from self._take_turn()
            except GeneratorExit:
                steps.close()
                raise
            except BaseException as raised:  # noqa: BLE001 -- it is thrown into `steps`, whatever it is
                error = raised

    def _take_turn(self) -> Generator[Any, Any, bool]:
        """Wait for a turn of the loop that has time left. Returns whether the task was cancelled meanwhile.

        That has to wait for the next `await`. Otherwise, a timeout around an operation that has succeeded would expire here.
        """
        cancelled = False
        while self._turn_s > TURN_S or self._turn_steps >= WOKEN:
            self._queue.append(turn := self._loop.create_future())
            try:
                yield from turn.__await__()
            except asyncio.CancelledError:
                cancelled = True
        return cancelled

    async def sleep(self, alarm: "asyncio.Future[None]", until_s: float) -> None:
        """Wait until `now_s` has reached `until_s`, or until the caller's `alarm` is resolved earlier."""
        heappush(self._alarms, (until_s, next(self._numbers), alarm))
        self._sleepers += 1
        if self._timer is None:
            self._begin_step()
        try:
            await alarm
        finally:
            self._sleepers -= 1
            if not self._sleepers and self._timer is not None:
                self._timer.cancel()
                self._timer = None
                self._alarms.clear()

    def _computed(self, took_s: float) -> None:
        self._turn_s += took_s
        self._turn_steps += 1
        self._counts_from += took_s
        self._arm()

    def _arm(self) -> None:
        if not self._armed:
            self._armed = True
            self._loop.call_soon(self._next_turn, context=Context())

    def _next_turn(self) -> None:
        if self._queue and self._turn_s > TURN_S:  # they wait because others compute
            self._counts_from = self._clock.monotonic()
        self._armed, self._turn_s, self._turn_steps = False, 0.0, 0
        if self._queue:
            for _ in range(min(WOKEN, len(self._queue))):
                _resolve(self._queue.popleft())
            self._arm()

    def _begin_step(self) -> None:
        """A step ends only when all processes that are ready have had a turn, because a `hand_over` may be among them."""
        self._counts_from = self._clock.monotonic()
        timer = self._timer = self._clock.call_later(
            STEP_S, lambda: self._scheduler.caught_up().add_done_callback(lambda _: self._end_step(timer))
        )

    def _end_step(self, timer: Timer) -> None:
        if timer is self._timer:
            if self._entities.empty and not in_jeopardy(self._session):
                self.now_s += min(STEP_S, max(0.0, self._clock.monotonic() - self._counts_from))
            while self._alarms and self._alarms[0][0] <= self.now_s:
                if not (alarm := heappop(self._alarms)[2]).done():
                    self._queue.append(alarm)  # thousands may be due together
                    self._arm()
            self._begin_step()


class Countdown:
    """A limit of `limit_s` seconds on the time of a pacer, for one task to wait with."""

    __slots__ = ("_alarm", "_pacer", "_until_s")

    def __init__(self, pacer: Pacer, limit_s: float) -> None:
        self._pacer = pacer
        self._until_s = inf
        self._alarm: asyncio.Future[None] | None = None
        self.shorten(limit_s)

    @property
    def left_s(self) -> float:
        return self._until_s - self._pacer.now_s

    def shorten(self, limit_s: float) -> None:
        """Let at most `limit_s` seconds be left. The pacer's current step is not counted, because it began earlier."""
        self._until_s = min(self._until_s, self._pacer.now_s + STEP_S + limit_s)

    def spend(self, seconds: float) -> None:
        """Use up time that the pacer does not count."""
        self._until_s -= seconds
        if self.left_s <= 0:
            self._wake()

    async def wait(self, future: "asyncio.Future[Any]", most_s: float = inf) -> None:
        """Wait until `future` is done or no time is left, for at most `most_s` seconds."""
        if future.done() or self.left_s <= 0:
            return
        self._alarm = future.get_loop().create_future()
        future.add_done_callback(self._wake)
        try:
            await self._pacer.sleep(self._alarm, min(self._until_s, self._pacer.now_s + most_s))
        finally:
            future.remove_done_callback(self._wake)

    def _wake(self, _: object = None) -> None:
        if self._alarm is not None:
            _resolve(self._alarm)


async def while_falling(
    pacer: Pacer, done: Awaitable[object], count: Callable[[], int], limit_s: float
) -> None:
    """Await `done`, but give up if `count()` has not fallen for `limit_s` seconds of the pacer's time."""
    waiting = asyncio.ensure_future(done)
    fewest, countdown = count(), Countdown(pacer, limit_s)
    try:
        while not waiting.done() and countdown.left_s > 0:
            await countdown.wait(waiting, STEP_S)
            if (now := count()) < fewest:
                fewest, countdown = now, Countdown(pacer, limit_s)
    finally:
        waiting.cancel()


def _resolve(future: "asyncio.Future[None]") -> None:
    if not future.done():
        future.set_result(None)
