"""Why a restore or a lossy failover takes all states back to one moment, and how an idle cluster notices it.

A *loss* takes a database back to an earlier moment, at any time, and tells nobody. Nodes still know the lost writes, so the rule is:
**no write is stored if a write that it depends on is lost.** Within one claim, each write requires the one before it (`owned.py`).
Claims depend on each other through plain calls, the outbox, and the pages of hints. A look before the write would not be enough for
those, because the loss may come between the two.

PostgreSQL has a *history*: an identity that changes when a dump is restored, or a standby is promoted. Each write requires the history
in which its claim began. So such a loss ends all earlier claims in the database itself. A restart keeps the history, and so does a
start on older files, which is a loss.

So with any database, before claim B acts on the write `w` of claim A, it is *anchored* to that, by two *touches*: writes that change nothing.

1. After `w` is confirmed, B touches.
2. After that is confirmed, A touches. This requires `w`, so the database had `w` when it stored the touch of B.

A loss of `w` now takes the touch of B along, and all later writes of B are refused. That needs neither a clock nor the server's identity.
It needs a store that checks `since` atomically with the write, and an old server that stops replying before the new one begins.

Plain calls are not anchored. So a loss that is *known* ends all earlier claims (`Losses`). Until a node knows of it, its objects answer
from memory. Unless the history has changed, a claim that has lost nothing can also store what it has learned from a lost write.

Tables beside a PostgreSQL log need no touches. A loss begins an era of the log (`eras.py`), and each write requires that its
ownership is of the present era. So no earlier claim writes again, and a later one begins only when all earlier leases have ended.
Only the user's promise that nothing is lost lets a session resume in a new era, and its claims with it.
Tables beside an SQLite log get no touches either. They have no failover, and a restore that replaces the file stops all nodes.

The voters and the coordination store lose nothing under running nodes. A restore of those founds a new cluster.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any

from quorate.consensus import Event, Put, Store, StoreError, unchanged
from quorate.core import Clock, slices, timeout
from quorate.registry.records.keys import IN_USE, STORED

from .checked import FENCES_AT_ONCE, LOWEST, CheckedStore
from .port import Fence
from .records import ENDED, LOSS, Stored, fence_in
from .tenancy import ASK_S, TENANT, Tenancy

NO_PART = b"\0"  # no state has it, so its deletion is a touch
AUDITED = b"cluster-audited"  # (0, 0, a count)
UNANNOUNCED = -1


def history_of(database: object) -> bytes:
    return database.history if isinstance(database, CheckedStore) else b""


class Losses:
    """What one node knows of losses. A claim may write only in the `epoch` in which it began.

    The epoch is the revision of the record `ENDED`, or `UNANNOUNCED` while this node has yet to put that.
    One loss is found many times, so a lost write of an earlier epoch begins no new one. If that is a second loss after all, it has
    taken the first write of each later claim along.
    """

    def __init__(self, store: Store, task: Callable[[Coroutine[Any, Any, None]], object]) -> None:
        self.epoch = self.revision = 0
        self.count = 0  # of this node's findings
        self._store, self._task = store, task
        self._lock = asyncio.Lock()
        self._histories: dict[object, tuple[bytes, int]] = {}  # each with the first epoch in it

    def follow(self) -> None:
        """The record may have changed."""
        record = self._store.peek(ENDED).value
        if (revision := 0 if record is None else record.mod_revision) != self.revision:
            self.epoch = self.revision = revision

    def found(self, revision: int) -> None:
        """A write is lost. `revision` is one of its epoch."""
        self.count += 1
        self.follow()
        if revision >= self.revision and self.epoch != UNANNOUNCED:
            self.epoch = UNANNOUNCED
            self._task(self._try_announcing())

    async def announced(self, database: object) -> int:
        """Returns the epoch, once the other nodes can know it. A new history counts as a loss. Raises `StoreError`."""
        history = history_of(database)
        known, epoch = self._histories.get(database, (b"", 0))
        if known and history != known:
            self.found(epoch)
        await self._announce()
        if history != known:
            self._histories[database] = history, self.epoch
        return self.epoch

    async def _announce(self) -> None:
        self.follow()
        while self.epoch == UNANNOUNCED:
            async with self._lock:
                if self.epoch == UNANNOUNCED:
                    puts = [Put(ENDED, b""), Put(LOSS, b"")]
                    await self._store.txn([unchanged(ENDED, self.revision)], puts)
                    self.follow()

    async def _try_announcing(self) -> None:
        with suppress(StoreError):  # the next claim or round tries again
            await self._announce()


class Audit:
    """Compares a database with the last writes that owners have recorded in the coordination store. One node does that at a time.

    It anchors its own record `AUDITED` to the writes that it has found. So while nothing is written, a round is one read.
    """

    def __init__(
        self,
        tenancy: Tenancy,
        store: Store,
        clock: Clock,
        losses: Losses,
        fence_of: Callable[[bytes], Awaitable[Fence | None]],
    ) -> None:
        self.tenancy = tenancy
        self._store, self._clock, self._fence_of = store, clock, fence_of
        self._losses = losses
        self._anchor = LOWEST
        self._epoch = 0  # in which the anchor was written
        self._unseen: dict[bytes, None] | None = None  # keys of records; None is all
        self._watch = store.watch(IN_USE, self._recorded)

    def close(self) -> None:
        self._watch.cancel()

    async def look(self) -> None:
        """Report the writes that the database has lost since the last round. Raises what the stores raise."""
        unseen, self._unseen = self._unseen, {}
        if unseen is None:
            unseen = {}
            async for items in slices(self._store.peek_range(IN_USE).value, FENCES_AT_ONCE):
                unseen.update((item.key, None) for item in items if item.value)
        try:
            async with timeout(self._clock, ASK_S):
                await self._check_anchor(renew=bool(unseen))
            async for keys in slices(list(unseen), FENCES_AT_ONCE):
                async with timeout(self._clock, ASK_S):
                    await asyncio.gather(*map(self._check_owner, keys))
        except Exception:
            self._unseen |= unseen
            raise

    async def _check_anchor(self, *, renew: bool) -> None:
        if self._anchor == LOWEST and not renew:
            return
        database = self.tenancy.database
        last = await database.fence(AUDITED) or LOWEST
        if (lost := last < self._anchor) or renew:
            await self.tenancy.require(TENANT)
            if lost:
                self._losses.found(self._epoch)
            epoch = await self._losses.announced(database)
            anchor = Fence(0, 0, max(last, self._anchor).write + 1)
            await database.write(AUDITED, b"", anchor, {}, last)
            self._anchor, self._epoch = anchor, epoch

    async def _check_owner(self, key: bytes) -> None:
        name, recorded = key.removeprefix(IN_USE), fence_in(item := self._store.peek(key).value)
        is_here = Stored.decode(self._store.peek(STORED + name).value).store == self.tenancy.database.name
        if is_here and item and recorded and (await self._fence_of(name) or LOWEST) < recorded:
            self._losses.found(item.mod_revision)

    def _recorded(self, events: Sequence[Event]) -> None:
        if self._unseen is not None:
            self._unseen.update((one.key, None) for one in events if one.now and one.now.value)
