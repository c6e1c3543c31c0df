"""Proves that a node has the same database of states as the running nodes. A copy has the same contents, but gets no new write.

The node puts the key `CHALLENGE` in the coordination store. Each node that has the cluster's database writes the revision of that
put into it, as the fence `RESPONSE`. The first node only reads, so it leaves no trace in a wrong database.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from math import inf

from quorate.consensus import Put, Store
from quorate.core import Clock, sleep, timeout

from .checked import CheckedStore
from .port import Fence
from .records import CHALLENGE, SETTING

RESPONSE = b"cluster-response"  # (a count, the revision, 0)
WAIT_S, LOOK_S = 1.0, 0.05
RENEW_S = 2.0  # between two challenges of a node
KEPT = 5  # challenges of a node, for which a late response still counts
ASK_S = 10.0


class Challenge:
    """Both sides, for one node."""

    def __init__(self, database: CheckedStore, store: Store, clock: Clock) -> None:
        self._database, self._store, self._clock = database, store, clock
        self._lock = asyncio.Lock()
        self._revisions = deque[int](maxlen=KEPT)
        self._put_at = -inf

    async def is_met(self) -> bool:
        """Only the first call waits for the response, so call again after False. Raises what the stores raise."""
        async with self._lock:
            if self._revisions and self._revisions[0] < self._revision_of(SETTING):
                self._revisions.clear()  # the cluster may have had another database then
            if not self._revisions or self._clock.monotonic() >= self._put_at + RENEW_S:
                self._revisions.append((await self._store.txn([], [Put(CHALLENGE, b"")])).revision)
                self._put_at = self._clock.monotonic()
            while not await self._has_response():
                if len(self._revisions) > 1 or self._clock.monotonic() >= self._put_at + WAIT_S:
                    return False
                await sleep(self._clock, LOOK_S)
            return True

    async def _has_response(self) -> bool:
        """The response to a later challenge of another node is as good. That of a copied cluster has other revisions."""
        response, latest = await self._database.fence(RESPONSE), self._revision_of(CHALLENGE)
        return response is not None and self._revisions[0] <= response.ownership <= latest

    async def keep_responding(self, has_right_database: Callable[[], bool]) -> None:
        challenged = asyncio.Event()
        watch = self._store.watch(CHALLENGE, lambda _: challenged.set())
        try:
            while await challenged.wait():
                challenged.clear()
                with suppress(Exception):  # the challenge is repeated
                    async with timeout(self._clock, ASK_S), self._lock:
                        if has_right_database() and self._store.session.valid():
                            await self._respond()
        finally:
            watch.cancel()

    async def _respond(self) -> None:
        latest, last = self._revision_of(CHALLENGE), await self._database.fence(RESPONSE)
        if last is None or last.ownership != latest:
            await self._database.save(RESPONSE, b"", Fence(last.era + 1 if last else 0, latest, 0), {})

    def _revision_of(self, key: bytes) -> int:
        item = self._store.peek(key).value
        return 0 if item is None else item.mod_revision
