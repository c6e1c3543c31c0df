"""Lets the partitions of a node move away one after another.

A partition answers no call from the moment it begins to stop its entities until its next owner has started. If many did that
together, they would share one event loop, and the callers of each would wait for the entities of all. So a partition waits for its
turn, and answers calls meanwhile.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from quorate.core import Clock, sleep
from quorate.registry.backlog import Backlog

AT_ONCE = 300  # entities that still have to stop, before a further partition has its turn
LOOK_S = 0.01
IDLE_LOOKS = 25  # in which no entity has stopped. Then the partitions wait for something else than the loop


class Departures:
    """See the module. `backlog` has the entities that are about to stop, also for other reasons than a move."""

    def __init__(self, clock: Clock, backlog: Backlog) -> None:
        self._clock = clock
        self._backlog = backlog
        self._first = asyncio.Lock()
        self._leaving: set[Callable[[], int]] = set()

    @asynccontextmanager
    async def turn(self, running: Callable[[], int], may_wait: Callable[[], bool]) -> AsyncIterator[None]:
        """Wait for the turn of a partition in which `running()` entities run, but only while it `may_wait()`."""
        async with self._first:
            await self._room(may_wait)
            self._leaving.add(running)
        try:
            yield
        finally:
            self._leaving.discard(running)

    async def _room(self, may_wait: Callable[[], bool]) -> None:
        """Wait until few entities are left to stop. Partitions that make no progress do not count any more."""
        before, idle_looks = self._running(), 0
        while max(before, self._backlog.size) >= AT_ONCE and may_wait():
            await sleep(self._clock, LOOK_S)
            progress = self._running() < before or self._backlog.size >= AT_ONCE
            idle_looks = 0 if progress else idle_looks + 1
            if idle_looks == IDLE_LOOKS:
                self._leaving.clear()
            before = self._running()

    def _running(self) -> int:
        return sum(running() for running in self._leaving)
