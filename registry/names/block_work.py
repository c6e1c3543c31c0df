"""The tasks, threads and commands of a lock's block. Cancelling the block does not end them, so they would act beside the next holder.

An interrupted block ends what it waits for. Anything else may serve the whole program, as the worker of a shared pool does.
It goes on, unless the lock has `stop_all_tasks`.

A task is *joined* if the block has started it and waits for it at the interruption. After a loss, an earlier wait counts too.
A thread is taken if the block or a joined task waits for it, or if that wait has ended without it.
A command is taken if such a thread waits for it, or if the interruption has cancelled a wait for it. A task that handles
a cancellation and then awaits something else has only probed the command, unless that cancellation is a reason of the block's error.
A task that is one of several in a wait for any, or that is cancelled while the block goes on, has only watched the command.

* If the block's process waits for the store at a loss, all that the block has started is taken.
* After a loss, a joined task resumes only for a cancellation. The others are held for some turns of the loop, so that a
  cancellation by the block's own cleanup, or by a task group of anyio, arrives before their next step.
* When an interrupted block has ended, its joined tasks end, and then its threads and commands (`Offshoots`).
  Without a loss, a task that asyncio has not cancelled goes on, because `asyncio.wait` and `gather` promise that.
  It keeps its commands. The release waits only for the threads that it has started so far.
* At the exit deadline or the end of the lease, commands are killed, and threads are reported.
"""

import asyncio
from collections.abc import Callable, Collection, Coroutine
from contextlib import suppress
from typing import Any

from quorate.core import Kernel
from quorate.core.deadlocks.awaiters import is_raced, tasks_awaiting
from quorate.core.runtime.ports import Timer
from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.servers.offshoots import Offshoots, ThreadCall

from .errands import BlockOffshoots, Command, Errand, Waiter

log = SafeLogger("quorate.registry")

AGAIN_S = 1.0  # for cleaning up. Libraries may swallow a cancellation, as `wait_for` does before Python 3.12
LOOK_S = 0.1  # between two looks at a lease whose end is not announced
HELD_TURNS = 20  # a cancellation needs up to three for each level of tasks
SPARE_ERRANDS = 64  # that may have ended before the list is pruned
PATIENCE = (
    0.9  # of the exit deadline. The rest is for killed commands to end, before a stopping node frees the name
)


