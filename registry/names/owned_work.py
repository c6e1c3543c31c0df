"""The tasks, threads and commands that the holder of a strong name has started: a lock's block, or a registered process.

The end of the holder does not end them, so they would act beside the next holder. They stop as those of an object do, and by the
same means: each task takes its steps through a gate (`DependentSteps`), and `Offshoots` has the threads and commands.

`OwnedWork` keeps the list, and the order of its end. Unlike `Dependents`, it needs no process, and works on any event loop.

1. The tasks are cancelled. They may stop their commands themselves.
2. The commands are stopped, and the threads are waited for.
3. At the exit deadline or the end of the lease, commands are killed, and threads are reported. Tasks are abandoned, in the second
   case after `AGAIN_S`.

A process is no part of this work. It has a life of its own, which links and supervisors end.
"""

import asyncio
from collections.abc import Callable
from math import inf
from typing import Any

from quorate.core import Kernel
from quorate.core.runtime.ports import Timer
from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.scheduling.cleanup import Program
from quorate.core.scheduling.pause import Pause
from quorate.core.servers.dependents import DependentSteps
from quorate.core.servers.offshoots import Offshoots

log = SafeLogger("quorate.registry")

AGAIN_S = 1.0  # for cleaning up. Libraries may swallow a cancellation
LOOK_S = 0.1  # between two looks at a lease whose end is not announced
# Of the exit deadline. The rest is for killed commands to end, before a stopping node frees the name.
PATIENCE = 0.9


class OwnedWork:
    """What one holder has started on `loop`. `who` names the holder in the log.

    `gate` says whether a task may take its next step, and `leased` whether the name is still kept from others.
    """

    def __init__(
        self,
        kernel: Kernel,
        loop: asyncio.AbstractEventLoop,
        who: str,
        gate: Callable[[], bool | Pause],
        leased: Callable[[], bool],
    ) -> None:
        self.loop = loop
        self.config = kernel.config
        self.offshoots = Offshoots(self._advance)
        self._call_later = timers_of(kernel, loop)
        self._who = who
        self._gate = gate
        self._leased = leased
        self._program = Program(object, kernel.clock)
        self._tasks: dict[asyncio.Task[Any], DependentSteps | None] = {}  # None: it has no gate
        self._deadline: Timer | None = None
        self._next_look: Timer | None = None
        self._overdue = False
        self._then: Callable[[], None] | None = None  # from `end` until nothing is left
        self._is_over = False

    def start(self, create: Callable[[Any], Any], steps: Any) -> Any:
        """Create a task. If it belongs to another owner too, both gates apply."""
        if type(steps) is DependentSteps:
            steps.add_gate(self)
        else:
            steps = DependentSteps(self, steps, self._program)
        task = create(steps)
        self.add(task, steps)
        return task

    def add(self, task: asyncio.Task[Any], steps: DependentSteps | None = None) -> None:
        """Let a task end with the holder."""
        if not task.done():  # an eager task may be done already
            self._tasks[task] = steps
            task.add_done_callback(self._task_done)

    def check(self) -> bool | Pause:
        """The gate of the tasks."""
        return self._is_over or self._gate()

    def is_gated(self) -> bool:
        """Whether each task has a gate, and no command runs."""
        return None not in self._tasks.values() and not self.offshoots.has_commands()

    def lasts_s(self) -> float:
        """A task may clean up until it is abandoned."""
        return inf

    def cancel_tasks(self) -> list[asyncio.Task[Any]]:
        """Cancel the tasks, but interrupt no cleanup. Returns those that were at work."""
        working = [
            task
            for task, steps in self._tasks.items()
            if not (task.done() or task.cancelling() or (steps is not None and steps.is_ending))
        ]
        for task in working:
            if (steps := self._tasks[task]) is None:
                task.cancel()
            else:
                steps.cancel(task)
        return working

    def end(self, then: Callable[[], None]) -> list[asyncio.Task[Any]]:
        """Stop the work, and call `then` when nothing is left of it. Returns the tasks that it has cancelled."""
        cancelled = self.cancel_tasks()
        self._then = then
        if self._overdue:
            self._give_up()
        elif self._deadline is None:
            self.begin_deadline()
        elif not self._leased():
            self._lease_ended()
        self._advance()
        return cancelled

    def spare(self, task: asyncio.Task[Any]) -> None:
        """Leave out a task that is going to wait for the end of the others."""
        self._tasks.pop(task, None)

    def begin_deadline(self) -> None:
        """The claim has ended. From now on, the work has limited time, even if its holder does not end."""
        if self._deadline is None:
            self._deadline = self._call_later(PATIENCE * self.config.exit_deadline_s, self._give_up)
            self._look_at_lease()

    def close(self) -> None:
        """Leave what still runs to itself."""
        self._is_over = True
        self.offshoots.changed = None  # it leads back to this object
        for timer in (self._deadline, self._next_look):
            if timer is not None:
                timer.cancel()

    def _task_done(self, task: asyncio.Task[Any]) -> None:
        self._tasks.pop(task, None)
        self._advance()

    def _look_at_lease(self) -> None:
        if self._leased():
            self._next_look = self._call_later(LOOK_S, self._look_at_lease)
        else:
            self._lease_ended()

    def _lease_ended(self) -> None:
        if self._tasks and self._deadline is not None:
            self._deadline.cancel()
            self._deadline = self._call_later(AGAIN_S, self._give_up)
        self._abandon_offshoots()

    def _give_up(self) -> None:
        self._overdue = True
        tasks, self._tasks = self._tasks, {}
        for task, steps in tasks.items():
            if steps is not None:
                steps.abandoned = True
            if task.cancel():
                text = "%s, a task of %s, did not finish in time, so it was %s"
                log.warning(text, task.get_name(), self._who, "abandoned" if steps else "cancelled again")
        self._abandon_offshoots()

    def _abandon_offshoots(self) -> None:
        self.offshoots.abandon(self, log, self._who, overdue=self._leased())
        self._advance()

    def _advance(self) -> None:
        """After `end`: stop the commands once the tasks have ended, and look whether anything is left."""
        if self._then is None or self._tasks:
            return
        self.offshoots.stop(self, log, self._who)
        if not self.offshoots.awaited:
            self.close()
            then, self._then = self._then, None
            then()


def timers_of(kernel: Kernel, loop: asyncio.AbstractEventLoop) -> Callable[..., Timer]:
    """The `call_later` for code on a loop, which may be the node's."""
    return kernel.clock.call_later if loop is kernel.loop else loop.call_later
