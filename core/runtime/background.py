"""The library's own tasks."""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from contextvars import Context
from functools import partial
from typing import Any, TypeVar

log = logging.getLogger("quorate")

T = TypeVar("T")


def own_task(
    work: Coroutine[Any, Any, T],
    *,
    name: str | None = None,
    context: Context | None = None,
    loop: asyncio.AbstractEventLoop | None = None,
) -> asyncio.Task[T]:
    """Start a task that belongs to no process, by default in an empty context. It begins in a later turn of the loop.

    The program's task factory does not see it. That could run its first step before the caller has stored the task,
    trace it, or report an error that the caller expects.
    """
    loop, context = loop or asyncio.get_running_loop(), Context() if context is None else context
    task = asyncio.Task(work, loop=loop, name=name, context=context)
    if (adopt := getattr(loop, "_quorate_adopt", None)) is not None:  # the simulation's loop
        adopt(task, context)
    return task


class BackgroundTasks:
    """Runs coroutines until they end or `close` is called. They belong to no process, whichever one starts them.

    A coroutine handles the errors that it expects. Any other is passed to `failed`, or else logged as a bug.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        failed: Callable[[Exception], None] | None = None,
        *,
        start: Callable[[Any], asyncio.Task[Any]] | None = None,
    ) -> None:
        self._failed = failed
        self._start = start or partial(own_task, loop=loop)
        self._tasks: dict[asyncio.Task[Any], None] = {}  # in the order in which they started
        self._closed = False

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run `work` in a new task. After `cancel` or `close`, it is cancelled before it begins."""
        task: asyncio.Task[T] = self._start(work)
        self._tasks[task] = None
        task.add_done_callback(self._ended)
        if self._closed:
            task.cancel()
        return task

    def cancel(self) -> None:
        """Cancel all tasks, and those that start later."""
        self._closed = True
        for task in list(self._tasks):
            task.cancel()

    async def wait(self) -> None:
        """Wait for the end of the tasks that run now. If the caller is cancelled, so are they."""
        if self._tasks:  # an empty `gather` would create an event loop if none runs, as in a finalizer
            await asyncio.gather(*self._tasks, return_exceptions=True)

    async def close(self) -> None:
        """Cancel all tasks, and wait for their end."""
        self.cancel()
        await self.wait()

    def _ended(self, task: asyncio.Task[Any]) -> None:
        del self._tasks[task]
        error = None if task.cancelled() else task.exception()
        if self._failed is not None and isinstance(error, Exception):
            self._failed(error)
        elif error is not None:
            log.error("bug in quorate: %r failed", task.get_coro(), exc_info=error)
