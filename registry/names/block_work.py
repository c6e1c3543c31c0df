"""The tasks, threads and commands of a lock's block. Cancelling the block does not end them, so they would act beside the next holder.

A task is *joined* if the block has started it and waits for it, or has done so. Any other task may serve the whole program, as
the worker of a shared pool does. It goes on with its threads and commands, unless the lock has `stop_all_tasks`.

* After a loss, a joined task resumes only for a cancellation. The others are held for some turns of the loop, so that a
  cancellation by the block's own cleanup, or by a task group of anyio, arrives before their next step.
* When an interrupted block has ended, its joined tasks end, and then its threads and commands (`Offshoots`).
* At the exit deadline or the end of the lease, commands are killed, and threads are reported.
"""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from quorate.core import Kernel
from quorate.core.deadlocks.awaiters import tasks_awaiting
from quorate.core.runtime.ports import Timer
from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.servers.offshoots import Offshoots

log = SafeLogger("quorate.registry")

AGAIN_S = 1.0  # for cleaning up. Libraries may swallow a cancellation, as `wait_for` does before Python 3.12
LOOK_S = 0.1  # between two looks at a lease whose end is not announced
HELD_TURNS = 20  # a cancellation needs up to three for each level of tasks
PATIENCE = (
    0.9  # of the exit deadline. The rest is for killed commands to end, before a stopping node frees the name
)


class BlockWork:
    """What one block has started. `check` looks for a loss, and `leased` says whether the claim's session is still valid."""

    def __init__(
        self,
        kernel: Kernel,
        task: "asyncio.Task[Any]",
        name: object,
        check: Callable[[], None],
        leased: Callable[[], bool],
        *,
        stop_all_tasks: bool,
    ) -> None:
        self.loop = task.get_loop()
        self.config = kernel.config
        self._call_later = timers_of(kernel, self.loop)
        self._task = task
        self._who = f"the block of the lock {name!r}"
        self._check = check
        self._leased = leased
        self._stop_all_tasks = stop_all_tasks
        self._children: dict[asyncio.Task[Any], _ChildSteps] = {}
        self._starting: _ChildSteps | None = None  # an eager task takes its first step before it is listed
        self._own = Offshoots(self._advance)  # of the block and its joined tasks
        self._parts = [self._own]  # and those of tasks that were joined later
        self._busy_parts = 1  # at the last count
        self._ending: set[asyncio.Task[Any]] = set()  # the joined tasks that have outlived the block
        self._deadline: Timer | None = None
        self._next_look: Timer | None = None
        self._lost = False
        self._overdue = False
        self._then: Callable[[], None] | None = None  # from `end` until nothing is left

    def start(self, create: Callable[[Any], Any], steps: Coroutine[Any, Any, Any]) -> Any:
        """Create a task."""
        child = _ChildSteps(steps, asyncio.current_task())
        outer, self._starting = self._starting, child
        try:
            task = create(child)
        finally:
            self._starting = outer
        child.check = self._check
        self._children[task] = child
        task.add_done_callback(self._task_done)
        self.loop.call_soon(self._note_wait, task)  # `asyncio.wait` leaves no trace after it has returned
        return task

    def offshoots(self) -> Offshoots | None:
        """Where a thread or a command of the current task is added."""
        task = asyncio.current_task()
        if task is self._task:
            return self._own
        child = None if task is None else self._children.get(task, self._starting)
        if child is None:
            return None
        if task is not None and self._note_wait(task):
            return self._own
        if child.offshoots is None:
            child.offshoots = Offshoots(self._advance)
        return child.offshoots

    def note_waits(self) -> None:
        """Call this before a cancellation reaches the block, and removes the traces of its wait."""
        self._joined()

    def lose(self) -> None:
        """Call this before each cancellation of the block."""
        if self._lost:
            for task in self._joined():
                task.cancel()  # a `TaskGroup` passes on only the first one
            return
        self._lost = True
        for task in self._joined():
            self._children[task].stopped = True
        hold = self.loop.create_future()
        for child in self._children.values():
            child.hold = hold
        self._resolve_after(HELD_TURNS, hold)
        self._arm_deadline()

    def end(self, then: Callable[[], None]) -> None:
        """Stop the work of a block that was interrupted, and call `then` when nothing is left of it."""
        for task, child in self._children.items():
            if task.cancelling():  # as by the block's own cleanup
                self._adopt(child)
        for task in self._joined():
            self._ending.add(task)
            if self._children[task].stopped or not task.cancelling():
                task.cancel()
        if self._lost:
            self._report_others()
        self._arm_deadline()
        self._then = then
        if self._overdue:
            self._give_up()
        elif not self._leased():
            self._lease_ended()
        self._advance()

    def _note_wait(self, task: "asyncio.Task[Any]") -> bool:
        """Returns whether the task is joined."""
        child = self._children.get(task)
        if child is None:
            return False
        if not child.joined:
            waiting = tasks_awaiting(task, starter=child.starter or task)
            child.joined = self._stop_all_tasks or any(map(self._is_of_block, waiting))
        if child.joined:
            self._adopt(child)
        return child.joined

    def _is_of_block(self, task: "asyncio.Task[Any]") -> bool:
        return task is self._task or (task in self._children and self._children[task].joined)

    def _joined(self) -> "list[asyncio.Task[Any]]":
        return [task for task in self._children if self._note_wait(task) and not task.done()]

    def _adopt(self, child: "_ChildSteps") -> None:
        """Make the threads and commands of a task those of the block."""
        if child.offshoots is not None:
            if len(self._parts) > 2 * self._busy_parts:  # a leader's block may last for months
                self._parts[1:] = filter(None, self._parts[1:])
                self._busy_parts = len(self._parts)
            self._parts.append(child.offshoots)
            child.offshoots = None

    def _task_done(self, task: "asyncio.Task[Any]") -> None:
        child = self._children.pop(task)
        child.starter = None
        if task.cancelled():
            self._adopt(child)
        self._ending.discard(task)
        self._advance()

    def _resolve_after(self, turns: int, future: "asyncio.Future[None]") -> None:
        if turns:
            self.loop.call_soon(self._resolve_after, turns - 1, future)
        else:
            future.set_result(None)

    def _report_others(self) -> None:
        others = [one for one in self._children if not (one.done() or one.cancelling())]
        if others:
            log.warning(
                "%s has lost its claim, but %d of the tasks that it has started go on, such as %s, because it was not awaiting "
                "them. If they need the lock, start them in an asyncio.TaskGroup, or pass stop_all_tasks=True [advice]",
                self._who,
                len(others),
                getattr(self._children[others[0]], "__qualname__", others[0].get_name()),
            )

    def _arm_deadline(self) -> None:
        if self._deadline is None:
            self._deadline = self._call_later(PATIENCE * self.config.exit_deadline_s, self._give_up)
            self._look_at_lease()

    def _look_at_lease(self) -> None:
        if self._leased():
            self._next_look = self._call_later(LOOK_S, self._look_at_lease)
        else:
            self._lease_ended()

    def _lease_ended(self) -> None:
        if self._ending and self._deadline is not None:
            self._deadline.cancel()
            self._deadline = self._call_later(AGAIN_S, self._give_up)
        self._abandon_offshoots()

    def _give_up(self) -> None:
        self._overdue = True
        for task, child in self._children.items():
            if task in self._ending and task.cancel():
                log.warning(
                    "%s, a task of %s, did not finish in time, so it was abandoned",
                    task.get_name(),
                    self._who,
                )
                child.abandoned = True
        self._ending.clear()
        self._abandon_offshoots()

    def _abandon_offshoots(self) -> None:
        for part in self._parts:
            part.abandon(self, log, self._who, overdue=self._leased())
        self._advance()

    def _advance(self) -> None:
        if self._then is None or self._ending:
            return
        for part in self._parts:
            part.stop(self, log, self._who)
        if any(part.awaited for part in self._parts):
            return
        for timer in (self._deadline, self._next_look):
            if timer is not None:
                timer.cancel()
        then, self._then = self._then, None
        then()


