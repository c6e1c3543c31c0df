"""Finds the partitions that have hints in a database, although the coordination store does not say so.

That happens if the coordination store is new, was restored, or has lost its last records. Nothing tells all these cases from a
restart. So the oldest member that can run a class searches once in each of its sessions, and after a state store was accepted
or has lost writes. For a class that never had a hint, this is one read. For the voters, `quorate restore` has named the partitions.

For the same reasons, a released partition may have an earlier hint than its spec says.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence

from quorate.consensus import Event, Watch
from quorate.core import Backlog, sleep, slices, timeout
from quorate.durable.stores.hints import FRONT, RESTORED
from quorate.durable.stores.homes import Home
from quorate.durable.stores.owned import Stores
from quorate.durable.stores.records import LOSS, SETTING
from quorate.durable.stores.tenancy import Tenancy
from quorate.registry.placement.identities import identity_of
from quorate.registry.records.keys import (
    HAS_HINTS,
    PARTITIONS,
    WANTS,
    PartitionName,
    encode_name,
    partition_named,
)
from quorate.registry.singletons.partitions.partition_machine import FOUND, PartitionMachine
from quorate.registry.singletons.shards.shard import Shard

from .shard_storage import stored_by

log = logging.getLogger("quorate.registry")

AT_ONCE = 8  # partitions of a search
STEP_S = 120.0  # a user's store needs a call for each partition to list them
RETRY_S = 5.0
AGAIN_S = 0.2


class HintSearch:
    def __init__(
        self,
        machine: PartitionMachine,
        stores: Stores,
        starts: Backlog,
        shards: Mapping[bytes, Shard],
        add_partition: Callable[[bytes], Awaitable[bytes]],
    ) -> None:
        self._machine, self._directory, self._starts = machine, machine.directory, starts
        self._stores, self._store, self._clock = stores, stores.store, stores.clock
        self._shards = shards
        self._add_partition = add_partition
        self._watches: list[Watch] = []
        self._searched: dict[str, int] = {}  # classes, and in which session
        self._searches = False

    def open(self) -> None:
        store = self._store
        self._watches = [store.watch(HAS_HINTS, self._recorded)]
        self._watches += [store.watch(key, self._replaced) for key in (SETTING, LOSS)]

    def close(self) -> None:
        for watch in self._watches:
            watch.cancel()

    def look(self) -> None:
        """Call this periodically."""
        home = self._stores.homes.present()
        if self._searches or home.states is self._stores.reminders:
            return
        if home.tenancy is not None and (home.availability is None or home.availability.why_not()):
            return
        own = self._directory.members.get(self._machine.me)
        if own is None or own.session != self._store.session.id:
            return
        left = [kind for kind in sorted(own.exports) if self._searched.get(kind) != own.session]
        if kinds := [kind for kind in left if self._machine.searcher(kind) == own.session]:
            self._searches = True
            self._stores.task(self._search_all(home, kinds, own.session))

    async def _search_all(self, home: Home, kinds: list[str], session: int) -> None:
        searched = self._searched  # an acceptance or a loss replaces it
        for kind in kinds:
            try:
                if identity_of(self._store, kind) == kind:
                    await self._search(home, kind)
                searched[kind] = session
            except Exception as error:  # noqa: BLE001 -- whatever the client of a database raises
                log.warning("cannot look for reminders and outboxes of %s, will retry: %r", kind, error)
                await sleep(self._clock, RETRY_S)
        self._searches = False

    async def _candidates(self, tenancy: Tenancy | None, kind: str) -> list[bytes]:
        if tenancy is None:
            restored: list[bytes] = []
            async for some in slices(self._store.peek_range(HAS_HINTS).value, PARTITIONS):
                marked = (one.key.removeprefix(HAS_HINTS) for one in some if one.value == RESTORED)
                restored += [name for name in marked if partition_named(name).kind == kind]
            return restored
        if not await tenancy.hinted.has(kind):
            return []
        names = (encode_name(PartitionName(kind, number)) for number in range(PARTITIONS))
        return await tenancy.database.known(list(filter(self._machine.may_miss_hints, names)))

    async def _search(self, home: Home, kind: str) -> None:
        async with timeout(self._clock, STEP_S):
            known = await self._candidates(home.tenancy, kind)
        errors: list[BaseException] = []
        async for some in slices(known, AT_ONCE):
            async with timeout(self._clock, STEP_S):
                looks = (self._start_if_hinted(home, name) for name in some)
                errors += filter(None, await asyncio.gather(*looks, return_exceptions=True))
        if errors:
            raise errors[0]

    async def _start_if_hinted(self, home: Home, name: bytes) -> None:
        if not self._machine.misses(name, (await home.states.load(name, FRONT)).values()):
            return
        if home.tenancy is not None:
            await home.tenancy.require(name)
        # Its owner may release it before it has read the hints.
        while await self._add_partition(name) == name:
            txn = self._machine.finding(name, await self._store.get(WANTS + name))
            if txn and (await self._store.txn(*txn)).succeeded:
                return
            await sleep(self._clock, AGAIN_S)

    def _recorded(self, events: Sequence[Event]) -> None:
        found = [one.key.removeprefix(HAS_HINTS) for one in events if one.now and one.now.value == FOUND]
        self._starts.add(self._tell_owner, found)

    def _replaced(self, _: Sequence[Event]) -> None:
        self._searched = {}
        if self._stores.tenancy is not None:
            self._starts.add(self._tell_owner, list(self._shards))

    def _tell_owner(self, name: bytes) -> None:
        if (shard := self._shards.get(name)) is not None and (storage := stored_by(shard)) is not None:
            storage.read_hints()
