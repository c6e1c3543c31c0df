"""Cancels the block of a lock, in any task, when its lease has ended.

A process's task has a gate. The coroutine of another task cannot be wrapped, and a timer alone comes too late: after a pause, the
loop first resumes the tasks that are ready. So a `Sentry` also puts a callback of its own before each step of the task.

If the task waits for a future, that callback comes right before the task's. If the task is ready in the turn in which it
was suspended, as by `sleep(0)`, other callbacks may lie between the two. A pause in one of those is noticed at the next `await`.

The cancellation needs some turns to reach the tasks of a `TaskGroup`, `gather` or `wait_for`. So on a node's loop, the task factory
wraps the tasks that a block starts, and those that the block waits for are suspended until it arrives. Others, such as a pool's, go on.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar, cast

from quorate.core import Kernel
from quorate.core.deadlocks.awaiters import tasks_awaiting
from quorate.core.processes.cell import DEPENDENTS
from quorate.core.runtime.ports import Timer
from quorate.core.servers.dependents import WATCHERS, TaskFactory
from quorate.registry.errors import ClaimLost

from .claim import Claim

log = logging.getLogger("quorate.registry")

T = TypeVar("T")

AGAIN_S = 1.0  # for cleaning up. Libraries may swallow a cancellation, as `wait_for` does before Python 3.12


class Sentry:
    """Watches the current task until `end`. `left_s` returns how long the lease is expected to last, or 0 if it has ended."""

    def __init__(self, kernel: Kernel, claim: Claim, left_s: Callable[[], float]) -> None:
        task = asyncio.current_task()
        assert task is not None
        loop = task.get_loop()
        self._kernel, self._claim, self._task = kernel, claim, task
        self._left_s = left_s
        self._call_later: Callable[..., Timer] = (
            kernel.clock.call_later if loop is kernel.loop else loop.call_later
        )
        self._earlier = task.cancelling()
        self._cancellations = 0
        self._ended = self._warned = False
        self._children: dict[asyncio.Task[Any], _ChildSteps] = {}
        self._factory: TaskFactory | None = None
        if loop is kernel.loop:
            self._factory = TaskFactory.of(loop) or TaskFactory(loop, kernel.task_factory)
            self._factory.marks.add(self)
        self._timer = self._call_later(left_s(), self._ring)
        task.add_done_callback(self._warn)
        loop.call_soon(self._precede)
        WATCHERS.set((*self._around(), self))

    @property
    def claim(self) -> Claim | None:
        """That of the block, unless it has ended in order. What it has left running then no longer acts as the holder."""
        return None if self._ended and not self._cancellations else self._claim

    @staticmethod
    def _around() -> "tuple[Sentry, ...]":
        """Those of the open blocks in which the current task runs, or was started."""
        return tuple(one for one in WATCHERS.get() if isinstance(one, Sentry) and not one._ended)

    @staticmethod
    async def unless_awaited(kernel: Kernel, key: bytes, acquiring: Awaitable[T]) -> T:
        """Wait for a lock. Raises `RuntimeError` if the block that holds it has started this task, and waits for it."""
        task, loop = asyncio.current_task(), asyncio.get_running_loop()
        holders = [one for one in Sentry._around() if one._kernel is kernel and one._claim.key == key]
        if task is None or not holders or (holder := holders[0])._task.get_loop() is not loop:
            return await acquiring

        earlier = task.cancelling()
        timer: Timer
        refused = False

        def look() -> None:
            nonlocal timer, refused
            if not holder._ended and holder._task in tasks_awaiting(task):
                refused = task.cancel()
            else:
                timer = holder._call_later(AGAIN_S, look)

        timer = holder._call_later(0, look)
        try:
            return await acquiring
        except asyncio.CancelledError:
            if not refused or task.uncancel() > earlier:
                raise
            raise RuntimeError(
                f"a block that waits for this task holds the lock {holder._claim.name!r} already. Take it once, and pass the claim on"
            ) from None
        finally:
            timer.cancel()

    def __call__(self, constructor: Callable[..., Any], steps: Any, **options: Any) -> Any:
        """Create a task that the block has started."""
        here = asyncio._get_running_loop() is self._task.get_loop()
        if self._ended or self._cancellations or not here or not asyncio.iscoroutine(steps):
            return constructor(steps, **options)
        task = constructor(child := _ChildSteps(cast(Any, steps)), **options)
        child.sentry, self._children[task] = self, child
        task.add_done_callback(self._children.pop)
        return task

    def check(self) -> None:
        """Cancel the task if the lease has ended. Call this while the task is suspended."""
        if not self._ended and not self._cancellations and not self._left_s():
            self._timer.cancel()
            self._ring()

    def end(self, error: BaseException | None) -> bool:
        """Returns whether the end of the lease is the block's outcome. Its own error comes first, and so does another's cancellation."""
        self._ended = True
        self._timer.cancel()
        self._task.remove_done_callback(self._warn)
        WATCHERS.set(self._around())
        if self._factory is not None:
            self._factory.marks.discard(self)
            self._factory.leave_if_unused()
        for task, child in self._children.items():
            child.sentry = None
            if child.stopped:
                task.cancel()
        for _ in range(self._cancellations):
            self._task.uncancel()
        if isinstance(error, asyncio.CancelledError):
            return self._cancellations > 0 and self._task.cancelling() <= self._earlier
        if isinstance(error, GeneratorExit) and self._cancellations and DEPENDENTS.get() is None:
            self._warn()
        if isinstance(error, BaseExceptionGroup):  # of tasks that have checked the claim
            loss = ClaimLost(self._claim.name, self._claim.fence)
            error = error.split(lambda one: one == loss)[1]
        return error is None and not self._left_s()

    def _warn(self, _: object = None) -> None:
        if not self._warned:
            self._warned = True
            log.warning(
                "the block of the lock %r was left open by its task or by a generator, so a loss of the lock cannot stop it with "
                "ClaimLost. Write `async with` in the task that does the work, and not around a `yield`. To limit the wait, pass wait_s [advice]",
                self._claim.name,
            )

    def _ring(self) -> None:
        if not self._task.done():
            left_s = self._left_s()
            self._timer = self._call_later(max(left_s, 0.001) if left_s else AGAIN_S, self._ring)
            if not left_s:
                for task in [one for one in self._children if self._task in tasks_awaiting(one, owning=True)]:
                    if self._cancellations:
                        task.cancel()  # a `TaskGroup` passes on only the first one
                    else:
                        self._children[task].stopped = True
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


class _ChildSteps(Coroutine[Any, Any, Any]):
    """The coroutine of a task that a block has started. To debuggers it looks like the wrapped coroutine."""

    def __init__(self, steps: Coroutine[Any, Any, Any]) -> None:
        self._steps = steps
        self.sentry: Sentry | None = None
        self.stopped = False  # it resumes only for a cancellation

    def send(self, value: Any = None) -> Any:
        return self.throw(None)

    __next__ = send

    def throw(self, error: Any, value: Any = None, trace: Any = None, /) -> Any:
        if self.sentry is not None:
            self.sentry.check()
        if not self.stopped or (task := asyncio.current_task()) is None:
            return self._steps.send(None) if error is None else self._steps.throw(value or error)
        if isinstance(value or error, asyncio.CancelledError):
            self.stopped = False
            task.cancel()  # or a timeout that has just expired would take the error for its own
        return next(task.get_loop().create_future().__await__())

    def close(self) -> None:
        self._steps.close()

    def __await__(self) -> Any:
        return self

    __iter__ = __await__

    def __getattr__(self, name: str) -> Any:
        return getattr(self._steps, name)
