"""Holds back the exit of a process until the other nodes have seen the end of its available names. See `HeldExits`."""

from collections.abc import Container

from quorate.core import BackgroundTasks, Kernel
from quorate.registry.groups.replicator import Replicator


class Withdrawals:
    """`named` has the serials of this node's processes that have an available name."""

    def __init__(
        self, kernel: Kernel, replicator: Replicator, tasks: BackgroundTasks, named: Container[int]
    ) -> None:
        self._kernel = kernel
        self._replicator = replicator
        self._tasks = tasks
        self._named = named
        self._next: dict[int, None] = {}
        self._spreading: dict[int, None] = {}
        kernel.held_exits.holders.append(self._is_found)

    def add(self, serial: int) -> None:
        """The process has lost its last available name."""
        if not self._next and not self._spreading:
            self._tasks.start(self._confirm())
        self._next[serial] = None

    def _is_found(self, serial: int) -> bool:
        return serial in self._named or serial in self._next or serial in self._spreading

    async def _confirm(self) -> None:
        while self._next:
            self._spreading, self._next = self._next, {}
            await self._replicator.spread()
            self._spreading = {}
            self._kernel.held_exits.review_all()
