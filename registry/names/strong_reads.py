"""Finding out who owns a strong name: from the store, or from this node's copy of it."""

import logging
from typing import Any

from quorate.consensus import Event, KeyValue, Store
from quorate.core import DecodeError, Pid, ProcessNode, Ref
from quorate.registry.groups.changes import Snapshot, Watchers
from quorate.registry.records.keys import NAMES, decode_name

from .registration import Entry, decode_entry

log = logging.getLogger("quorate.registry")


class StrongReads:
    """The part of `StrongNames` that reads."""

    def __init__(self, node: ProcessNode, store: Store) -> None:
        self.watchers = Watchers()
        self.refs: dict[str | None, Ref[Any]] = {}  # results of `Registry.peek`, until their names change
        self.age_s = store.age_s
        self._node = node
        self._kernel = node.kernel
        self._codec = node.kernel.codec
        self._store = store
        self._cache: dict[bytes, tuple[KeyValue, Entry]] = {}

    async def lookup(self, key: bytes, timeout_s: float | None = None) -> Entry | None:
        return self.living(await self._store.get(key, timeout_s=timeout_s))

    def peek_owner(self, key: bytes) -> Pid | None:
        entry = self.living(self._store.peek(key).value)
        return None if entry is None else entry.pid

    async def snapshot(self, prefix: bytes, timeout_s: float | None = None) -> Snapshot:
        items = await self._store.range(prefix, timeout_s=timeout_s)
        return ((item.key, item) for item in items), items.revision

    def peek_all(self, prefix: bytes) -> list[Entry]:
        return [
            entry for item in self._store.peek_range(prefix).value if (entry := self.living(item)) is not None
        ]

    async def page(
        self, prefix: bytes, after: bytes, limit: int, timeout_s: float | None
    ) -> list[tuple[bytes, KeyValue]]:
        """The first `limit` records whose keys are greater than `after`."""
        return [
            (item.key, item) for item in await self._store.page(prefix, after, limit, timeout_s=timeout_s)
        ]

    def living(self, item: KeyValue | None) -> Entry | None:
        entry = None if item is None else self.entry(item)
        return None if entry is None or self._kernel.has_ended(entry.pid) else entry

    def entry(self, item: KeyValue) -> Entry | None:
        cached = self._cache.get(item.key)
        if cached is not None and cached[0] is item:
            return cached[1]
        try:
            entry = decode_entry(self._codec, item)
        except DecodeError as error:
            log.error("cannot decode the record %r, so look-ups treat the name as free: %s", item.key, error)
            return None
        if self._store.peek(item.key).value is item:  # otherwise nothing would ever remove it
            self._cache[item.key] = (item, entry)
        return entry

    def _changed(self, event: Event) -> None:
        """Forget what was known about a name that has changed in the store, and notify those that watch it."""
        if self.refs and isinstance(term := decode_name(event.key[len(NAMES) :]), str):
            self.refs.pop(term, None)
        if event.now is None:
            self._cache.pop(event.key, None)
        if self.watchers:
            self.watchers.changed(event.key, event.now, event.revision)
