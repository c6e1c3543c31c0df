"""The registry as an operator sees it: who holds each name, and who waits for it.

Strong names and their queues come from the store, so no holder has to be reachable. Available names and groups come from the
nodes that this one reaches.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple

from quorate.consensus import KeyValue
from quorate.core import DecodeError, Pid, slices, split
from quorate.registry.records.keys import NAMES

from .origins import Origin, decode_origin, lock_time
from .registration import Entry, key_of
from .registry import Registry
from .replacements import Release

SLICE = 500  # names in one turn of the loop
LOCK, PROCESS, AVAILABLE, GROUP = "lock", "process", "available", "group"


class Sighting(NamedTuple):
    """An encoded name, with the little that a search needs. Only a lock has `since` and `is_awaited`."""

    kind: str
    name: bytes
    since: float = 0.0
    is_awaited: bool = False


@dataclass(frozen=True, slots=True)
class Party:
    """A holder, a waiter or a member."""

    pid: Pid
    origin: Origin | None = None


@dataclass(frozen=True, slots=True)
class Holding:
    """`others` are the first of `count` waiters, in their order; or of the members of a group, which has no `holder`."""

    kind: str
    holder: Party | None
    entry: Entry | None
    count: int
    others: list[Party]


class NameSurvey:
    """Names include their namespace."""

    def __init__(self, registry: Registry) -> None:
        self._strong = registry.lowlevel.strong
        self._available = registry.lowlevel.available
        self._replicator = registry.lowlevel.replicator
        self._store = registry.lowlevel.store
        self._codec = registry.lowlevel.codec

    def longest_hold_s(self) -> float:
        """Of the locks that are held now, in the whole cluster."""
        return self._strong.lock_holds.longest_s()

    def longest_wait_s(self) -> float:
        """Of the callers that wait for a lock now, in the whole cluster."""
        return self._strong.lock_waits.longest_s()

    async def release(
        self, name: object, fence: int, *, force: bool = False, wait_s: float | None = None
    ) -> Release:
        """See `Replacements.release`."""
        return await self._strong.release(key_of(name), fence, force=force, wait_s=wait_s)

    async def lookup(self, name: object, limit: int = 0) -> Holding | None:
        """The present holder of a strong name, with up to `limit` waiters. Raises `NoQuorum`."""
        key = key_of(name)
        if await self._strong.lookup(key) is None:  # this waits if the holder may have died long ago
            return None
        return self._held(await self._store.get(key), limit)

    def peek(self, kind: str, name: bytes, limit: int = 0) -> Holding | None:
        """What this node knows about a `Sighting` now, with up to `limit` waiters or members."""
        if kind == GROUP:
            parts = [rows.groups[name] for rows in self._replicator.visible if name in rows.groups]
            members = (Party(row.pid) for part in parts for row in part.values())
            count = sum(map(len, parts))
            return Holding(kind, None, None, count, list(islice(members, limit))) if count else None
        if kind == AVAILABLE:
            entry = self._available.living(self._available._first(NAMES + name))
            return None if entry is None else Holding(kind, Party(entry.pid), entry, 0, [])
        return self._held(self._store.peek(NAMES + name).value, limit)

    async def scan(self) -> AsyncIterator[list[Sighting]]:
        """All names and groups, a slice in each turn of the loop. Raises `NoQuorum`."""
        after = NAMES
        while items := await self._store.page(NAMES, after, SLICE):
            yield [self._sighting(item) for item in items]
            after = items[-1].key
            await asyncio.sleep(0)
        await self._replicator.refresh()
        nodes = list(self._replicator.visible)
        for kind, start in ((AVAILABLE, len(NAMES)), (GROUP, 0)):
            seen: set[bytes] = set()  # several nodes may have the same key
            for rows in nodes:
                async for keys in slices(list(rows.groups if kind == GROUP else rows.names), SLICE):
                    yield [Sighting(kind, key[start:]) for key in keys if key not in seen]
                    seen.update(keys)
                await asyncio.sleep(0)

    def _sighting(self, item: KeyValue) -> Sighting:
        name, since = item.key[len(NAMES) :], lock_time(item.value)
        if since is None:
            return Sighting(PROCESS, name)
        return Sighting(LOCK, name, since, self._strong.standbys().first(item.key) is not None)

    def _held(self, item: KeyValue | None, limit: int) -> Holding | None:
        if item is None or (entry := self._strong.entry(item)) is None:
            return None
        count, tickets = self._strong.standbys().waiting(item.key, limit)
        waiters = []
        for ticket in tickets:
            with suppress(DecodeError):
                if isinstance(pid := self._codec.decode(split(ticket.value)[0]), Pid):
                    waiters.append(Party(pid, decode_origin(ticket.value)))
        origin = decode_origin(item.value)
        kind = LOCK if origin and origin.is_lock else PROCESS
        return Holding(kind, Party(entry.pid, origin), entry, count, waiters)
