"""Cancels the block of a lock, in any task, when its lease has ended.

A process's task has a gate. The coroutine of another task cannot be wrapped, and a timer alone comes too late: after a pause, the
loop first resumes the tasks that are ready. So a `Sentry` also puts a callback of its own before each step of the task.

If the task waits for a future, that callback comes right before the task's. If the task is ready in the turn in which it
was suspended, as by `sleep(0)`, other callbacks may lie between the two. A pause in one of those is noticed at the next `await`.

The task factory and the loop's hooks tell the sentry what the block starts. That ends with the block, however the block ends (`owned_work.py`).
"""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from quorate.core import Kernel, Pid
from quorate.core.processes.cell import DEPENDENTS
from quorate.core.scheduling.call_context import CURRENT_PID
from quorate.core.servers.dependents import TaskFactory
from quorate.core.servers.offshoots import WATCHERS, Hooks, Offshoots, pid_of
from quorate.registry.errors import ClaimLost

from .claim import Claim
from .owned_work import AGAIN_S, OwnedWork, timers_of

log = logging.getLogger("quorate.registry")


def lost_in_block(name: object, fence: int, owner: Pid | None = None) -> ClaimLost:
    return ClaimLost(name, fence, owner).with_outcome("unknown")  # any part of the work may be done


class Sentry:
    """Watches the current task until `end`.

    `left_s` returns how long the claim is expected to last, or 0 if it has ended. `leased` says whether its lease has had no gap.
    """

    def __init__(
        self,
        kernel: Kernel,
        claim: Claim,
        left_s: Callable[[], float],
        leased: Callable[[], bool],
    ) -> None:
        task = asyncio.current_task()
        assert task is not None
        self.kernel = kernel
        self.key = claim.key
        self.task = task
        self._loop = loop = task.get_loop()
        self._claim = claim
        self._left_s = left_s
        self._leased = lambda: leased() and not claim.forced
        self._call_later = timers_of(kernel, loop)
        self._pid = CURRENT_PID.get()  # other processes inherit the block's context, but own their work
        self._earlier = task.cancelling()
        self._cancellations = 0
        self.ended = self._warned = False
        self._work: OwnedWork | None = None  # from the first thing that the block starts
        self._watches = True  # until the work has ended too, or is left to itself
        on_node = loop is kernel.loop
        self._factory = TaskFactory.of(loop) or TaskFactory(loop, kernel.task_factory if on_node else None)
        self._factory.marks.add(self)
        Hooks.install(loop, kernel if on_node else self)
        self._timer = self._call_later(left_s(), self._ring)
        task.add_done_callback(self._warn)
        loop.call_soon(self._precede)
        WATCHERS.set((*self._around(), self))

    @property
    def claim(self) -> Claim | None:
        """That of the block, unless it has ended in order. What it has left running then no longer acts as the holder."""
        return None if self.ended and not self._cancellations else self._claim

    def loss(self) -> ClaimLost | None:
        """The error for which the block is being cancelled, if it is. Any thread may ask."""
        claim = self._claim
        return lost_in_block(claim.name, claim.fence, claim.successor) if self._cancellations else None

    @staticmethod
    def _around() -> "tuple[Sentry, ...]":
        """Those of the open blocks in which the current task runs, or was started."""
        return tuple(one for one in WATCHERS.get() if isinstance(one, Sentry) and not one.ended)

    def __call__(self, constructor: Callable[..., Any], steps: Any, **options: Any) -> Any:
        """Create a task that the block has started."""
        if not asyncio.iscoroutine(steps) or (work := self._work_of(pid_of(options.get("context")))) is None:
            return constructor(steps, **options)
        return work.start(partial(constructor, **options), steps)

    def offshoots(self) -> Offshoots | None:
        """Where a thread or a command that is being started is added."""
        work = self._work_of(CURRENT_PID.get())
        return None if work is None else work.offshoots

    def _work_of(self, pid: Pid | None) -> OwnedWork | None:
        """The block's work, if what this process starts on the running loop belongs to it."""
        if not self._watches or pid != self._pid or asyncio._get_running_loop() is not self._loop:
            return None
        if self._work is None:
            who = f"the block of the lock {self._claim.name!r}"
            self._work = OwnedWork(self.kernel, self._loop, who, self._leased, self._leased)
            if self._cancellations:
                self._work.begin_deadline()
        return self._work

    def check(self) -> None:
        """Cancel the task if the lease has ended. Call this while the task is suspended."""
        if not self.ended and not self._cancellations and not self._left_s():
            self._timer.cancel()
            self._ring()

    def end(self, error: BaseException | None) -> bool:
        """Returns whether the end of the lease is the block's outcome. Its own error comes first, and so does another's cancellation."""
        self.ended = True
        self._timer.cancel()
        self.task.remove_done_callback(self._warn)
        WATCHERS.set(self._around())
        if self._work is None or asyncio._get_running_loop() is not self._loop:
            self._leave_loop()
        for _ in range(self._cancellations):
            self.task.uncancel()
        if isinstance(error, asyncio.CancelledError):
            return self._cancellations > 0 and self.task.cancelling() <= self._earlier
        if isinstance(error, GeneratorExit) and self._cancellations and DEPENDENTS.get() is None:
            self._warn()
        if isinstance(error, BaseExceptionGroup):  # of tasks that have checked the claim
            loss = ClaimLost(self._claim.name, self._claim.fence)
            error = error.split(lambda one: one == loss)[1]
        return error is None and not self._left_s()

    @property
    def has_work(self) -> bool:
        """After `end`: whether the block has started something. Then call `end_work`."""
        return self._work is not None

    async def end_work(self, error: BaseException | None, release: Callable[[], None]) -> bool:
        """Stop what the block has started. Returns True when that has ended, and the caller is to release the lock.

        If the caller is cancelled, or is being closed and cannot wait, `release` is called at that time instead.
        """
        over: asyncio.Future[None] = self._loop.create_future()

        def ended() -> None:
            self._leave_loop()
            over.set_result(None)

        assert self._work is not None
        if (current := asyncio.current_task()) is not None:
            self._work.spare(current)  # the block may have left its exit to a task of its own
        if cancelled := self._work.end(ended):
            self._report(cancelled, is_orderly=error is None and not self._cancellations)
        waited = False
        try:
            if over.done() or not isinstance(error, GeneratorExit):
                await asyncio.shield(over)
                waited = True
        finally:
            if not waited:
                over.add_done_callback(lambda _: release())
        return waited

    def _report(self, cancelled: "list[asyncio.Task[Any]]", *, is_orderly: bool) -> None:
        log.log(
            logging.WARNING if is_orderly else logging.INFO,
            "the block of the lock %r has ended, so its task `%s`%s was cancelled. If the task has to finish, await it in the "
            "block. If other code needs it, as with a shared pool, start it before or after the block [advice]",
            self._claim.name,
            getattr(cancelled[0].get_coro(), "__qualname__", cancelled[0].get_name()),
            f", one of {len(cancelled)}," if len(cancelled) > 1 else "",
        )

    def _leave_loop(self) -> None:
        self._watches = False
        if self._work is not None:
            self._work.close()
        self._work = None
        self._factory.marks.discard(self)
        self._factory.leave_if_unused()
        if self._loop is not self.kernel.loop:
            Hooks.leave(self._loop, self)

    def _warn(self, _: object = None) -> None:
        if not self._warned:
            self._warned = True
            log.warning(
                "the block of the lock %r was left open by its task or by a generator, so a loss of the lock cannot stop it with "
                "ClaimLost. Write `async with` in the task that does the work, and not around a `yield`. To limit the wait, pass wait_s [advice]",
                self._claim.name,
            )

    def _ring(self) -> None:
        if not self.task.done():
            left_s = self._left_s()
            self._timer = self._call_later(max(left_s, 0.001) if left_s else AGAIN_S, self._ring)
            if not left_s:
                if self._work is not None:
                    self._work.begin_deadline()
                    if self._cancellations:  # the block has had its time to end them itself
                        self._work.cancel_tasks()
                self._cancellations += 1
                self.task.cancel()

    def _precede(self, _: object = None) -> None:
        self.check()
        task = self.task
        if self.ended or self._cancellations or task.done() or not hasattr(task, "_fut_waiter"):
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
