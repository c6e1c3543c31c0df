"""Starts a released partition when a message of this node waits for it, and otherwise has its proxy freed."""

from collections.abc import Awaitable, Callable

from quorate.core import Backlog, Clock, sleep
from quorate.core.goals import reachable
from quorate.registry.records.directory import Directory
from quorate.registry.records.keys import partition_named

from .expiries import Expiries
from .transport import SingletonTransport

FREE_AFTER_S = 5.0
RETRY_S = 0.2
LOOK_S = 0.02
SEND_S = 3.0  # for which a node that stops waits until its messages have an owner to go to


class Demand:
    """`start(name)` has a partition run. `free(name)` stops its proxy, and returns False if that is in use."""

    def __init__(
        self,
        clock: Clock,
        directory: Directory,
        transport: SingletonTransport,
        start: Callable[[bytes], Awaitable[object]],
        free: Callable[[bytes], bool],
    ) -> None:
        self._clock = clock
        self._directory = directory
        self._transport = transport
        self._start = start
        self._free = free
        self._awaited: set[bytes] = set()  # partitions that were released, until their messages are sent
        self._starting: set[bytes] = set()
        self._unused = Expiries(clock, transport.submit, FREE_AFTER_S, self._free_unused)
        self._backlog = Backlog(clock)
        self.unsent: set[bytes] = set()  # all names whose messages wait on this node

    def changed(self, name: bytes, waiting: int) -> None:
        """A proxy is new, or its route or the spec has changed. So many messages wait in it."""
        if not waiting:
            self._awaited.discard(name)
            self.unsent.discard(name)
            if self._directory.is_released(name):
                self._unused.add(name)
            return
        self.unsent.add(name)
        self._look(name)

    def _look(self, name: bytes) -> None:
        if name not in self.unsent:
            return
        if (name in self._awaited and name in self._starting) or not self._needs_start(name):
            return
        self._awaited.add(name)
        if name not in self._starting:
            self._starting.add(name)
            self._transport.task(self._keep_starting(name))

    def _needs_start(self, name: bytes) -> bool:
        """An orphan would start anyway, but perhaps after thousands of others."""
        return self._directory.is_released(name) or self._directory.is_orphan(name)

    async def _keep_starting(self, name: bytes) -> None:
        reachable("partitions: a message starts one that was released")
        try:
            while name in self._awaited and self._needs_start(name):
                await self._start(name)
                await sleep(self._clock, RETRY_S)
        finally:
            self._starting.remove(name)

    def tick(self) -> None:
        """An owner's session may have ended long before its route hears of that, behind thousands of others."""
        self._unused.tick()
        if self._backlog.empty:
            self._backlog.add(self._look, sorted(self.unsent - self._starting))

    def _free_unused(self, name: bytes) -> None:
        if self._directory.is_released(name) and not self._free(name):
            self._unused.add(name)

    async def sent(self, limit_s: float = SEND_S, *, without: str = "") -> float:
        """Before this node stops: wait for the partitions that it has started, because casts would be lost.

        They cannot start on the node `without`. Returns the seconds that it has waited.
        """
        if not self._awaited:
            return 0.0
        began = self._clock.monotonic()
        until, members = began + min(limit_s, SEND_S), self._directory.members
        for name in sorted(self._awaited):
            kind = partition_named(name).kind
            while name in self._awaited and self._clock.monotonic() < until:
                if not any(one.takes(kind) and one.node != without for one in members.values()):
                    break
                await sleep(self._clock, LOOK_S)
        return min(limit_s, self._clock.monotonic() - began)