class BlockWork:
    """What one block has started. `check` looks for a loss, and `leased` says whether the name is still kept from others."""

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
        self.closed = False
        self._waiter = Waiter()  # the heir of all joined tasks
        self._errands: dict[Errand | Command, None] = {}  # that are not taken
        self._left_commands: dict[Command, None] = {}  # whose wait was cancelled since the block last went on
        self._busy_errands = 0  # at the last count
        self._own = BlockOffshoots(self)  # of the block and its joined tasks
        self._parts: list[Offshoots] = [self._own]  # and those that were taken later
        self._busy_parts = 1  # at the last count
        self._ending: set[asyncio.Task[Any]] = set()  # the joined tasks that have outlived the block
        self._going_on: set[asyncio.Task[Any]] = set()  # those that are left running instead
        self._deadline: Timer | None = None
        self._next_look: Timer | None = None
        self._lost = False
        self._overdue = False
        self._then: Callable[[], None] | None = None  # from `end` until nothing is left

    def start(self, create: Callable[[Any], Any], steps: Coroutine[Any, Any, Any]) -> Any:
        """Create a task."""
        child = _ChildSteps(steps, asyncio.current_task(), self._pass_waits)
        outer, self._starting = self._starting, child
        try:
            task = create(child)
        finally:
            self._starting = outer
        child.check = self._check
        self._children[task] = child
        if child.starter in self._going_on:
            self._going_on.add(task)
        if child.starter in self._children:
            self._children[child.starter].started[task] = None
        task.add_done_callback(self._task_done)
        self.loop.call_soon(self._note_wait, task)  # `asyncio.wait` leaves no trace after it has returned
        return task

    def offshoots(self, *, single: bool) -> Offshoots | None:
        """Where work of the current task is added. `single`: it is one thread or command."""
        task = asyncio.current_task()
        if task is None or self.current_waiter() is None:
            return None
        if self._stop_all_tasks:
            return self._own
        if single:
            return Errand(self)
        child = self._children.get(task, self._starting)
        if child is None or self._is_joined(task):
            return self._own
        if child.offshoots is None:
            child.offshoots = Offshoots(self.advance)
        return child.offshoots

    def current_waiter(self) -> Waiter | None:
        """None in a task that the block has not started, or has left running."""
        task = asyncio.current_task()
        if task is None or self.closed or task in self._going_on:
            return None
        if task is self._task:
            return self._waiter
        self._note_wait(task)
        child = self._children.get(task, self._starting)
        return None if child is None else child.waiter

    def keep(self, errand: Errand | Command) -> None:
        """Remember a thread or a command while it runs."""
        if self.closed:
            return
        if len(self._errands) > 2 * self._busy_errands + SPARE_ERRANDS:
            self._errands = dict.fromkeys(filter(None, self._errands))
            self._busy_errands = len(self._errands)
        self._errands[errand] = None

    def follow(self, transport: Any, protocol: object) -> Any:
        """See `Command.follow`."""
        for one in reversed(self._errands):
            if isinstance(one, Command) and one.pid == transport.get_pid():
                return one.follow(transport, protocol)
        return transport

    def note_cancelled_wait(self, command: Command) -> None:
        """The current task was waiting for the command."""
        self._commands_left_by(asyncio.current_task())[command] = None

    def note_progress(self) -> None:
        """Call this when the block begins a wait, and is not being cancelled."""
        self._left_commands.clear()

    def close(self) -> None:
        """Leave what still runs to itself."""
        self.closed = True
        self._errands.clear()
        self._left_commands.clear()

    def note_waits(self) -> None:
        """Call this before a cancellation reaches the block, and removes the traces of its wait."""
        self._joined()
        self._take_threads()

    def take_all(self) -> None:
        """The block waits at a gate, so neither a cancellation nor its own cleanup will end anything. Act as with `stop_all_tasks`."""
        self._stop_all_tasks = True
        self._joined()
        self._parts += self._errands
        self._errands = {}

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

    def end(self, then: Callable[[], None], reasons: Collection[BaseException], *, lost: bool) -> None:
        """Stop the work of a block that was interrupted by these errors, and call `then` when nothing is left of it."""
        # A timeout can come without a cancellation, as after `asyncio.wait(tasks, timeout=...)`.
        gave_up = not any(isinstance(one, asyncio.CancelledError) for one in reasons)
        for one in self._errands:
            if isinstance(one, Command) and any(error in reasons for error in one.cancellations.values()):
                self._left_commands[one] = None
        self._lost |= lost
        for task, child in self._children.items():
            if (gave_up and child.had_limit) or (child.was_awaited and task.cancelling()):
                self._join(child)
        for task in self._joined():
            if not (self._lost or self._stop_all_tasks or task.cancelling()):
                self._going_on.add(task)
                continue
            self._ending.add(task)
            if self._children[task].stopped or not task.cancelling():
                task.cancel()
        for task, child in self._children.items():
            if task.cancelling() or (task.done() and child.was_awaited):  # as by the block's own cleanup
                self._join(child)
        self._take_threads()
        self._report_others(all_of_them=self._lost or gave_up)
        self._arm_deadline()
        self._then = then
        if self._overdue:
            self._give_up()
        elif not self._leased():
            self._lease_ended()
        self.advance()

    def _note_wait(self, task: "asyncio.Task[Any]") -> None:
        child = self._children.get(task)
        if child is None or child.was_awaited:
            return
        starter = child.starter or task
        if any(map(self._was_awaited, tasks_awaiting(task, starter=starter))):
            child.was_awaited = True
            child.is_raced = is_raced(task)
            child.had_limit = not any(
                map(self._was_awaited, tasks_awaiting(task, starter=starter, endless=True))
            )

    def _was_awaited(self, task: "asyncio.Task[Any]") -> bool:
        return task is self._task or (task in self._children and self._children[task].was_awaited)

    def _is_joined(self, task: "asyncio.Task[Any]") -> bool:
        child = self._children.get(task)
        return task is self._task or (child is not None and child.waiter.last_heir() is self._waiter)

    def _joined(self) -> "list[asyncio.Task[Any]]":
        """Join the tasks that the block waits for now, and return all that are joined."""
        for task, child in self._children.items():
            if (
                self._stop_all_tasks
                or self._is_joined(task)
                or (self._lost and child.was_awaited)
                or any(map(self._is_joined, tasks_awaiting(task, starter=child.starter or task)))
            ):
                self._join(child)
        return [task for task in self._children if self._is_joined(task) and not task.done()]

    def _pass_waits(self, child: "_ChildSteps") -> None:
        """`note_waits` for the current task. The tasks that it waits for are joined if it is."""
        current = asyncio.current_task()
        if current is None:
            return
        child.only_watches = child.is_raced or self._goes_on_without(current, child.starter)
        for task in child.started:
            if not self._is_joined(task) and current in tasks_awaiting(task, starter=current):
                self._children[task].waiter.pass_to(child.waiter)

    def _goes_on_without(self, task: "asyncio.Task[Any]", starter: "asyncio.Task[Any] | None") -> bool:
        if starter is None or starter.cancelling() or self._then is not None:
            return False
        return not any(map(self._was_awaited, tasks_awaiting(task, starter=starter)))

    def _commands_left_by(self, task: "asyncio.Task[Any] | None") -> dict[Command, None]:
        if task is self._task:
            return self._left_commands
        if task in self._going_on:
            return {}
        return self._children[task].left_commands if task in self._children else {}

    def _take_threads(self) -> None:
        for errand in [one for one in self._errands if isinstance(one, Errand)]:
            if errand.was_left_by(self._waiter) or any(map(self._is_joined, errand.waiting_tasks())):
                del self._errands[errand]
                if errand.threads:
                    self._add_part(errand)

    def _take_commands(self) -> None:
        parts = [one for one in self._parts if not (isinstance(one, Errand) and one.task in self._going_on)]
        threads: set[ThreadCall] = {call for part in parts for call in part.threads}
        taken, self._left_commands = self._left_commands, {}
        for task, child in self._children.items():
            if self._is_joined(task) and not child.only_watches:
                taken |= child.left_commands
                child.left_commands.clear()
        for one in self._errands:
            if isinstance(one, Command) and threads.intersection(one.waiting_threads):
                taken[one] = None
        for command in taken:
            self._errands.pop(command, None)
            self._add_part(command)

    def _add_part(self, part: Offshoots) -> None:
        if len(self._parts) > 2 * self._busy_parts + SPARE_ERRANDS:  # a leader's block may last for months
            self._parts[1:] = dict.fromkeys(filter(None, self._parts[1:]))
            self._busy_parts = len(self._parts)
        self._parts.append(part)

    def _join(self, child: "_ChildSteps") -> None:
        child.was_awaited = True
        child.waiter.pass_to(self._waiter)
        self._adopt(child)

    def _adopt(self, child: "_ChildSteps") -> None:
        """Make a task's work on pools that of the block."""
        if child.offshoots is not None:
            self._add_part(child.offshoots)
            child.offshoots = None

    def _task_done(self, task: "asyncio.Task[Any]") -> None:
        child = self._children.pop(task)
        starter = None if child.starter is None else self._children.get(child.starter)
        child.starter = None
        child.started.clear()
        if starter is not None:
            starter.started.pop(task, None)
        if child.was_awaited or task.cancelled():
            if child.waiter.last_heir() is not self._waiter:
                child.waiter.pass_to(self._waiter if starter is None else starter.waiter)
            self._adopt(child)
            if not child.only_watches:
                heir = self._left_commands if starter is None else starter.left_commands
                heir.update(child.left_commands)
        self._ending.discard(task)
        self.advance()

    def _resolve_after(self, turns: int, future: "asyncio.Future[None]") -> None:
        if turns:
            self.loop.call_soon(self._resolve_after, turns - 1, future)
        else:
            future.set_result(None)

    def _report_others(self, *, all_of_them: bool) -> None:
        others = [one for one in self._children if not (one.done() or one.cancelling())]
        others = [one for one in others if all_of_them or self._children[one].was_awaited]
        if others:
            log.warning(
                "%s %s. Its task `%s`%s keeps running without the lock. "
                "If a task needs the lock, start it in an asyncio.TaskGroup, or pass stop_all_tasks=True [advice]",
                self._who,
                "has lost its claim" if self._lost else "was interrupted",
                getattr(self._children[others[0]], "__qualname__", others[0].get_name()),
                _one_of(len(others)),
            )

    def _report_commands(self) -> None:
        if pids := [one.pid for one in self._errands if isinstance(one, Command) and one.has_commands()]:
            log.warning(
                "%s was interrupted. Its subprocess %s%s keeps running without the lock, because the block was not "
                "waiting for it to end. If a subprocess needs the lock, end it in a `finally` block, or pass stop_all_tasks=True [advice]",
                self._who,
                pids[0],
                _one_of(len(pids)),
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
        self._take_threads()
        self._take_commands()
        for part in self._parts:
            part.abandon(self, log, self._who, overdue=self._leased())
        self.advance()

    def advance(self) -> None:
        """After `end`: stop what has become the block's work, and look whether anything is left."""
        if self._then is None or self._ending:
            return
        self._take_threads()
        self._take_commands()
        for part in self._parts:
            part.stop(self, log, self._who)
        if any(part.awaited for part in self._parts):
            return
        for timer in (self._deadline, self._next_look):
            if timer is not None:
                timer.cancel()
        self._report_commands()
        then, self._then = self._then, None
        then()


def timers_of(kernel: Kernel, loop: asyncio.AbstractEventLoop) -> Callable[..., Timer]:
    """The `call_later` for code on a loop, which may be the node's."""
    return kernel.clock.call_later if loop is kernel.loop else loop.call_later


class _ChildSteps(Coroutine[Any, Any, Any]):
    """The coroutine of a task that a block has started. To debuggers it looks like the wrapped coroutine."""

    def __init__(
        self,
        steps: Coroutine[Any, Any, Any],
        starter: "asyncio.Task[Any] | None",
        on_interrupt: "Callable[[_ChildSteps], None]",
    ) -> None:
        self._steps = steps
        self._on_interrupt = on_interrupt
        self.check: Callable[[], None] = lambda: None  # before each step
        self.starter = starter
        self.started: dict[asyncio.Task[Any], None] = {}
        self.waiter = Waiter()
        self.was_awaited = False  # by the block, at any time
        self.had_limit = False  # that wait had a timeout which cancels nothing
        self.is_raced = False  # it was one of several in a wait for any
        self.only_watches = False  # at its last interruption, so that makes no command the block's work
        self.left_commands: dict[Command, None] = {}  # whose wait was cancelled since it last went on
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
        if cancelled or isinstance(error, TimeoutError):
            self._on_interrupt(self)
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
        try:
            awaited = self._steps.send(None) if error is None else self._steps.throw(error)
        except StopIteration:
            self._note_progress()
            raise
        self._note_progress()
        return awaited

    def _note_progress(self) -> None:
        if self.left_commands and (task := asyncio.current_task()) is not None and not task.cancelling():
            self.left_commands.clear()

    def close(self) -> None:
        self._steps.close()

    def __await__(self) -> Any:
        return self

    __iter__ = __await__

    def __getattr__(self, name: str) -> Any:
        return getattr(self._steps, name)


def _one_of(count: int) -> str:
    return f", one of {count}," if count > 1 else ""
