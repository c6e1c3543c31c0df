"""Holds back the exit of a process until the other nodes have seen the end of its available names. See `HeldExits`."""

from collections.abc import Callable

from quorate.core import BackgroundTasks, Kernel
from quorate.registry.groups.replicator import Replicator


class Withdrawals:
    """`is_named` says, by its serial, whether a process of this node still has an available name."""

    def __init__(
        self, kernel: Kernel, replicator: Replicator, tasks: BackgroundTasks, is_named: Callable[[int], bool]
    ) -> None:
        self._kernel = kernel
        self._replicator = replicator
        self._tasks = tasks
        self._is_named = is_named
        self._running = False
        self._next: dict[int, None] = {}
        self._spreading: dict[int, None] = {}
        kernel.held_exits.holders.append(self._is_found)

    def add(self, serial: int) -> None:
        """The process has lost its last available name."""
        if not self._running:
            self._running = True
            self._tasks.start(self._confirm())
        self._next[serial] = None

    def _is_found(self, serial: int) -> bool:
        return self._is_named(serial) or serial in self._next or serial in self._spreading

    async def _confirm(self) -> None:
        while self._next:
            self._spreading, self._next = self._next, {}
            await self._replicator.spread()
            self._spreading = {}
            self._kernel.held_exits.review_all()
        self._running = False
