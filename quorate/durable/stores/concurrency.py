"""Two requests that do not depend on each other, in the time of one round trip."""

import asyncio
from collections.abc import Awaitable, Coroutine
from typing import Any, TypeVar

A = TypeVar("A")
B = TypeVar("B")


async def both(first: Awaitable[A], second: Coroutine[Any, Any, B]) -> tuple[A, B]:
    """Await the two concurrently. An error of the first has priority.

    Unlike with `asyncio.gather`, the second has ended when this raises, so a state store never has two calls for one owner.
    """
    task = asyncio.create_task(second)
    try:
        return await first, await task
    except Exception, asyncio.CancelledError:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        raise
