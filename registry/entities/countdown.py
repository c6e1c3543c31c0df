"""A time limit that does not run out because the event loop is busy.

When thousands of singletons or entities stop together, each waits for the computing of all others. A limit by the clock would take
them for hung, and their states would be lost.
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from typing import Any

from quorate.core import Clock, timeout

STEP_S = 0.1


class Countdown:
    """Counts `left_s` down in short steps. A step that ends late counts as if it had ended in time."""

    __slots__ = ("_clock", "left_s")

    def __init__(self, clock: Clock, left_s: float) -> None:
        self._clock = clock
        self.left_s = left_s

    async def step(self, futures: Collection["asyncio.Future[Any]"]) -> None:
        """Wait until all `futures` are done, for at most one step."""
        began = self._clock.monotonic()
        with suppress(TimeoutError):
            async with timeout(self._clock, STEP_S):
                await asyncio.wait(futures)
        self.left_s -= min(STEP_S, self._clock.monotonic() - began)
