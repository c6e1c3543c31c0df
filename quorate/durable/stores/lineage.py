"""Keeps a copy of a cluster's database away from the original's state store.

A dump or a clone has the cluster's id, so it passes for the tenant. It begins a new era of the log, but so does each restart.
Therefore the state store records the era that uses it, and which databases have worked together. A database has several *names*:
its address, which outlasts a failover or a restore, and what its server says (`Identifiable`), which outlasts a change of address.
It is *known* if any of them is recorded. All records are fences:

    LOG                     (a count of the eras, the era, a heartbeat)
    STATES_AT <states>      (the number of the tenant, 1, 0): the state store has had this name
    LOG_AT <log>            the same for the log
    BOTH_AT <states> <log>  the same for both at one time

A node that finds an era in which it has not run takes its place, with two exceptions:

1. The state store is known, but not with this log. So only the log was copied.
2. The heartbeat goes on. The copy's log records that, so that an outage of the original changes nothing.
"""

import asyncio
import re
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from quorate.consensus import Delete, NoQuorum, Put, Store
from quorate.consensus.capabilities import capabilities_of
from quorate.consensus.engines.sql.port import Identifiable
from quorate.core import Clock, sleep, timeout
from quorate.hashing import hash64
from quorate.registry.errors import StaleFence

from .checked import CheckedStore
from .port import Fence
from .records import IS_COPY

LOG = b"cluster-log"
STATES_AT, LOG_AT, BOTH_AT = b"cluster-states-at", b"cluster-log-at", b"cluster-both-at"
BEAT_S = 1.0  # between two looks of a node. It beats if no other node has
QUIET_S = 3.0
LOOK_S = 0.25
ASK_S = 10.0


class Records(NamedTuple):
    """The owners that record the present names of a node's databases."""

    both: list[bytes]
    log: list[bytes]
    states: list[bytes]


class Lineage:
    """For one node of the tenant. `where` is the address of `database`, or "". Methods raise what the stores raise."""

    def __init__(self, database: CheckedStore, where: str, store: Store, clock: Clock) -> None:
        self._database, self._store, self._clock = database, store, clock
        self._where = where
        self._able = capabilities_of(store)
        self._lock = asyncio.Lock()
        self._era = 0  # in which this node was last let in
        self._records: Records | None = None
        self._marked: tuple[Fence, Records] | None = None
        self._seen: Fence | None = None
        self._seen_at = 0.0  # when `_seen` was first read

    async def enter(self, tenant: Fence, *, by_force: bool = False) -> bool:
        """Record this node's era, unless its log is a copy. Returns whether it may use the state store."""
        mark = _mark_of(tenant)
        async with self._lock:
            era = self._present_era()
            while (last := await self._look()) is None or last.ownership != era:
                self.forget_names()
                if last is not None and last.ownership != self._era and not by_force:
                    if await self._is_copy(mark, era):
                        return False
                    if self._seen != last:
                        continue
                self._marked = None
                await self._follow(last, era)
            self._era = era
            if self._marked != (mark, records := await self._own_records()):
                # A known state store must never lack its log.
                await self._mark(records.both + records.log, mark)
                await self._mark(records.states, mark)
                self._marked = mark, records
        if self._store.peek(IS_COPY).value is not None:
            await self._store.txn([], [Delete(IS_COPY)])
        return True

    async def entered(self) -> int | None:
        """The number of the tenant for which `enter` would have nothing to do now, if there is one."""
        async with self._lock:
            era, last, marked = self._present_era(), await self._look(), self._marked
        if last is None or not last.ownership == era == self._era or self._store.peek(IS_COPY).value:
            return None
        return marked[0].era if marked is not None and marked[1] == self._records else None

    async def knows_log(self, tenant: Fence) -> bool:
        """Whether this log has used the state store, or its original."""
        async with self._lock:
            return await self._has_any((await self._own_records()).log, _mark_of(tenant))

    async def is_beside_log(self) -> bool:
        """Whether the state store is the very database of the log."""
        async with self._lock:
            records = await self._own_records()
        return any(LOG_AT + one.removeprefix(STATES_AT) in records.log for one in records.states)

    def forget_names(self) -> None:
        """The next call asks the servers again, which may have restarted."""
        self._records = None

    async def keep_beating(self) -> None:
        """It also looks while a new era waits, so that a start after a restart need not wait again."""
        while True:
            with suppress(Exception):  # probes and owners report a database that does not reply
                async with timeout(self._clock, ASK_S), self._lock:
                    await self._beat()
            await sleep(self._clock, BEAT_S)

    async def _beat(self) -> None:
        before, last = self._seen, await self._look()
        if not self._era or last is None or last.ownership not in (self._era, era := self._present_era()):
            return
        if last.ownership != era:
            await self._follow(last, era)
        elif last == before:
            beat = last._replace(write=last.write + 1)
            await self._database.save(LOG, b"", beat, {})
            self._seen, self._seen_at = beat, self._clock.monotonic()
        self._era = era

    async def _is_copy(self, mark: Fence, era: int) -> bool:
        known, address = self._store.peek(IS_COPY).value, _digest(self._where)
        if known is not None and known.value == address:
            return True
        records = await self._own_records()
        if await self._has_any(records.states, mark) and not await self._has_any(records.both, mark):
            return True
        if not await self._beats():
            return False
        self._present_era(era)
        await self._store.txn([], [Put(IS_COPY, address)])
        return True

    async def _own_records(self) -> Records:
        if self._records is None:
            states = await _names(self._database, self._where)
            log = await _names(self._able.database, getattr(self._able.database, "where", ""))
            both = [BOTH_AT + one + other for one in states for other in log]
            self._records = Records(both, [LOG_AT + one for one in log], [STATES_AT + one for one in states])
        return self._records

    async def _has_any(self, owners: Iterable[bytes], mark: Fence) -> bool:
        return mark in await asyncio.gather(*map(self._database.fence, owners))

    async def _mark(self, owners: Iterable[bytes], mark: Fence) -> None:
        async def save(owner: bytes) -> None:
            with suppress(StaleFence):
                if await self._database.fence(owner) != mark:
                    await self._database.save(owner, b"", mark, {})

        await asyncio.gather(*map(save, owners))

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
        if not self._store.session.valid() or expected not in (0, self._able.era()):
            raise NoQuorum("this node has no session")
        return self._able.era()


def _mark_of(tenant: Fence) -> Fence:
    return Fence(tenant.era, 1, 0)


async def _names(database: object, where: str) -> list[bytes]:
    identities = await database.identities() if isinstance(database, Identifiable) else ()
    return [_digest(name) for name in (where, *identities)]


def without_user(where: str) -> str:
    """Another user does not make another address."""
    return re.sub(r"//[^/]*@", "//", where)


def _digest(where: str) -> bytes:
    return b" %016x" % hash64(without_user(where).encode())
