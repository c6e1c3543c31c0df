"""Opens the `Storage` of a node when it is first needed. Until then, the store's records say whether it is."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from quorate.consensus import Store
from quorate.core import ConfigError
from quorate.registry.records.keys import HAS_HINTS, OF_STORED_STATE, STORED, reminders_fence_key

from .storage import Storage, UpperFloor


class StorageOnDemand:
    """`task` starts a task of the node. `parts` are for the `floor`."""

    def __init__(
        self,
        store: Store,
        task: Callable[[Coroutine[Any, Any, None]], object],
        floor: UpperFloor | None,
        parts: object,
    ) -> None:
        self._store, self._task = store, task
        self._floor, self._parts = floor, parts
        self.made: Storage | None = None
        self._is_open = self._is_loading = False
        self._turn, self._waiting = asyncio.Lock(), 0  # see `loaded`

    def open(self) -> None:
        self._is_open = True
        if self.made is not None:
            self.made.open()

    def look(self) -> None:
        """Call this periodically. If the cluster has stored state, every node may have to help with it."""
        if self.made is not None:
            self.made.look()
        elif self._floor is not None and not self._is_loading and self._cluster_has_any():
            self._is_loading = True
            self._task(self._join())

    def close(self) -> None:
        self._is_open = False
        if self.made is not None:
            self.made.close()

    def get(self) -> Storage:
        if self.made is None:
            if self._floor is None:
                raise ConfigError("only a `Node` has stored states, reminders and outboxes")
            self.made = self._floor.storage(self._parts)
            if self._is_open:
                self.made.open()
        return self.made

    async def loaded(self) -> None:
        """Whoever can wait calls this before `get`. Callers go on in the order of their calls."""
        if self._floor is None or (self.made is not None and not self._waiting):
            return
        self._waiting += 1
        try:
            async with self._turn:
                if self.made is None:
                    await self._floor.load()
        finally:
            self._waiting -= 1

    def has_any(self, shard: bytes) -> bool:
        """Whether an owner of this shard may have stored anything."""
        keys = STORED + shard, HAS_HINTS + shard, reminders_fence_key(shard)
        return any(self._store.peek(key).value is not None for key in keys)

    def has_reminders(self, shard: bytes) -> bool:
        """Whether the coordination store may have any."""
        return self._store.peek(reminders_fence_key(shard)).value is not None

    def _cluster_has_any(self) -> bool:
        return any(self._store.peek_range(prefix).value for prefix in OF_STORED_STATE)

    async def _join(self) -> None:
        await self.loaded()
        if self._is_open:
            self.get()
