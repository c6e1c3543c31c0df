"""Ends the tasks, threads and commands of a process that has had a strong name, when that process exits.

Without this, the loop that a leader has started would keep running beside the next leader. The name is removed only after that work.

A process gets its name late, often after its `__init__` has started a task. So from the first such name on, this node lists the tasks
of all its processes. Those from before are looked up once. A task that is older than the name has no gate, and is only cancelled.
Threads and commands are known only from the name on.

An object is left out, because its `Dependents` do all this.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

from quorate.consensus import Session
from quorate.core import Cell, Kernel, Pid
from quorate.core.processes.cell import DEPENDENTS
from quorate.core.processes.proxy import Proxy
from quorate.core.processes.status import ALIVE
from quorate.core.scheduling.call_context import CURRENT_PID
from quorate.core.scheduling.task_driver import TaskDriver
from quorate.core.servers.dependents import TaskFactory
from quorate.core.servers.offshoots import Hooks, Offshoots, pid_of

from .owned_work import OwnedWork


class ProcessWork:
    """The `Watcher` of one node's processes. Its tables are by the serials of their pids."""

    def __init__(self, kernel: Kernel, session: Session) -> None:
        self._kernel = kernel
        self._session = session
        self._named: dict[int, OwnedWork | None] = {}  # None until it has started something
        self._unnamed: dict[int, dict[asyncio.Task[Any], None]] = {}
        self._ends: dict[int, asyncio.Future[None]] = {}  # of work that somebody waits for
        self._watches = False
        kernel.exit_hooks.append((self._named, self._process_down))
        kernel.held_exits.cleanups.append(self._named)

    def add(self, pid: Pid) -> None:
        """The process has got a strong name."""
        cell = self._kernel.find(pid)
        if cell is None or pid.serial in self._named or isinstance(cell, Proxy) or _is_object(cell):
            return
        TaskFactory.ensure(self._kernel)
        if not self._watches:
            self._begin_watching()
        self._named[pid.serial] = None
        for task in self._unnamed.pop(pid.serial, ()):
            self._work_of(cell).add(task)

    def can_wait(self, pid: Pid) -> bool:
        """Whether the gate of a named process would stop all of its tasks, and it runs no command."""
        work = self._named.get(pid.serial)
        return work is None or work.is_gated()

    def name_lost(self, pid: Pid) -> None:
        """If the loss ends the process, cancel its tasks now, because its `terminate` may take seconds."""
        cell = self._kernel.find(pid)
        if cell is not None and cell.state != ALIVE and (work := self._named.get(pid.serial)) is not None:
            work.cancel_tasks()

    def end_of(self, pid: Pid) -> asyncio.Future[None] | None:
        """The end of the work of a process of this node that has exited. None if nothing is left of it."""
        if self._named.get(pid.serial) is None:
            return None
        if pid.serial not in self._ends:
            self._ends[pid.serial] = self._kernel.loop.create_future()
        return self._ends[pid.serial]

    def __call__(self, constructor: Callable[..., Any], steps: Any, **options: Any) -> Any:
        """Create a task that a process has started."""
        pid = pid_of(options.get("context"))
        if pid is None or not asyncio.iscoroutine(steps):
            return constructor(steps, **options)
        if (work := self._work_if_named(pid)) is not None:
            return work.start(partial(constructor, **options), steps)
        task = constructor(steps, **options)
        self._list(pid, task)
        return task

    def offshoots(self) -> Offshoots | None:
        """Where a thread or a command that is being started is added."""
        pid = CURRENT_PID.get()
        work = None if pid is None else self._work_if_named(pid)
        return None if work is None else work.offshoots

    def _begin_watching(self) -> None:
        kernel = self._kernel
        self._watches = True
        if (hooks := Hooks.of(kernel.loop)) is not None:
            hooks.node_watchers[kernel.name, kernel.creation] = self
        for task in sorted(asyncio.all_tasks(kernel.loop), key=_order):
            pid = pid_of(task.get_context())
            if pid is not None and not isinstance(task.get_coro(), TaskDriver):
                self._list(pid, task)

    def _list(self, pid: Pid, task: asyncio.Task[Any]) -> None:
        """Remember the task of a process that may get a name later."""
        if (cell := self._kernel.find(pid)) is not None and not _is_object(cell) and not task.done():
            self._unnamed.setdefault(pid.serial, {})[task] = None
            task.add_done_callback(partial(self._unlist, pid.serial))

    def _unlist(self, serial: int, task: asyncio.Task[Any]) -> None:
        if (tasks := self._unnamed.get(serial)) is not None:
            del tasks[task]
            if not tasks:
                del self._unnamed[serial]

    def _work_if_named(self, pid: Pid) -> OwnedWork | None:
        if pid.serial not in self._named:
            return None
        cell = self._kernel.find(pid)
        return self._named[pid.serial] if cell is None else self._work_of(cell)

    def _work_of(self, cell: Cell) -> OwnedWork:
        kernel, serial = self._kernel, cell.pid.serial
        if (work := self._named[serial]) is None:
            work = OwnedWork(kernel, kernel.loop, cell.describe(), cell.check_gate, self._session.valid)
            self._named[serial] = work
        return work

    def _process_down(self, pid: Pid) -> None:
        if (work := self._named[pid.serial]) is None:
            del self._named[pid.serial]
        else:
            work.end(partial(self._forget, pid.serial))

    def _forget(self, serial: int) -> None:
        del self._named[serial]
        if (end := self._ends.pop(serial, None)) is not None:
            end.set_result(None)


def _is_object(cell: Cell) -> bool:
    group = cell.context.get(DEPENDENTS)
    return group is not None and group.pid == cell.pid


def _order(task: asyncio.Task[Any]) -> tuple[int, str]:
    """asyncio lists tasks as a set, but numbers them in their names."""
    return len(task.get_name()), task.get_name()
