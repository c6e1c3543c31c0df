"""Lets the shards of a node begin to move only as fast as the node can hand them over.

A partition answers no call from the moment it begins to stop its entities until its next owner has started. If many did that
together, the callers of each would wait for the entities of all. So a partition waits for its turn, and answers calls meanwhile.
It does not wait for calls in progress elsewhere, nor for a `hand_over` that awaits something.

All shards of a node that stops are assigned elsewhere together. Idle ones then take a `slot`, and answer calls until they have one. Busy
ones need none, so they all finish their messages concurrently.
"""

import asyncio
from collections.abc import Callable

from quorate.core import Backlog, Clock, Timer, sleep
from quorate.core.runtime.window import Window

AT_ONCE = 300  # while this many entities wait to be stopped, no further partition begins to move
LOOK_S = 0.01
SLOTS = 120  # so that their commits fill some groups of transactions
SLOT_S = 3.0  # a move that takes longer continues without its slot


class Departures:
    """Admits moves in order. `backlog` has the entities that wait to be stopped, also for other reasons than a move."""

    def __init__(self, clock: Clock, backlog: Backlog) -> None:
        self._clock = clock
        self._backlog = backlog
        self._first = asyncio.Lock()
        self._admitted = 0  # entities that may not have reached the backlog yet
        self._slots: Window[bytes] = Window(SLOTS, SLOT_S)
        self._waiting: dict[bytes, asyncio.Future[None]] = {}
        self._timer: Timer | None = None

    async def slot(self, name: bytes) -> None:
        """Wait until a shard has a slot, or is excused."""
        self.excuse(name)
        waiting = self._waiting[name] = asyncio.get_running_loop().create_future()
        if self._slots.enter(name, self._clock.monotonic()):
            self._wake(name)
        elif self._timer is None:
            self._expire()
        await asyncio.shield(waiting)

    def excuse(self, name: bytes) -> None:
        """A shard needs no slot any more: it is busy, or its move is over."""
        if self._slots.under_way:
            self._wake(name, self._slots.leave(name, self._clock.monotonic()))

    def _expire(self) -> None:
        self._wake(*self._slots.expire(now := self._clock.monotonic()))
        left_s = max(LOOK_S, self._slots.opens_at() - now)
        self._timer = self._clock.call_later(left_s, self._expire) if self._waiting else None

    def _wake(self, *names: bytes | None) -> None:
        for name in names:
            if name in self._waiting:
                self._waiting.pop(name).set_result(None)

    async def turn(self, entities: int, may_wait: Callable[[], bool]) -> None:
        """Wait for the turn of a partition with so many entities, but only while it `may_wait()`."""
        async with self._first:
            while self._admitted + self._backlog.size >= AT_ONCE and may_wait():
                await sleep(self._clock, LOOK_S)
                self._admitted = 0
            self._admitted += entities