def timers_of(kernel: Kernel, loop: asyncio.AbstractEventLoop) -> Callable[..., Timer]:
    """The `call_later` for code on a loop, which may be the node's."""
    return kernel.clock.call_later if loop is kernel.loop else loop.call_later


class _ChildSteps(Coroutine[Any, Any, Any]):
    """The coroutine of a task that a block has started. To debuggers it looks like the wrapped coroutine."""

    def __init__(self, steps: Coroutine[Any, Any, Any], starter: "asyncio.Task[Any] | None") -> None:
        self._steps = steps
        self.check: Callable[[], None] = lambda: None  # before each step
        self.starter = starter
        self.joined = False
        self.offshoots: Offshoots | None = None  # until it is joined
        self.hold: asyncio.Future[None] | None = (
            None  # until this is done, it resumes only for a cancellation
        )
        self.stopped = False  # the same, without an end
        self.abandoned = False  # it never resumes

    def send(self, value: Any = None) -> Any:
        return self.throw(None)

    __next__ = send

    def throw(self, error: Any, value: Any = None, trace: Any = None, /) -> Any:
        self.check()
        error = value or error
        cancelled = isinstance(error, asyncio.CancelledError)
        if self.abandoned:
            with suppress(RuntimeError):  # its cleanup awaits
                self._steps.close()
            raise asyncio.CancelledError("the task was abandoned")
        if self.stopped and (task := asyncio.current_task()) is not None:
            if cancelled:
                self.stopped = False
                task.cancel()  # or a timeout that has just expired would take the error for its own
            return next(task.get_loop().create_future().__await__())
        hold, self.hold = self.hold, None
        if hold is not None and not hold.done() and not cancelled:
            return next(asyncio.shield(hold).__await__())  # the code's own future keeps its result or error
        return self._steps.send(None) if error is None else self._steps.throw(error)

    def close(self) -> None:
        self._steps.close()

    def __await__(self) -> Any:
        return self

    __iter__ = __await__

    def __getattr__(self, name: str) -> Any:
        return getattr(self._steps, name)
