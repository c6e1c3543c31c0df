"""Cancels a block of code in any task when a lease has ended.

A process's task has a gate. The coroutine of another task cannot be wrapped, and a timer alone comes too late: after a pause, the
loop first resumes the tasks that are ready. So a `Sentry` also puts a callback of its own before each step of the task.

If the task waits for a future, that callback comes right before the task's. If the task is ready in the turn in which it
was suspended, as by `sleep(0)`, other callbacks may lie between the two. A pause in one of those is noticed at the next `await`.
"""

import asyncio
from collections.abc import Callable
from typing import Any

from quorate.core.runtime.ports import Timer

AGAIN_S = 1.0  # for cleaning up. Libraries may swallow a cancellation, as `wait_for` does before Python 3.12


class Sentry:
    """Watches the current task until `end`. `left_s` returns how long the lease is expected to last, or 0 if it has ended."""

    def __init__(
        self, left_s: Callable[[], float], call_later: Callable[[float, Callable[[], None]], Timer]
    ) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._task = task
        self._left_s = left_s
        self._call_later = call_later
        self._earlier = task.cancelling()
        self._cancellations = 0
        self._ended = False
        self._timer = call_later(left_s(), self._ring)
        task.get_loop().call_soon(self._precede)

    def check(self) -> None:
        """Cancel the task if the lease has ended. Call this as a callback of the loop, so that the task is suspended."""
        if not self._ended and not self._cancellations and not self._left_s():
            self._timer.cancel()
            self._ring()

    def end(self, error: BaseException | None) -> bool:
        """Returns whether the end of the lease is the block's outcome. Its own error comes first, and so does another's cancellation."""
        self._ended = True
        self._timer.cancel()
        for _ in range(self._cancellations):
            self._task.uncancel()
        if isinstance(error, asyncio.CancelledError):
            return self._cancellations > 0 and self._task.cancelling() <= self._earlier
        return error is None and not self._left_s()

    def _ring(self) -> None:
        if not self._task.done():
            left_s = self._left_s()
            self._timer = self._call_later(max(left_s, 0.001) if left_s else AGAIN_S, self._ring)
            if not left_s:
                self._cancellations += 1
                self._task.cancel()

    def _precede(self, _: object = None) -> None:
        self.check()
        task = self._task
        if self._ended or self._cancellations or task.done() or not hasattr(task, "_fut_waiter"):
            return
        awaited = getattr(task, "_fut_waiter", None)
        if awaited is None or awaited.done():  # its step is queued, so this comes between that and the next
            task.get_loop().call_soon(self._precede)
            return
        awaited.add_done_callback(self._precede)
        callbacks: list[Any] = getattr(awaited, "_callbacks", None) or []
        for callback, context in list(callbacks):
            if getattr(callback, "__self__", None) is task:
                awaited.remove_done_callback(callback)
                awaited.add_done_callback(callback, context=context)
