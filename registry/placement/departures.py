"""Lets the partitions of a node begin to move only as fast as its event loop can stop their entities.

A partition answers no call from the moment it begins to stop its entities until its next owner has started. If many did that
together, the callers of each would wait for the entities of all. So a partition waits for its turn, and answers calls meanwhile.
It does not wait for calls in progress elsewhere, nor for a `hand_over` that awaits something.
"""

import asyncio
from collections.abc import Callable

from quorate.core import Backlog, Clock, sleep

AT_ONCE = 300  # while this many entities wait to be stopped, no further partition begins to move
LOOK_S = 0.01


class Departures:
    """Admits moves in order. `backlog` has the entities that wait to be stopped, also for other reasons than a move."""

    def __init__(self, clock: Clock, backlog: Backlog) -> None:
        self._clock = clock
        self._backlog = backlog
        self._first = asyncio.Lock()
        self._admitted = 0  # entities that may not have reached the backlog yet

    async def turn(self, entities: int, may_wait: Callable[[], bool]) -> None:
        """Wait for the turn of a partition with so many entities, but only while it `may_wait()`."""
        async with self._first:
            while self._admitted + self._backlog.size >= AT_ONCE and may_wait():
                await sleep(self._clock, LOOK_S)
                self._admitted = 0
            self._admitted += entities
