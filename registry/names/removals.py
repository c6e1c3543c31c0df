"""Deletes registrations that are over but still in the store: the process is dead, or the name was given up."""

import asyncio
import logging
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass

from quorate.consensus import OPS_LIMIT, Delete, Get, Store, StoreError, StoreStopped, created_at
from quorate.core import BackgroundTasks, Clock, sleep

log = logging.getLogger("quorate.registry")

RETRY_S = 0.2
BATCH_BYTES = 1024 * 1024
UNDER_WAY = 4  # batches, if others wait for the names


@dataclass(slots=True)
class _Removal:
    fence: int
    session: int
    owner: int


class Removals:
    """Deletes registrations, many in one transaction. Retries until that succeeds or their session has ended."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        tasks: BackgroundTasks,
        on_done: Callable[[int], object] = lambda owner: None,
    ) -> None:
        self.owners: Counter[int] = Counter()  # the serials of the processes whose registrations wait
        self._on_done = on_done
        self._store = store
        self._clock = clock
        self._tasks = tasks
        self._waiting: dict[bytes, _Removal] = {}  # by key, oldest first
        self._running = self._awaited = False

    def add(self, key: bytes, fence: int, session: int, owner: int = 0) -> None:
        """Delete this registration, but not a later one of the same name. Then call `on_done(owner)`."""
        earlier = self._waiting.get(key)
        self._waiting[key] = _Removal(fence, session, owner)
        self.owners[owner] += 1
        if earlier is not None:
            self._done(earlier)
        if not self._running:
            self._running = True
            self._tasks.start(self._run())

    def hurry(self) -> None:
        """Send several batches concurrently, until none is left."""
        self._awaited = True

    def has(self, key: bytes, fence: int) -> bool:
        """Whether this registration is being deleted."""
        removal = self._waiting.get(key)
        return removal is not None and removal.fence == fence

    async def _run(self) -> None:
        try:
            while self._waiting:
                removals = deque(self._waiting.items())
                while removals:
                    if self._awaited and len(removals) > OPS_LIMIT:
                        await asyncio.gather(*(self._remove_next(removals) for _ in range(UNDER_WAY)))
                    else:
                        await self._remove_next(removals)
        finally:
            self._running = self._awaited = False

    async def _remove_next(self, removals: deque[tuple[bytes, _Removal]]) -> None:
        batch = self._next(removals)
        left = await self._delete(batch)
        for key, removal in batch.items():
            if key not in left and self._waiting.get(key) is removal:  # there may be a later one
                self._done(self._waiting.pop(key))

    def _done(self, removal: _Removal) -> None:
        self.owners[removal.owner] -= 1
        if not self.owners[removal.owner]:
            del self.owners[removal.owner]
            self._on_done(removal.owner)

    def _next(self, removals: deque[tuple[bytes, _Removal]]) -> dict[bytes, _Removal]:
        """Take the next ones that fit into one transaction, because its results contain the deleted values."""
        batch: dict[bytes, _Removal] = {}
        size_bytes = 0
        while removals and len(batch) < OPS_LIMIT and size_bytes < BATCH_BYTES:
            key, removal = removals.popleft()
            item = self._store.peek(key).value
            size_bytes += len(item.value) if item is not None else 0
            batch[key] = removal
        return batch

    async def _delete(self, batch: dict[bytes, _Removal]) -> dict[bytes, _Removal]:
        """Try to delete these registrations. Returns those that have to be retried."""
        session = self._store.session.id
        batch = {key: removal for key, removal in batch.items() if removal.session == session}
        if not batch:
            await asyncio.sleep(0)
            return batch
        still_there = [created_at(key, removal.fence) for key, removal in batch.items()]
        try:
            result = await self._store.txn(
                still_there, [Delete(key) for key in batch], [Get(key) for key in batch]
            )
        except StoreStopped:
            return {}
        except StoreError as error:
            log.debug("cannot remove %d names yet, will retry: %s", len(batch), error)
            await sleep(self._clock, RETRY_S)
            return batch
        if result.succeeded:
            return {}
        found = {item.key: item.create_revision for item in result.results if item is not None}
        return {key: removal for key, removal in batch.items() if found.get(key) == removal.fence}
