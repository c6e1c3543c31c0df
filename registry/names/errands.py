"""The single threads and commands of a lock's block, and whether each is its own work or may serve the whole program.

uvloop does not show who waits for a command. So a command is the work of the task that has started it, unless a pipe to its
input is open: a helper that takes requests, such as a browser's driver, may be shared.
"""

import asyncio
from collections.abc import Callable
from typing import Protocol

from quorate.core.servers.offshoots import Offshoots, ThreadCall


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

    def add_thread(self, call: ThreadCall) -> None:
        super().add_thread(call)
        self.call = call
        self._block.keep(self)

    def note_command(self, pid: int, takes_input: Callable[[], bool]) -> None:
        self.pid = pid
        if self.call is None:
            self._takes_input = takes_input
            self._block.keep(self)

    def delays_takeover(self) -> bool:
        return super().delays_takeover() and (self.call is None or bool(self.threads))

    def is_work_of(self, waiter: Waiter) -> bool:
        """A thread counts only if its wait was cancelled."""
        if self._starter is None or self._starter.last_heir() is not waiter:
            return False
        return not self._takes_input() if self.call is None else self.call.wait_cancelled
