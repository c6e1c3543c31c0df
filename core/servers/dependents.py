"""The tasks and processes that a gated process has started. They stop when it has to stop.

A process with a gate (`start_held`) must not act while the gate is closed, and neither must anything that its
code has started. Everything created in the process's context, or in a copy of it, belongs to the process:
`asyncio.create_task`, task groups, `tasks.run`, child processes, and whatever these start in turn. The gate
is checked before each of their steps.

A task factory finds the tasks. It is installed on the event loop while a node has gated processes there. It
passes all other tasks to the program's own factory, or to `asyncio.Task`.

A gate closes shortly before another process may act in place of this one; `lasts_s()` returns the seconds
left until then. During this time, code that resumes gets `CancelledError`, so that it can clean up. After
that it is closed, as by `coroutine.close()`: it gets `GeneratorExit` and cannot await anything any more.

`Dependents` owns the list of what belongs to one process. Invariants:

* While the gate is closed, a dependent gets only `CancelledError` from what it awaits.
* Once another process may act in place of this one, no dependent resumes.
* After `ended` has returned, nothing runs until `allow` or `exempt` is called.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from quorate.core.processes.cell import DEPENDENTS, Cell, Gate, subject_of
from quorate.core.processes.kernel import Kernel
from quorate.core.runtime.ports import Timer
from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.scheduling.task_driver import behind_gate
from quorate.core.values.pid import KILLED, SHUTDOWN, MonitorRef
from quorate.core.values.text import safe_repr

log = SafeLogger("quorate.process")


class Dependents:
    """The tasks and processes that belong to one gated process."""

    __slots__ = (
        "_dead",
        "_gate",
        "_gate_now",
        "_kernel",
        "_label",
        "_lasts_s",
        "_over",
        "_owner",
        "_pid",
        "_processes",
        "_stopped",
        "_tasks",
        "_timer",
        "_until",
        "used",
    )

    def __init__(self, owner: Cell, gate: Callable[[], bool], lasts_s: Callable[[], float]) -> None:
        self._owner: Cell | None = owner
        self._kernel = owner.kernel
        self._gate = gate
        self._gate_now = gate  # the gate of tasks and processes created from now on
        self._lasts_s = lasts_s  # for how many more seconds no other process can act in place of this one
        self._pid, self._label = owner.pid, owner.label
        self._tasks: dict[asyncio.Task[Any], DependentSteps] = {}  # in the order in which they were created
        self._processes: dict[Cell, None] = {}
        self._over: asyncio.Future[None] | None = None  # resolved when no dependent is left
        self._timer: Timer | None = None  # runs while the dependents are being stopped
        self._until = 0.0  # the deadline for that
        self._dead = False  # the process
        self._stopped = False  # `end` was called since `allow`
        self.used = False  # there has been a dependent. The owner may reset it

    def __len__(self) -> int:
        return len(self._tasks) + len(self._processes)

    def protects(self, cell: Cell) -> bool:
        """Whether this is the gated process itself, and it is being stopped.

        Then it must still be able to hand over, so exit signals do not end it, except for an explicit `kill`.
        """
        return cell is self._owner and (self._stopped or not self._gate())

    def identity(self) -> tuple[object, int] | None:
        """The name and fence of the gated process, while it lives."""
        server = getattr(self._owner, "server", None)
        return None if server is None else server._quorate_identity()

    def allow(self) -> None:
        """Let tasks and processes created from now on run while the gate is open. This is the default."""
        self._gate_now = self._gate
        self._stopped = False

    def exempt(self) -> None:
        """Do not gate tasks and processes created from now on, because the process runs code that is not gated either."""
        self._gate_now = _open

    def end(self) -> None:
        """Cancel all tasks and shut down all processes.

        The rest are abandoned at the exit deadline, or earlier if another process may act in place of this one.
        """
        self._stopped = True
        reason = SHUTDOWN if self._lasts_s() > 0 else KILLED
        for task, steps in list(self._tasks.items()):
            if not steps.cancelled:  # a second cancellation would interrupt its cleanup
                steps.cancelled = True
                task.cancel()
        for cell in list(self._processes):
            if self._owner is not None:
                self._kernel.unlink(self._owner, cell.pid)  # else its exit would end the owner too
            parent_info = self._kernel.parents.get(cell.pid.serial)
            parent = None if parent_info is None else self._kernel.find(parent_info.parent)
            if parent not in self._processes:  # if its parent is in the list, that stops it
                cell.begin_exit(reason)
        if not self:
            self._all_ended()
        else:
            if self._timer is None:
                self._until = self._kernel.clock.monotonic() + self._kernel.config.exit_deadline_s
            self._look_later()

    async def ended(self) -> None:
        """Call `end`, and wait until no dependent is left."""
        self.end()
        if self:
            if self._over is None:
                self._over = self._kernel.loop.create_future()
            await asyncio.wait([self._over])

    def close(self) -> None:
        """Stop everything that belongs to the process, because the process is dead."""
        self._gate_now = _closed
        self._dead = True
        self.end()

    # -- starting and stopping -----------------------------------------------------------------------------

    def start(self, steps: Coroutine[Any, Any, Any], create: Callable[..., Any]) -> Any:
        """Create a task that belongs to the process."""
        dependent = DependentSteps(self._gate_now, self._lasts_s, steps)
        task = create(dependent)
        self.used = True
        if not task.done():  # an eager task may be done already
            self._tasks[task] = dependent
            task.add_done_callback(self._task_done)
        return task

    def adopt(self, cell: Cell) -> None:
        """Add a process that was just created."""
        kernel = self._kernel
        cell.set_gate(Gate(self._gate_now, cell.pid, self._lasts_s))
        self._processes[cell] = None
        self.used = True
        kernel.add_monitor(
            cell,
            MonitorRef(kernel.name, kernel.creation, kernel.new_id()),
            lambda _: self._process_dead(cell),
        )

    def _process_dead(self, cell: "Cell") -> None:
        self._processes.pop(cell, None)
        self._check()

    def _task_done(self, task: asyncio.Task[Any]) -> None:
        self._tasks.pop(task, None)
        self._check()

    def _check(self) -> None:
        if not self and self._timer is not None:
            self._all_ended()

    def _all_ended(self) -> None:
        self._gate_now = _closed
        if self._dead:
            # These lead back to the process, and its context to this object.
            self._owner, self._gate, self._lasts_s = None, _closed, _over
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._over is not None:
            self._over.set_result(None)
            self._over = None

    def _left_s(self) -> float:
        """Seconds until the remaining dependents are abandoned."""
        return min(self._until - self._kernel.clock.monotonic(), self._lasts_s())

    def _look_later(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._kernel.clock.call_later(max(0.0, self._left_s()), self._look)

    def _look(self) -> None:
        if self._left_s() > 0:
            self._look_later()  # `lasts_s` has grown: the session was renewed
        else:
            self._abandon()

    def _abandon(self) -> None:
        """Stop the remaining dependents without waiting: none of their code runs again."""
        overdue = self._lasts_s() > 0
        deadline_s = self._kernel.config.exit_deadline_s
        logger = self._kernel.summaries.about("quorate.process", subject_of(self._pid, self), self._label)
        if not overdue:
            logger.info(
                "%s (%s) may already run on another node, so its %d remaining tasks and processes were abandoned",
                self._pid,
                self._label,
                len(self),
            )
        tasks, self._tasks = self._tasks, {}
        for task, steps in tasks.items():
            if overdue:
                logger.warning(
                    "%s, a task of %s (%s), did not finish within %g s, so it was abandoned",
                    task.get_name(),
                    self._pid,
                    self._label,
                    deadline_s,
                )
            steps.abandoned = True
            task.cancel()
        for cell in list(self._processes):
            cell.begin_exit(KILLED)
            if overdue:
                cell.overdue(deadline_s)
            else:
                cell.abandon()
        self._all_ended()


def _open() -> bool:
    return True


def _closed() -> bool:
    return False


def _over() -> float:
    return 0.0


class DependentSteps(Coroutine[Any, Any, Any]):
    """The coroutine of a task that belongs to a gated process. To debuggers it looks like the wrapped coroutine."""

    __slots__ = ("_broken_off", "_gate", "_lasts_s", "_steps", "abandoned", "cancelled")

    def __init__(
        self, gate: Callable[[], bool], lasts_s: Callable[[], float], steps: Coroutine[Any, Any, Any]
    ) -> None:
        self._gate = gate
        self._lasts_s = lasts_s
        self._steps = steps
        self._broken_off = False  # the gate was closed at an earlier step
        self.abandoned = False
        self.cancelled = False

    def send(self, value: Any) -> Any:
        return self._steps.send(value) if self._gate() else self.throw(None)

    def throw(self, kind: Any, value: Any = None, trace: Any = None) -> Any:
        error = value if isinstance(value, BaseException) else kind
        closed = not self._gate()
        if self.abandoned or (closed and self._lasts_s() <= 0):
            try:
                self._steps.close()
            except BaseException as refusal:  # noqa: BLE001 -- left to the garbage collector
                log.warning("a task raised an exception when it was closed: %s", safe_repr(refusal))
            raise asyncio.CancelledError("the task was abandoned")
        if closed:
            error = behind_gate(error, None if self._broken_off else asyncio.current_task())
            self._broken_off = True
        try:
            return self._steps.throw(error)
        finally:
            if isinstance(error, asyncio.CancelledError):
                error.__traceback__ = None  # it leads to this frame, which has the error

    def close(self) -> None:
        self._steps.close()

    def __await__(self) -> Any:
        return self._steps.__await__()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._steps, name)


class TaskFactory:
    """The task factory of an event loop with gated processes. `kernels`: those of the nodes that need it."""

    def __init__(self, inner: Callable[..., Any] | None) -> None:
        self.inner = inner  # the program's own factory, if it has one
        self.kernels: dict[Kernel, None] = {}

    def __call__(self, loop: asyncio.AbstractEventLoop, steps: Any, **options: Any) -> Any:
        context = options.get("context")
        owner = DEPENDENTS.get() if context is None else context.get(DEPENDENTS)
        if owner is None or type(steps) is DependentSteps:
            return self._create(loop, steps, **options)
        return owner.start(steps, lambda dependent: self._create(loop, dependent, **options))

    def _create(self, loop: asyncio.AbstractEventLoop, steps: Any, **options: Any) -> Any:
        if self.inner is not None:
            return self.inner(loop, steps, **options)
        return asyncio.Task(steps, loop=loop, **options)


def guard(cell: Cell, gate: Callable[[], bool], lasts_s: Callable[[], float]) -> Dependents:
    """Gate a process that was just created, and everything that it starts (see `start_held`). Call it before
    any of the process's code runs.
    """
    kernel = cell.kernel
    dependents = Dependents(cell, gate, lasts_s)
    cell.set_gate(Gate(gate, cell.pid, lasts_s))
    cell.context.run(DEPENDENTS.set, dependents)
    factory = kernel.loop.get_task_factory()
    if not isinstance(factory, TaskFactory):  # not installed yet, or replaced by the program
        factory = TaskFactory(factory)
        kernel.loop.set_task_factory(factory)
    factory.kernels[kernel] = None
    return dependents


def release_loop(kernel: Kernel) -> None:
    """Remove the task factory from the loop when this node has no gated processes left, unless another node needs it."""
    factory = kernel.loop.get_task_factory()
    if isinstance(factory, TaskFactory):
        factory.kernels.pop(kernel, None)
        if not factory.kernels:
            kernel.loop.set_task_factory(factory.inner)
