"""Why a restore or a lossy failover takes all states back to one moment, and how an idle cluster notices it.

A *loss* takes a database back to an earlier moment, at any time, and tells nobody. Nodes still know the lost writes, so the rule is:
**no write is stored if a write that it depends on is lost.** Within one claim, each write requires the one before it (`owned.py`).
Claims depend on each other through the outbox, and through the pages of hints. A look before the write would not be enough for those,
because the loss may come between the two.

So before claim B acts on the write `w` of claim A, it is *anchored* to that, by two *touches*: writes that change nothing.

1. After `w` is confirmed, B touches.
2. After that is confirmed, A touches. This requires `w`, so the database had `w` when it stored the touch of B.

A loss of `w` now takes the touch of B along, and all later writes of B are refused. That needs neither a clock nor the server's identity.
It needs a store that checks `since` atomically with the write, and an old server that stops replying before the new one begins.

Tables beside a PostgreSQL log need no touches. A loss begins an era of the log (`eras.py`), and each write requires that its
ownership is of the present era. So no earlier claim writes again, and a later one begins only when all earlier leases have ended.

The voters and the coordination store lose nothing under running nodes. A restore of those founds a new cluster.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from quorate.consensus import Event, Store
from quorate.core import Clock, slices, timeout
from quorate.registry.records.keys import IN_USE, STORED

from .checked import FENCES_AT_ONCE, LOWEST
from .port import Fence
from .records import Stored, fence_in
from .tenancy import ASK_S, TENANT, Tenancy

NO_PART = b"\0"  # no state has it, so its deletion is a touch
AUDITED = b"cluster-audited"  # (0, 0, a count)


class Audit:
    """Compares a database with the last writes that owners have recorded in the coordination store. One node does that at a time.

    It anchors its own record `AUDITED` to the writes that it has found. So while nothing is written, a round is one read.
    """

    def __init__(
        self,
        tenancy: Tenancy,
        store: Store,
        clock: Clock,
        fence_of: Callable[[bytes], Awaitable[Fence | None]],
    ) -> None:
        self.tenancy = tenancy
        self._store, self._clock, self._fence_of = store, clock, fence_of
        self._anchor = LOWEST
        self._lost = False
        self._unseen: dict[bytes, None] | None = None  # keys of records; None is all
        self._watch = store.watch(IN_USE, self._recorded)

    def close(self) -> None:
        self._watch.cancel()

    async def finds_loss(self) -> bool:
        """Whether the database has lost writes since the last round. Raises what the stores raise."""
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
                    self._lost = self._lost or any(await asyncio.gather(*map(self._lacks, keys)))
        except Exception:
            self._unseen |= unseen
            raise
        lost, self._lost = self._lost, False
        return lost

    async def _check_anchor(self, *, renew: bool) -> None:
        if self._anchor == LOWEST and not renew:
            return
        database = self.tenancy.database
        last = await database.fence(AUDITED) or LOWEST
        self._lost |= last < self._anchor
        if renew or self._lost:
            await self.tenancy.require(TENANT)
            anchor = Fence(0, 0, max(last, self._anchor).write + 1)
            await database.write(AUDITED, b"", anchor, {}, last)
            self._anchor = anchor

    async def _lacks(self, key: bytes) -> bool:
        name, recorded = key.removeprefix(IN_USE), fence_in(self._store.peek(key).value)
        is_here = Stored.decode(self._store.peek(STORED + name).value).store == self.tenancy.database.name
        return is_here and recorded is not None and (await self._fence_of(name) or LOWEST) < recorded

    def _recorded(self, events: Sequence[Event]) -> None:
        if self._unseen is not None:
            self._unseen.update((one.key, None) for one in events if one.now and one.now.value)
