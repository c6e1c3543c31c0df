"""A database's own record of the classes that have ever stored a hint in it. It outlasts the coordination store.

The record is the fence of an owner without states, so every `StateStore` can keep it. It is written before the first hint.
"""

import asyncio

from quorate.consensus import Store

from .checked import CheckedStore
from .port import Fence
from .records import LOSS, SETTING

OWNER = b"cluster/hints/"  # followed by the identity of the class
RECORD = Fence(0, 0, 1)


class HintedClasses:
    """Methods raise what the database raises."""

    def __init__(self, database: CheckedStore, store: Store) -> None:
        self._database = database
        self._store = store
        self._lock = asyncio.Lock()
        self._added: dict[str, object] = {}  # with the `_version` then

    async def has(self, kind: str) -> bool:
        async with self._lock:
            return await self._database.fence(OWNER + kind.encode()) is not None

    async def add(self, kind: str) -> None:
        if self._is_added(kind):  # a queue at the lock would pass only one partition in each turn of the loop
            return
        async with self._lock:
            if not self._is_added(kind):
                version = self._version()
                await self._database.save(OWNER + kind.encode(), b"", RECORD, {})
                self._added[kind] = version

    def _is_added(self, kind: str) -> bool:
        return kind in self._added and self._added[kind] == self._version()

    def _version(self) -> object:
        """It changes when a database is accepted, or has lost writes."""
        return self._store.peek(SETTING).value, self._store.peek(LOSS).value
