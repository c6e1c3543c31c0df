"""The single threads and commands of a lock's block, and whether each is its own work or may serve the whole program.

uvloop does not show who waits for a command. So a command is the work of the task that has started it, unless a pipe to its
input is open: a helper that takes requests, such as a browser's driver, may be shared. If that pipe is full, the command is being fed, and
counts as work.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import Any, Protocol

from quorate.core.deadlocks.awaiters import tasks_awaiting
from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.servers.offshoots import Offshoots, Origin, ThreadCall


class Waiter:
    """Stands for a task, also after its end. Its waits can pass to the task that has waited for it."""

    def __init__(self) -> None:
        self._heir: Waiter | None = None

    def last_heir(self) -> "Waiter":
        waiter = self
        while waiter._heir is not None:
            waiter = waiter._heir
        return waiter

    def pass_to(self, heir: "Waiter") -> None:
        if heir.last_heir() is not self:
            self._heir = heir


class _Block(Protocol):
    """See `BlockWork`."""

    closed: bool

    def current_waiter(self) -> Waiter | None: ...
    def keep(self, errand: "Errand") -> None: ...


class BlockOffshoots(Offshoots):
    """They delay a takeover only while their block lasts."""

    def __init__(self, block: _Block, changed: Callable[[], None]) -> None:
        super().__init__(changed)
        self._block = block

    def delays_takeover(self) -> bool:
        return not self._block.closed


class Errand(BlockOffshoots):
    """One command, or one thread with its commands."""

    def __init__(self, block: _Block, changed: Callable[[], None]) -> None:
        super().__init__(block, changed)
        self.call: ThreadCall | None = None
        self.pid: int | None = None  # of the latest command
        self.task = asyncio.current_task()  # that has started it
        self._starter = block.current_waiter()
        self._takes_input: Callable[[], bool] = lambda: False
        self._was_awaited = False  # the thread, by its starter

    def add_thread(self, call: ThreadCall) -> None:
        super().add_thread(call)
        self.call = call
        self._block.keep(self)
        asyncio.get_running_loop().call_soon(self._note_wait)

    def _note_wait(self) -> None:
        """`asyncio.wait` cancels nothing, and leaves no trace after it has returned."""
        self._was_awaited = any(one is self.task for one in self.waiting_tasks())

    def waiting_tasks(self) -> "Iterable[asyncio.Task[Any]]":
        """Those that wait for its thread now."""
        future = None if self.call is None else self.call.future
        return () if future is None else tasks_awaiting(future, starter=self.task)

    def note_command(self, pid: int, takes_input: Callable[[], bool]) -> None:
        self.pid = pid
        self._takes_input = takes_input
        if self.call is None:
            self._block.keep(self)

    def stop(
        self, origin: Origin, log: SafeLogger, who: str, *, everything: bool = True, kill: bool = False
    ) -> None:
        """A thread's helper is ended only if the thread does not end in time."""
        has_helper = self.call is not None and self._takes_input()
        if not has_helper or (kill and self.awaited):
            super().stop(origin, log, who, everything=everything, kill=kill)

    def delays_takeover(self) -> bool:
        return super().delays_takeover() and (self.call is None or bool(self.threads))

    def is_work_of(self, waiter: Waiter) -> bool:
        """A thread counts only if its wait has ended without it."""
        if self._starter is None or self._starter.last_heir() is not waiter:
            return False
        if self.call is None:
            return not self._takes_input()
        return self.call.wait_cancelled or (self._was_awaited and bool(self.threads))
