"""Deletes the stored states and the reminders of singletons that were removed.

A singleton that has stored something has two records: `STORED` and `IN_USE`. Its removal deletes only the second. Any node with
the right state store then deletes the data, and at last the first record. If a new singleton of that name starts earlier, it does
that itself (`owned.py`). During a move the first record stays, so that the move deletes the old copy too.
"""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import islice

from quorate.consensus import Delete, Event, Get, KeyValue, Op, Put, Watch, absent, unchanged
from quorate.core import Backlog, Subject, sleep, slices, timeout
from quorate.registry.errors import StaleFence
from quorate.registry.records.keys import IN_USE, OWNERS, STORED, WANTS, decode_name, is_partition
from quorate.registry.records.statuses import Hidden

from .checked import FENCES_AT_ONCE
from .homes import Home, States
from .layout import TABLES, Layout, Location, Phase
from .owned import ATTEMPT_S, Stores
from .port import Fence
from .records import LAYOUT, MOVED_OUT, SETTING, Stored
from .tables import names_tables

log = logging.getLogger("quorate.registry")

RETRY_S = 5.0
AT_ONCE = 100  # names in one round


class Sweeper:
    """Watches for removed singletons, and deletes their data. Each node has one."""

    def __init__(self, stores: Stores) -> None:
        self._stores = stores
        self._store = stores.store
        self._names: dict[bytes, None] = {}  # to look at
        self._running = False
        self._watch: Watch | None = None
        self._layout: Watch | None = None

    def open(self) -> None:
        self._stores.homes.look()
        self._layout = self._store.watch(LAYOUT, self._layout_changed)
        self._watch = self._store.watch(IN_USE, self._changed)
        self._layout_changed(())

    def _layout_changed(self, _: Sequence[Event]) -> None:
        self._stores.homes.leave_outdated()
        found = self._store.peek_range(STORED).value
        Backlog(self._stores.clock).add(lambda item: self._consider(item.key.removeprefix(STORED)), found)

    def close(self) -> None:
        for watch in (self._watch, self._layout):
            if watch is not None:
                watch.cancel()
        self._watch = self._layout = None

    async def store_to_accept(self) -> str:
        """What `accept_state_store` would take over, without a password."""
        from .acceptance import home_to_accept

        return str((await home_to_accept(self._stores.homes, self._stores.clock)).place)

    async def hidden_states(self) -> Hidden:
        """See `Singletons.hidden_states`."""
        from .acceptance import home_to_accept

        stores, kept_in = self._stores, dict[bytes, Stored]()
        layout, accepted = stores.homes.layout(), await home_to_accept(stores.homes, stores.clock)
        async for items in slices(await self._store.range(STORED), AT_ONCE):
            for item in items:
                name, stored = item.key.removeprefix(STORED), Stored.decode(item)
                if stored.store and self._store.peek(IN_USE + name).value is not None:
                    kept_in[name] = stored

        inside: States = stores.reminders
        if names_tables(self._store.peek(SETTING).value):
            inside = stores.homes.at(Location(TABLES)).states

        async def count(name: bytes) -> Hidden:
            states = self._states_of(kept_in[name], accepted, layout)
            known = (last := await states.fence(name)) is not None and last.ownership != MOVED_OUT
            if kept_in[name].store != inside.name or states is inside:
                return Hidden(0, not known)
            keys = {key async for page in inside.key_pages(name) for key in page}
            if is_partition(name):
                keys = {key for key in keys if key and key[0]}  # the others have hints
            elif await inside.load(name, b""):  # not every store lists that key
                keys = {b""}
            return Hidden(sum([not (known and await states.load(name, key)) for key in sorted(keys)]), 0)

        found: list[Hidden] = []
        async for names in slices(list(kept_in), FENCES_AT_ONCE):
            found += await asyncio.gather(*map(count, names))
        return Hidden(sum(one.states for one in found), sum(one.owners for one in found))

    async def accept_state_store(self) -> None:
        """See `Singletons.accept_state_store`."""
        from .acceptance import home_to_accept

        homes = self._stores.homes
        layout, guard = homes.layout(), homes.guard()
        present = await home_to_accept(homes, self._stores.clock)
        taken = homes.in_use() if layout.moves else [present]
        tenancies = [home.tenancy for home in taken if home.tenancy is not None]
        for tenancy in tenancies:
            await tenancy.take()
        for item in await self._store.range(STORED):
            await self._accept(item, present, layout)
        then: list[Op] = [present.setting.record()]
        if layout.phase is Phase.DELETING:  # the source may be gone for good
            then.append(layout.following().put())
        elif not layout.moves and present.place not in layout.present.places:
            then.append(Delete(LAYOUT))
        await self._store.txn([guard], then)
        for tenancy in tenancies:  # only now, because no running owner can add to a lost state any more
            await tenancy.database.accept_losses()

    def _states_of(self, stored: Stored, accepted: Home, layout: Layout) -> States:
        """`accepted` was chosen under `layout`. A move overrides it."""
        homes = self._stores.homes
        return (homes.of(stored) if layout.moves or layout != homes.layout() else accepted).states

    async def _accept(self, item: KeyValue | None, accepted: Home, layout: Layout) -> None:
        while item is not None and (stored := Stored.decode(item)).store:
            name, states = item.key.removeprefix(STORED), self._states_of(stored, accepted, layout)
            last = await states.fence(name)
            # In a new era, the store refuses what running owners would add to states that it does not have.
            era = 1 + max(stored.era, last.era if last is not None else 0)
            put = Put(item.key, replace(stored, era=era, store=states.name, only_read=False).encode())
            result = await self._store.txn([unchanged(item.key, item.mod_revision)], [put], [Get(item.key)])
            if result.succeeded:
                with suppress(StaleFence):  # an owner has begun the era by now
                    await states.save(name, b"", Fence(era, 0, 0), {})
                return
            [item] = result.results

    def _changed(self, events: Sequence[Event]) -> None:
        for event in events:
            if event.now is None:
                self._consider(event.key.removeprefix(IN_USE))

    def _consider(self, name: bytes) -> None:
        if self._watch is not None and self._left(name) is not None:
            self._names[name] = None
            if not self._running:
                self._running = True
                self._stores.task(self._sweep())

    def _left(self, name: bytes) -> KeyValue | None:
        """The record of a removed singleton, if this node can delete its data."""
        record = self._store.peek(STORED + name).value
        if record is None or self._store.peek(IN_USE + name).value is not None:
            return None
        stored, homes = Stored.decode(record), self._stores.homes
        if not stored.store:
            return None if homes.layout().moves else record
        return record if stored.store == homes.of(stored).states.name else None

    async def _sweep(self) -> None:
        while self._names:
            if not self._store.leads():  # the leader has probably done it by then
                await sleep(self._stores.clock, RETRY_S)
            failed = False
            for name in list(islice(self._names, AT_ONCE)):
                del self._names[name]
                try:
                    async with timeout(self._stores.clock, ATTEMPT_S):
                        await self._delete(name)
                except Exception as error:  # noqa: BLE001 -- whatever the client of a database raises
                    log.info(
                        "cannot delete the state of %r yet, will retry: %r",
                        decode_name(name),
                        error,
                        extra=Subject(None, decode_name(name)).fields(),
                    )
                    self._names[name], failed = None, True
            if failed:
                await sleep(self._stores.clock, RETRY_S)
        self._running = False

    async def _delete(self, name: bytes) -> None:
        record = self._left(name)
        if record is None:
            return
        removed = [unchanged(record.key, record.mod_revision), absent(WANTS + name), absent(OWNERS + name)]
        result = await self._store.txn(removed, [])
        if result.succeeded:  # so later owners have higher fences than this revision
            await self._stores.delete(name, stored := Stored.decode(record), result.revision)
            stays = self._stores.homes.layout().moves
            last = Put(record.key, stored.emptied().encode()) if stays else Delete(record.key)
            await self._store.txn(removed, [last])
            self._consider(name)
