"""Group commit: what is added in one turn of the loop, or while a batch is under way, is sent as one batch."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Generic, TypeVar

from quorate.core import Clock

T = TypeVar("T")
B = TypeVar("B")

UNDER_WAY = 8  # full batches that are sent without waiting for each other
CROWD = 8  # items in a batch and behind it, from which the next one is gathered
GATHERED, GATHER_S = 60, 0.003  # at most
PATIENCE_S = 0.05  # after which a batch that has not ended no longer holds up the next one


class Batcher(Generic[T, B]):
    """`take` removes the next batch from the items that wait, and `send` carries it out. `start` runs a coroutine as a task.

    Usually one batch is under way, so the batches grow with the load. An item waits for a timer only right after a `CROWD`.
    """

    def __init__(
        self,
        clock: Clock,
        start: Callable[[Coroutine[Any, Any, None]], object],
        take: Callable[[deque[T]], B],
        send: Callable[[B], Awaitable[object]],
        under_way: float = UNDER_WAY,
    ) -> None:
        self.senders = 0  # tasks; each has one batch under way
        self._clock = clock
        self._start = start
        self._take = take
        self._send = send
        self._under_way = under_way
        self._waiting: deque[T] = deque()
        self._latest: object = None  # the sender that will take new items
        self._overflows = False  # the last batch has left items behind
        self._batches = 0
        self._watching = False
        self._expected = 0  # items, while a sender gathers them
        self._gathered: asyncio.Future[None] | None = None

    def add(self, item: T) -> None:
        self._waiting.append(item)
        if self._latest is None:
            self._add_sender()
        elif self._gathered is not None:
            if len(self._waiting) >= self._expected and not self._gathered.done():
                self._stop_gathering()
        elif not self._watching:
            self._watch()

    def _add_sender(self) -> None:
        self.senders += 1
        self._latest = sender = object()
        self._start(self._keep_sending(sender))

    async def _keep_sending(self, sender: object) -> None:
        waiting = self._waiting
        try:
            while waiting and (self._latest is sender or self._overflows):
                size, began = len(waiting), self._clock.monotonic()
                batch = self._take(waiting)
                self._batches += 1
                self._overflows = bool(waiting)
                if waiting and self.senders < self._under_way:
                    self._add_sender()
                elif waiting and not self._watching:
                    self._watch()
                await self._send(batch)
                if size + len(waiting) >= CROWD and self._latest is sender and not self._overflows:
                    await self._gather(size + len(waiting), self._clock.monotonic() - began)
        finally:
            self.senders -= 1
            if self._latest is sender:
                self._latest = None

    async def _gather(self, crowd: int, last_s: float) -> None:
        """Wait for most of a crowd, but no longer than the last batch took.

        The callers of that batch are likely to come back. Without them, two halves would take turns, at twice the number of commits.
        """
        self._expected = min(crowd * 3 // 4, GATHERED)
        if len(self._waiting) < self._expected and last_s > 0:
            self._gathered = gathered = asyncio.get_running_loop().create_future()
            timer = self._clock.call_later(min(last_s, GATHER_S), self._stop_gathering)
            try:
                await gathered
            finally:
                timer.cancel()
                self._gathered = None

    def _stop_gathering(self) -> None:
        if self._gathered is not None and not self._gathered.done():
            self._gathered.set_result(None)

    def _watch(self) -> None:
        self._watching = True
        self._clock.call_later(PATIENCE_S, self._look, self._batches)

    def _look(self, batches: int) -> None:
        self._watching = False
        if self._waiting and batches == self._batches and self._gathered is None:
            self._add_sender()
        elif self._waiting:
            self._watch()
