"""A member's share of a move of states. The layout says what is to be done, so the work goes on whichever nodes run.

Each member transfers what it owns, and a share of what nobody owns. The oldest member also does the work of the other phases, and
ends each phase. Any of that may be done twice.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from functools import partial

from quorate.consensus import Delete, KeyValue, Op, Put, StoreError, unchanged
from quorate.core import Backoff, pack, sleep, slices, timeout
from quorate.hashing import hash64
from quorate.registry.errors import ClaimLost, StateUnavailable
from quorate.registry.records.keys import IN_USE, OWNERS, STORED, decode_name
from quorate.registry.records.members import Member

from . import reminder_place
from .homes import Home
from .layout import COORDINATION, STEP_S, Layout, Phase
from .move_request import MoveRequests, cause_of, owners_in
from .owned import Owned, Stores
from .port import Fence
from .records import LAYOUT, MOVED_OUT, PROGRESS, Stored
from .setting import AT_ONCE

log = logging.getLogger("quorate.registry")

OWNERS_AT_ONCE = 4  # on one node. The calls to a partition wait while it is copied
ROUND_S, MAX_ROUND_S = 0.25, 30.0  # between two rounds; after rounds with a problem, it grows
LISTED_PER_S = 10_000  # records, by a member that waits for the others
DELETIONS_AT_ONCE = 100  # owners between two reports


class Mover:
    """`members()` are all members, and `owned(name)` is the way to the states of a shard, if that runs here."""

    def __init__(
        self,
        node: str,
        stores: Stores,
        members: Callable[[], Collection[Member]],
        owned: Callable[[bytes], Owned | None],
    ) -> None:
        self.requests = MoveRequests(node, stores, members)
        self._key = PROGRESS + node.encode()
        self._stores, self._store, self._homes, self._clock = stores, stores.store, stores.homes, stores.clock
        self._members, self._owned = members, owned
        self._runs = False
        self._problem = ""  # the first of this round
        self._logged = ""
        self._deleted = 0  # owners, in this round
        self._listed = 0  # records, in the last round

    def look(self) -> None:
        """Call this periodically."""
        self._homes.look()
        self.requests.look()
        if self._homes.layout().moves and not self._runs:
            self._runs = True
            self._stores.task(self._run())

    async def _run(self) -> None:
        backoff = Backoff(ROUND_S, MAX_ROUND_S)
        while (layout := self._homes.layout()).moves:
            self._problem, self._deleted = "", 0
            sessions = sorted(one.session for one in self._members())
            if self._store.session.id in sessions:
                await self._attempt(partial(self._round, layout, sessions))
                await self._report(layout)
            if not self._problem:
                backoff = Backoff(ROUND_S, MAX_ROUND_S)
            until = self._clock.monotonic() + backoff.next_s() + self._listed / LISTED_PER_S
            while self._clock.monotonic() < until and self._homes.layout() == layout:
                await sleep(self._clock, ROUND_S)
        with suppress(StoreError):  # it also ends with the session
            await self._store.txn([], [Delete(self._key)])
        self._runs = False

    async def _round(self, layout: Layout, sessions: Sequence[int]) -> None:
        if layout.is_split and (left := await self._left(layout)):
            own = [
                name async for some in slices(left, AT_ONCE) for name in some if self._is_own(name, sessions)
            ]
            await self._for_each(layout, own, self._transfer)
        elif sessions[0] == self._store.session.id:
            if layout.phase is Phase.LISTING:
                await self._list(layout)
            elif layout.phase is Phase.DELETING:
                await self._delete_all(layout)
            await self._end_phase(layout)

    async def _end_phase(self, layout: Layout) -> None:
        following = layout.following()
        then: list[Op] = [following.put()]
        if layout.is_split:
            target = await self._usable(self._homes.at(following.present))
            then += [target.setting.record(), reminder_place.record(in_states=target.address != COORDINATION)]
        result = await self._store.txn([unchanged(LAYOUT, layout.revision)], then)
        if result.succeeded and not following.moves:
            log.info("the states have moved from %s to %s", *layout.ends())

    # LISTING

    async def _list(self, layout: Layout) -> None:
        """A cluster that has taken a database over has no records of the owners that it has not used yet."""
        source = await self._usable(self._homes.at(layout.present))
        async for some in slices((await owners_in(source, self._clock)).items(), DELETIONS_AT_ONCE):
            await asyncio.gather(
                *(self._adopt(layout, name, Stored(last.era, source.states.name)) for name, last in some)
            )

    async def _adopt(self, layout: Layout, name: bytes, stored: Stored) -> None:
        item = self._store.peek(STORED + name).value
        if item is not None and (Stored.decode(item).store or self._store.peek(IN_USE + name).value is None):
            return
        guards = [
            unchanged(STORED + name, item.mod_revision if item else 0),
            unchanged(LAYOUT, layout.revision),
        ]
        then = [Put(STORED + name, stored.encode()), Put(IN_USE + name, b"")]
        if not (await self._store.txn(guards, then)).succeeded:
            from .transfer import Overtaken

            raise Overtaken

    # COPYING and RETURNING

    async def _left(self, layout: Layout) -> list[bytes]:
        self._listed = len(records := await self._store.range(STORED))
        return [
            item.key.removeprefix(STORED)
            async for some in slices(records, AT_ONCE)
            for item in some
            if layout.has_to_move(Stored.decode(item))
        ]

    def _is_own(self, name: bytes, sessions: Sequence[int]) -> bool:
        if self._store.peek(IN_USE + name).value is None:
            return False  # it was removed, and the sweeper deletes its states
        from .transfer import shard_of

        owner = self._store.peek(OWNERS + shard_of(name)).value
        session = sessions[hash64(name) % len(sessions)] if owner is None else owner.session
        return session == self._store.session.id

    async def _transfer(self, layout: Layout, name: bytes) -> None:
        from .transfer import Transfer, shard_of

        for location in layout.ends():  # no calls should wait for a store that is away
            await self._usable(self._homes.at(location))
        if (owned := self._owned(shard := shard_of(name))) is not None:
            await (owned if shard == name else owned.annex()).transfer().result()
        elif (record := self._store.peek(STORED + name).value) is not None:
            await Transfer(self._store, self._homes, self._clock, record).run()

    # DELETING

    async def _delete_all(self, layout: Layout) -> None:
        async for some in slices(await self._store.range(STORED), DELETIONS_AT_ONCE):
            await self._for_each(layout, [item.key.removeprefix(STORED) for item in some], self._delete)
            self._deleted += len(some)
            await self._report(layout)

    async def _delete(self, layout: Layout, name: bytes) -> None:
        """The fence stays in its era. So it is too old for this cluster's owners, and too low to hit a later move to this store."""
        source, target = map(self._homes.at, layout.ends())
        async with timeout(self._clock, STEP_S):
            last = await source.states.fence(name)
            if last is None or last.ownership == MOVED_OUT:
                return
            await self._usable(source)
            await self._require_copy(target, name, await self._store.get(STORED + name))
            if self._homes.layout() != layout:
                from .transfer import Overtaken

                raise Overtaken
            await source.states.delete(name, Fence(last.era, MOVED_OUT, 0))

    async def _require_copy(self, target: Home, name: bytes, record: KeyValue | None) -> None:
        stored, last = Stored.decode(record), await target.states.fence(name)
        if (
            stored.store
            and not stored.is_in(target.states.name, last)
            and await self._store.get(IN_USE + name)
        ):
            raise StateUnavailable(f"{target.place} has lost its states, so the old ones are not deleted")

    # All phases

    async def _usable(self, home: Home) -> Home:
        if home.tenancy is not None:
            async with timeout(self._clock, STEP_S):
                await home.tenancy.require(b"")
        return home

    async def _for_each(
        self, layout: Layout, names: Iterable[bytes], work: Callable[[Layout, bytes], Awaitable[None]]
    ) -> None:
        """The failure of one owner does not hold up the others. Raises `Overtaken` unless all the work is done."""
        waiting = iter(names)

        async def worker() -> bool:
            done = True
            for name in waiting:
                if self._homes.layout() != layout:
                    return False
                done &= await self._attempt(partial(work, layout, name), name)
                await asyncio.sleep(0)
            return done

        if not all(await asyncio.gather(*(worker() for _ in range(OWNERS_AT_ONCE)))):
            from .transfer import Overtaken

            raise Overtaken

    async def _attempt(self, work: Callable[[], Awaitable[None]], name: bytes = b"") -> bool:
        from .transfer import Overtaken, shard_of

        layout = self._homes.layout()
        try:
            await work()
        except Overtaken, ClaimLost:
            return False
        except Exception as error:  # noqa: BLE001 -- whatever the client of a database raises
            if not self._problem and layout == self._homes.layout():
                subject = f"{decode_name(shard_of(name))!r:.100}: " if name else ""
                self._problem = subject + cause_of(error)
                if self._logged != self._problem:
                    self._logged = self._problem
                    log.warning("the move of the states is held up, and will be retried: %s", self._problem)
                await self._report(layout)
            return False
        return True

    async def _report(self, layout: Layout) -> None:
        item, data = self._store.peek(self._key).value, pack([layout.revision, self._deleted, self._problem])
        session = self._store.session.id
        if session and (item is None or item.value != data):
            with suppress(StoreError):
                await self._store.txn([], [Put(self._key, data, session)])
