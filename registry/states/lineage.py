"""Keeps a copy of a cluster's database away from the original's state store.

A dump or a clone has the cluster's id, so it passes for the tenant. It begins a new era of the log, but so does each restart.
Therefore the state store records the era that uses it, and the addresses in use. All records are fences:

    LOG                     (a count of the eras, the era, a heartbeat)
    AT <states>             (the number of the tenant, 1, 0): a node has used the state store under this address
    AT <states> <store>     the same, and had this address of the log

A node that finds another era takes its place by the first rule that applies:

1. It does if it has run in that era itself, or if the log and the states have one address.
2. It does not if only the log's address is new.
3. It does not if the heartbeat goes on. The copy's log records that, so that an outage of the original changes nothing.
4. Otherwise it does: the database was restarted, promoted or restored in place, or the states were copied too.
"""

import asyncio
import re
from contextlib import suppress

from quorate.consensus import Delete, NoQuorum, Put
from quorate.consensus.engines.sql.store import SqlStore
from quorate.core import Clock, sleep, timeout
from quorate.hashing import hash64
from quorate.registry.errors import StaleFence

from .checked import CheckedStore
from .port import Fence
from .records import IS_COPY

LOG, AT = b"cluster-log", b"cluster-at"
BEAT_S = 1.0  # between two looks of a node. It beats if no other node has
QUIET_S = 3.0
LOOK_S = 0.25
ASK_S = 10.0


class Lineage:
    """For one node of the tenant. `where` is the address of `database`, or "". Methods raise what the stores raise."""

    def __init__(self, database: CheckedStore, where: str, store: SqlStore, clock: Clock) -> None:
        self._database, self._store, self._clock = database, store, clock
        states, log = _digest(where), _digest(store.database.where)
        self._states, self._both = AT + states, AT + states + log
        self._together = states == log and not where.endswith("(hidden)")
        self._lock = asyncio.Lock()
        self._era = 0  # in which this node was last let in
        self._marked: Fence | None = None
        self._seen: Fence | None = None
        self._seen_at = 0.0  # when `_seen` was first read

    async def enter(self, tenant: Fence, *, by_force: bool = False) -> bool:
        """Record this node's era, unless its log is a copy. Returns whether it may use the state store."""
        mark = Fence(tenant.era, 1, 0)
        async with self._lock:
            era = self._present_era()
            while (last := await self._look()) is None or last.ownership != era:
                in_doubt = last is not None and last.ownership != self._era and not self._together
                if in_doubt and not by_force:
                    if await self._is_copy(mark, era):
                        return False
                    if self._seen != last:
                        continue
                self._marked = None
                await self._follow(last, era)
            self._era = era
            if self._marked != mark:
                for owner in (self._both, self._states):
                    with suppress(StaleFence):
                        await self._database.save(owner, b"", mark, {})
                self._marked = mark
        if self._store.peek(IS_COPY).value is not None:
            await self._store.txn([], [Delete(IS_COPY)])
        return True

    async def keep_beating(self) -> None:
        """It also looks while a new era waits, so that a start after a restart need not wait again."""
        while not self._together:
            with suppress(Exception):  # probes and owners report a database that does not reply
                async with timeout(self._clock, ASK_S), self._lock:
                    await self._beat()
            await sleep(self._clock, BEAT_S)

    async def _beat(self) -> None:
        before, last = self._seen, await self._look()
        if last is None or last.ownership not in (self._era, era := self._present_era()):
            return
        if last.ownership != era:
            await self._follow(last, era)
        elif last == before:
            beat = last._replace(write=last.write + 1)
            await self._database.save(LOG, b"", beat, {})
            self._seen, self._seen_at = beat, self._clock.monotonic()
        self._era = era

    async def _is_copy(self, mark: Fence, era: int) -> bool:
        known, fence = self._store.peek(IS_COPY).value, self._database.fence
        if known is not None and known.value == self._states:
            return True
        if await fence(self._states) == mark and await fence(self._both) != mark:
            return True
        if not await self._beats():
            return False
        self._present_era(era)
        await self._store.txn([], [Put(IS_COPY, self._states)])
        return True

    async def _beats(self) -> bool:
        """Whether the era that was seen last is still in use. A single beat may be a late write."""
        first = self._seen
        assert first is not None
        while True:
            asked_at, last = self._clock.monotonic(), await self._look()
            if last is None or last[:2] != first[:2] or asked_at >= self._seen_at + QUIET_S:
                return False
            if last.write > first.write + 1:
                return True
            await sleep(self._clock, LOOK_S)

    async def _look(self) -> Fence | None:
        last = await self._database.fence(LOG)
        if last != self._seen:
            self._seen, self._seen_at = last, self._clock.monotonic()
        return last

    async def _follow(self, last: Fence | None, era: int) -> None:
        record = Fence(0 if last is None else last.era + 1, self._present_era(era), 0)
        with suppress(StaleFence):  # another node was faster
            await self._database.save(LOG, b"", record, {})

    def _present_era(self, expected: int = 0) -> int:
        """Only a valid session shows that this log has no later era."""
        if not self._store.session.valid() or expected not in (0, self._store.era):
            raise NoQuorum("this node has no session")
        return self._store.era


def _digest(where: str) -> bytes:
    """Another user does not make another address."""
    return b" %016x" % hash64(re.sub(r"//[^/]*@", "//", where).encode())
