"""Reads that wait until the core has confirmed an index. Each has a future.

`Replica` owns them. If its leadership or the replica itself ends, every open future raises an error.
"""

import asyncio
from collections.abc import Callable, Sequence

from quorate.consensus.errors import NotLeader
from quorate.consensus.raft import Core, ProposalRefused


class ReadIndexes:
    """The open reads of one replica. Their futures raise `NotLeader` if they cannot be confirmed."""

    def __init__(self, raft: Core, leader: Callable[[], str | None]) -> None:
        self._raft = raft
        self._leader = leader
        self._loop = asyncio.get_running_loop()
        self._open: dict[int, asyncio.Future[int]] = {}
        self.new: list[int] = []  # for the next `feed`
        self._last = 0

    def ask(self) -> asyncio.Future[int]:
        """An index that covers everything that was acknowledged before this call. `feed` must be called afterwards."""
        self._last += 1
        future: asyncio.Future[int] = self._loop.create_future()
        self._open[self._last] = future
        self.new.append(self._last)
        return future

    def feed(self, now: float) -> None:
        """Pass the new reads to the core."""
        new, self.new = self.new, []
        for context in new:
            try:
                self._raft.read(context, now)
            except ProposalRefused:
                self._fail(context, self._leader())

    def answer(self, confirmed: Sequence[tuple[int, int]], failed: Sequence[int]) -> None:
        """Resolve the reads that a `Ready` has confirmed or failed."""
        for context, index in confirmed:
            future = self._open.pop(context, None)
            if future is not None and not future.done():
                future.set_result(index)
        for context in failed:
            self._fail(context, self._leader())

    def fail_all(self) -> None:
        """The replica has stopped."""
        for context in list(self._open):
            self._fail(context, None)

    def _fail(self, context: int, leader: str | None) -> None:
        future = self._open.pop(context, None)
        if future is not None and not future.done():
            future.set_exception(NotLeader(leader))
