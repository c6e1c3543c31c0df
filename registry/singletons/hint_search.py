"""Finds the partitions that have hints in a database, although the coordination store does not say so, and has them run.

That happens if the coordination store is new, was restored, or has lost its last records. Nothing tells all these cases from a
restart. So the oldest member that can run a class searches once in each of its sessions, and after a state store was accepted
or has lost writes. For a class that never had a hint, this is one read. For the voters, `quorate restore` has named the partitions.

For the same reasons, a released partition may have an earlier hint than its spec says.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence

from quorate.consensus import Event, Put, Watch, unchanged
from quorate.core import sleep, slices, timeout
from quorate.registry.placement.identities import identity_of
from quorate.registry.records.keys import (
    HAS_HINTS,
    PARTITIONS,
    WANTS,
    PartitionName,
    encode_name,
    partition_named,
)
from quorate.registry.shards.shard import Shard
from quorate.registry.shards.site import Site
from quorate.registry.states.hints import FRONT, RESTORED, Hint
from quorate.registry.states.homes import Home
from quorate.registry.states.records import LOSS, SETTING
from quorate.registry.states.tenancy import Tenancy

log = logging.getLogger("quorate.registry")

FOUND = b"found"  # in the record `HAS_HINTS`: the partition's owner may not know of them
AT_ONCE = 8  # partitions
STEP_S = 120.0  # a user's store needs a call for each partition to list them
RETRY_S = 5.0
AGAIN_S = 0.2


class HintSearch:
    def __init__(
        self, site: Site, shards: Mapping[bytes, Shard], add_partition: Callable[[bytes], Awaitable[bytes]]
    ) -> None:
        self._site = site
        self._shards = shards
        self._add_partition = add_partition
        self._watches: list[Watch] = []
        self._searched: dict[str, int] = {}  # classes, and in which session
        self._searches = False

    def open(self) -> None:
        store = self._site.store
        self._watches = [store.watch(HAS_HINTS, self._recorded)]
        self._watches += [store.watch(key, self._replaced) for key in (SETTING, LOSS)]

    def close(self) -> None:
        for watch in self._watches:
            watch.cancel()

    def look(self) -> None:
        """Call this periodically."""
        site, home = self._site, self._site.stores.homes.present()
        if self._searches or home.states is site.stores.reminders:
            return
        if home.tenancy is not None and (home.availability is None or home.availability.why_not()):
            return
        own = site.directory.members.get(site.node.name)
        if own is None or own.session != site.store.session.id:
            return
        left = [kind for kind in sorted(own.exports) if self._searched.get(kind) != own.session]
        if kinds := [kind for kind in left if self._searcher(kind) == own.session]:
            self._searches = True
            site.task(self._search_all(home, kinds, own.session))

    def _searcher(self, kind: str) -> int | None:
        members = self._site.directory.members.values()
        return min((one.session for one in members if one.has_states and one.suits(kind)), default=None)

    async def _search_all(self, home: Home, kinds: list[str], session: int) -> None:
        searched = self._searched  # an acceptance or a loss replaces it
        for kind in kinds:
            try:
                if identity_of(self._site.store, kind) == kind:
                    await self._search(home, kind)
                searched[kind] = session
            except Exception as error:  # noqa: BLE001 -- whatever the client of a database raises
                log.warning("cannot look for reminders and outboxes of %s, will retry: %r", kind, error)
                await sleep(self._site.clock, RETRY_S)
        self._searches = False

    async def _candidates(self, tenancy: Tenancy | None, kind: str) -> list[bytes]:
        site = self._site
        if tenancy is None:
            restored: list[bytes] = []
            async for some in slices(site.store.peek_range(HAS_HINTS).value, PARTITIONS):
                marked = (one.key.removeprefix(HAS_HINTS) for one in some if one.value == RESTORED)
                restored += [name for name in marked if partition_named(name).kind == kind]
            return restored
        if not await tenancy.hinted.has(kind):
            return []
        names = (encode_name(PartitionName(kind, number)) for number in range(PARTITIONS))
        return await tenancy.database.known(
            [one for one in names if not site.stores.has_hints(one) or site.directory.is_released(one)]
        )

    async def _search(self, home: Home, kind: str) -> None:
        site = self._site
        async with timeout(site.clock, STEP_S):
            known = await self._candidates(home.tenancy, kind)
        errors: list[BaseException] = []
        async for some in slices(known, AT_ONCE):
            async with timeout(site.clock, STEP_S):
                looks = (self._start_if_hinted(home, name) for name in some)
                errors += filter(None, await asyncio.gather(*looks, return_exceptions=True))
        if errors:
            raise errors[0]

    async def _start_if_hinted(self, home: Home, name: bytes) -> None:
        directory, store = self._site.directory, self._site.store
        hints, known = await home.states.load(name, FRONT), directory.released_hint(name)
        if not hints or (known and Hint.decode(known).at <= Hint.decode(min(hints.values())).at):
            return
        if home.tenancy is not None:
            await home.tenancy.require(name)
        # Its owner may release it before it has read the hints.
        while await self._add_partition(name) == name:
            want = await store.get(WANTS + name)
            if want is not None and not directory.is_released_in_store(name):
                guard = unchanged(want.key, want.mod_revision)
                if (await store.txn([guard], [Put(HAS_HINTS + name, FOUND)])).succeeded:
                    return
            await sleep(self._site.clock, AGAIN_S)

    def _recorded(self, events: Sequence[Event]) -> None:
        found = [one.key.removeprefix(HAS_HINTS) for one in events if one.now and one.now.value == FOUND]
        self._site.starts.add(self._tell_owner, found)

    def _replaced(self, _: Sequence[Event]) -> None:
        self._searched = {}
        if self._site.stores.tenancy is not None:
            self._site.starts.add(self._tell_owner, list(self._shards))

    def _tell_owner(self, name: bytes) -> None:
        if (shard := self._shards.get(name)) is not None:
            shard.read_hints()
