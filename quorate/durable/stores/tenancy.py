"""Which cluster may use a database. The database records its tenant, and every other cluster is refused.

The record is the fence of the owner `TENANT`, so every `StateStore` can keep it:

    era        counts the tenants
    ownership  the id of the cluster
    write      `LASTING`; or a heartbeat, which is odd while the tenant runs, and even once it has stopped

A *lasting* cluster keeps its store on disk, or in etcd. It is the tenant until another one calls `take`. A single node with its store
in memory is a new cluster at each start. So it is the tenant only while it runs, and the next such node follows it.

A database may have states, but no record. It goes to the lasting cluster whose own records name owners in it, even if a single
node has come first. A single node cannot prove that, so it reads without a trace, and writes only if nobody else does.

A copy of the tenant's log has its id too. `lineage.py` tells them apart. Tables beside the log are copied with it, and need none of that.

The record decides who may raise fences. The fences alone keep the states right, also if two clusters become tenants at one moment.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from heapq import nlargest
from itertools import count, islice
from typing import Any

from quorate.consensus import KeyValue, NoQuorum, Put, Store, absent
from quorate.consensus.capabilities import capabilities_of
from quorate.core import Clock, sleep, slices, timeout
from quorate.hashing import hash64
from quorate.registry.errors import StaleFence, StateUnavailable
from quorate.registry.records.keys import IN_USE, STORED

from .challenge import Challenge
from .checked import LOWEST, Adapted, CheckedStore
from .concurrency import both
from .hinted_classes import HintedClasses
from .lineage import Lineage
from .port import Fence
from .records import CLUSTER_ID, SETTING, Place, Stored, fence_in
from .setting import AT_ONCE, StatesSetting
from .tables import TABLES, names_tables

log = logging.getLogger("quorate.registry")

TENANT = b"cluster"  # no encoded name begins like it
LASTING = 0
ID_BYTES = 7  # a number in a fence has 63 bits
BEAT_S = 1.0
QUIET_S = 3.0  # without a heartbeat or a write, after which the last user of a database counts as gone
LOOK_S = 0.5  # between two looks for either
ASK_S = 10.0
RETRY_S = 5.0
SAMPLE = 20  # owners that are looked for in a database without a record


class Tenancy:
    """Guards one node's use of a database. `task` runs a coroutine until the node stops."""

    def __init__(
        self,
        database: CheckedStore,
        store: Store,
        clock: Clock,
        task: Callable[[Coroutine[Any, Any, None]], object],
        place: Place,
    ) -> None:
        self.setting = StatesSetting(store, place, self)
        able = capabilities_of(store)
        self.is_beside_log = place.where == TABLES  # so the two lose writes only together
        # Whether each loss ends all claims: see `losses.py`.
        self.has_eras: bool = self.is_beside_log and getattr(able.database, "detects_restores", True)
        apart = able.database is not None and not self.is_beside_log
        self._lineage = Lineage(database, place.where, store, clock) if apart else None
        self._challenge = Challenge(database, store, clock)
        self.database = database
        self.hinted = HintedClasses(database, store)
        self._store = store
        self._clock = clock
        self._task = task
        self._lasting = able.lasting
        self._lock = asyncio.Lock()
        self._begun = 0  # checks
        self._verdict = (0, "")  # the number of the last check that has ended, and its refusal
        self._unchecked: bytes | None = None  # the owner of a check that has not ended, or has raised
        self._refused: bytes | None = None  # the owner of the last check, if that was a refusal
        self._taken: Fence | None = None  # the record that this node has written
        self._admitted: tuple[int, ...] = ()  # the tenant, if the last check found it to be this cluster
        self._beats = count(1, 2)

    def open(self) -> None:
        """Record a lasting cluster now, so that the database is protected before its first use."""
        if self._lasting:
            self.database.serve(self._expects_states)
            if not self.is_beside_log:
                self._task(self._record())
            self._task(self._challenge.keep_responding(self.setting.agrees))
        if self._lineage is not None:
            self._task(self._lineage.keep_beating())

    async def require(self, owner: bytes) -> None:
        """Become the tenant if that is allowed, before a write for `owner`. Raises `StateUnavailable`, and what the stores raise."""
        begun = self._begun
        async with self._lock:
            if self._verdict[0] <= begun:  # otherwise a check that began after this call has ended
                self._begun += 1
                self._unchecked = owner
                refusal = await self._check(owner)
                self._unchecked, self._refused = None, owner if refusal else None
                if refusal and refusal != self._verdict[1]:
                    log.error("%s", refusal)
                self._verdict = (self._begun, refusal)
            if self._verdict[1]:
                raise StateUnavailable(self._verdict[1])

    async def fence_of(self, owner: bytes) -> Fence | None:
        """`require`, and read the owner's fence. While the tenant stays the same, the two share a round trip."""
        if before := self._admitted:
            _, last = await both(self.require(owner), self.database.fence(owner))
            if self._admitted == before:
                return last
        else:
            await self.require(owner)
        return await self.database.fence(owner)

    def standing_refusal(self) -> str:
        """Why the last check refused this node, unless its cluster has become the tenant since; or ""."""
        return "" if self._refused is None else self._verdict[1]

    async def is_visitor(self) -> bool:
        """Whether this is a single node, and the database may be that of a cluster which has written no record."""
        if self._lasting or self._taken is not None:
            return False
        async with self._lock:
            return await self.database.fence(TENANT) is None

    async def probe(self, *, write: bool) -> None:
        """Read the record. With `write`, also store it again if it is this cluster's, which changes nothing.

        Raises `StateUnavailable` if it is that of another lasting cluster or a refusal still holds, and what the stores raise.
        """
        async with self._lock:
            last = await self.database.fence(TENANT)
            if last is not None and last.ownership == await self._cluster_id():
                if self._lineage is not None:
                    self._lineage.forget_names()
                if refusal := await self._refusal_of_copy(last):
                    raise StateUnavailable(refusal)
                self._refused = None
                if write:
                    with suppress(StaleFence):
                        await self.database.save(TENANT, b"", last, {})
                return
        if last is not None and last.write == LASTING:
            raise StateUnavailable(self._refusal())
        if self._refused is not None:
            await self.require(self._refused)
        elif last is None and self._lasting and await self._expects_states():
            await self.require(TENANT)
        elif self._unchecked is not None:  # perhaps the record could not be written
            with suppress(StateUnavailable):
                await self.require(self._unchecked)

    async def take(self) -> None:
        """Become the tenant, whoever it is now. Raises what the stores raise."""
        async with self._lock:
            tenant = await self._follow(await self.database.fence(TENANT))
            if self._lineage is not None:
                await self._lineage.enter(tenant, by_force=True)

    async def is_foreign(self) -> bool:
        """Whether `take` would lock out another cluster, or another copy of this one. Raises what the stores raise."""
        if (last := await self.database.fence(TENANT)) is None:
            return False
        if last.ownership != await self._cluster_id():
            return True
        return self._lineage is not None and not await self._lineage.enter(last)

    async def knows_cluster(self, stored: bool) -> bool:
        """See `Evidence`."""
        if stored:
            return await self._has_own_states()
        last = await self.database.fence(TENANT)
        return last is not None and last.ownership == await self._cluster_id()

    async def is_current(self, held: bool) -> bool:
        """See `Evidence`."""
        if self._lineage is not None and names_tables(self._store.peek(SETTING).value):
            return await self._lineage.is_beside_log()  # and not beside the original of a copied log
        if held:
            return await self._challenge.is_met()
        if not await self._lacks_writes():
            return True
        # If the log is a copy too, the states may just have been copied first.
        tenant = await self.database.fence(TENANT)
        return self._lineage is not None and tenant is not None and not await self._lineage.knows_log(tenant)

    async def _lacks_writes(self) -> bool:
        latest = list[KeyValue]()
        async for some in self._stored_here():
            written = [item for item in some if item.value]
            latest = nlargest(SAMPLE, latest + written, key=lambda item: item.mod_revision)
        for item in latest:
            last = await self.database.fence(item.key.removeprefix(IN_USE))
            if (last or LOWEST) < (fence_in(item) or LOWEST):
                return True
        return False

    async def _expects_states(self) -> bool:
        return any([bool(some) async for some in self._stored_here()])

    async def _stored_here(self) -> AsyncIterator[list[KeyValue]]:
        """The records `IN_USE` of the owners that have used a database of this kind."""

        def is_here(item: KeyValue) -> bool:
            record = self._store.peek(STORED + item.key.removeprefix(IN_USE)).value
            return Stored.decode(record).store == self.database.name

        async for some in slices(await self._store.range(IN_USE), AT_ONCE):
            yield list(filter(is_here, some))

    async def _check(self, owner: bytes) -> str:
        """Returns why this cluster may not use the database, or ""."""
        own = await self._cluster_id()
        if self._lineage is None or not self._admitted:
            last, entered = await self.database.fence(TENANT), None
        else:
            last, entered = await both(self.database.fence(TENANT), self._lineage.entered())
        if last is not None and last.ownership == own:
            refusal = await (self.setting.refusal() if entered == last.era else self._refusal_of_copy(last))
            self._admitted = () if refusal else last[:2]
            return refusal
        self._admitted = ()
        if await self._may_follow(last, owner):
            if refusal := await self.setting.refusal() or await self._refusal_of_empty():
                return refusal
            with suppress(StaleFence):  # another cluster was faster
                return await self._refusal_of_copy(await self._follow(last))
        if (now := await self.database.fence(TENANT)) is not None and now.ownership == own:
            return await self._refusal_of_copy(now)  # another node of this cluster was faster
        return self._refusal()

    async def _refusal_of_empty(self) -> str:
        """A restore may be about to fill the database, and would fail on a record."""
        if not self._lasting or not await self._expects_states() or await self._has_own_states():
            return ""
        return (
            f"the cluster's state was kept in {self.database.name}, but this node's store does not have it. Correct `states`, "
            "or restore it. If it is lost, run `quorate accept-states`"
        )

    async def _refusal_of_copy(self, tenant: Fence) -> str:
        """Of the states, or of the log."""
        if refusal := await self.setting.refusal():
            return refusal
        if self._lineage is None or await self._lineage.enter(tenant):
            return ""
        return (
            f"the state store ({self.database.name}) belongs to another copy of this cluster's database. Give each copy its "
            "own `states`. If the other is gone, run `quorate accept-states`"
        )

    def _refusal(self) -> str:
        # Callers get only the first 180 characters of the reason for a failed start.
        return (
            f"the state store ({self.database.name}) belongs to another cluster; nothing was changed. Join that with `cluster` "
            "(--cluster). If it is gone, run `quorate accept-states`"
        )

    async def _may_follow(self, last: Fence | None, owner: bytes) -> bool:
        if last is not None and last.write == LASTING:
            return False
        if self._lasting:
            return await self._has_own_states() or (last is None and not await self._in_use(owner))
        if last is not None:
            return last.write % 2 == 0 or await self._is_quiet(partial(self.database.fence, TENANT))
        if self._taken is not None or not await self._in_use(owner):
            return True
        return await self._is_quiet(partial(self._in_use, owner))

    async def _follow(self, last: Fence | None) -> Fence:
        write = LASTING if self._lasting else next(self._beats)
        record = Fence(0 if last is None else last.era + 1, await self._cluster_id(), write)
        await self.database.save(TENANT, b"", record, {})
        if not self._lasting and self._taken is None:
            self._task(self._keep_beating())
        self._taken, self._refused = record, None
        return record

    async def _has_own_states(self) -> bool:
        """Whether the database knows owners that this cluster has stored there, and no other database was accepted since."""
        items = await self._store.range(STORED)
        used = (item for item in items if Stored.decode(item).store == self.database.name)
        for item in islice(used, SAMPLE):
            last, stored = await self.database.fence(item.key.removeprefix(STORED)), Stored.decode(item)
            if last is not None and (last.era >= stored.era or stored.only_read):
                return True
        return False

    async def _in_use(self, owner: bytes) -> dict[bytes, Fence]:
        """The fences of the owners that were not deleted. Only that of `owner`, if the database cannot list them."""
        found = await self.database.fences()
        if found is None:
            found = {} if (fence := await self.database.fence(owner)) is None else {owner: fence}
        return {
            name: fence
            for name, fence in found.items()
            if not name.startswith(TENANT) and (fence.write or not fence.ownership)
        }

    async def _is_quiet(self, look: Callable[[], Awaitable[object]]) -> bool:
        before, until = await look(), self._clock.monotonic() + QUIET_S
        while self._clock.monotonic() < until:
            await sleep(self._clock, LOOK_S)
            if await look() != before:
                return False
        return True

    async def _cluster_id(self) -> int:
        """A cluster with a log has an id, and gets a new one when it is restored. Others keep one in their store."""
        store = self._store
        if (cluster_id := capabilities_of(store).cluster_id) is not None:
            found = cluster_id()
            if not found:
                raise NoQuorum("this node has not joined its cluster yet")
        else:
            while (item := await store.get(CLUSTER_ID)) is None:
                unique = hash64(
                    repr((self._clock.wall(), self._clock.monotonic(), store.session.id)).encode()
                )
                await store.txn([absent(CLUSTER_ID)], [Put(CLUSTER_ID, unique.to_bytes(8, "big"))])
            found = item.value
        return int.from_bytes(found[:ID_BYTES], "big")

    async def _record(self) -> None:
        while True:
            # Owners report a database that does not reply, and `require` logs a refusal.
            with suppress(Exception):
                async with timeout(self._clock, ASK_S):
                    await self._cluster_id()
                    # A user's store cannot show that it is empty.
                    if not isinstance(self.database, Adapted) or await self._has_own_states():
                        with suppress(StateUnavailable):
                            await self.require(TENANT)
                    return
            await sleep(self._clock, RETRY_S if self._store.session.id else LOOK_S)

    async def _keep_beating(self) -> None:
        try:
            while True:
                await sleep(self._clock, BEAT_S)
                await self._beat(next(self._beats), ASK_S)
        except asyncio.CancelledError:
            await self._beat(next(self._beats) + 1, BEAT_S)  # the next start then need not wait
            raise

    async def _beat(self, write: int, limit_s: float) -> None:
        with suppress(Exception):  # as in `_record`
            async with timeout(self._clock, limit_s), self._lock:
                assert self._taken is not None
                await self.database.save(TENANT, b"", self._taken._replace(write=write), {})
