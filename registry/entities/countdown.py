"""A time limit that does not run out because the event loop is busy.

When thousands of singletons or entities stop together, each waits for the computing of all others. A limit by the clock would take
them for hung, and their states would be lost.
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from typing import Any

from quorate.core import ProcessNode, timeout

STEP_S = 0.1


class Countdown:
    """Counts `left_s` down in short steps. In each, all processes that are ready get a turn, however long that takes."""

    __slots__ = ("_node", "left_s")

    def __init__(self, node: ProcessNode, left_s: float) -> None:
        self._node = node
        self.left_s = left_s

    async def step(self, futures: Collection["asyncio.Future[Any]"]) -> None:
        """Wait until all `futures` are done, for at most one step."""
        clock = self._node.runtime.clock
        began = clock.monotonic()
        await self._node.kernel.scheduler.caught_up()
        if not all(future.done() for future in futures):
            with suppress(TimeoutError):
                async with timeout(clock, STEP_S):
                    await asyncio.wait(futures)
        self.left_s -= min(STEP_S, clock.monotonic() - began)
