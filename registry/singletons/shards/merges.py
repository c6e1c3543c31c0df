"""Delivers the states that wait in a shard's `Ledger` to the `reconcile` of their objects, and records the results.

That is for partitions. A plain singleton's merge goes from `custody/tenure.py` straight to `merge_message.py`, which serves both.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from typing import NamedTuple

from quorate.consensus import Delete, KeyValue, OutcomeUnknown, StoreError, unchanged
from quorate.core import DecodeError, backoff_s
from quorate.core.goals import reachable
from quorate.registry.errors import ClaimLost
from quorate.registry.objects.singleton import Parked
from quorate.registry.records.state_events import Drop, Step

from .lease import GuardedRecord, revision_of
from .ledger import Ledger, Left, decoded
from .merge_message import UNREADABLE, MergeMessage, MergeRefused, read_state
from .shard import Shard
from .tries import CROWDED, Tries

FIRST_DELAY_S, MAX_DELAY_S = 2.0, 60.0
# Of one object: the refused states that stay in the store, because a deploy may mend `reconcile`.
KEPT_LIMIT = 32
GIVEN_UP = "the state that %s left on %s is not offered to this owner any more: it was refused %d times, the last time: %s. %s"


class Merges:
    """Those of one ownership."""

    def __init__(self, shard: Shard) -> None:
        self._shard = shard
        self._under_way: set[bytes] = set()
        self._tries: dict[bytes, Tries] = {}
        self._delayed: Counter[bytes] = Counter()  # by key: the states that wait for their next try
        self._given_up: Counter[bytes] = Counter()  # by key
        self._unread: set[bytes] = set()  # the records of the states that this node cannot decode
        self._pieces_lock = asyncio.Lock()  # separates their addition from their removal
        self._has_begun = False  # to deliver
        self._is_deferring = False  # see `_must_wait`
        self.ledger = Ledger(shard.lease.name, shard.site.store)

    def any_waits(self) -> bool:
        return bool(self._under_way or self.ledger.waiting())

    def is_crowded(self, key: bytes) -> bool:
        """Whether an object may start only for the next try of a merge."""
        return self._delayed[key] >= CROWDED

    def _must_wait(self, item: KeyValue) -> bool:
        """Whether an earlier owner may have merged this state into one that is still missing."""
        return item.mod_revision < self._shard.lease.fence and self._shard.holder.may_lack_merges()

    def is_withheld(self, key: bytes, run: int) -> bool:
        """Whether a state waits, and is not about to reach its object. Then one that contains it can take its place."""
        item = self.ledger.waiting_of(key, run)
        if item is None or item.key in self._under_way:
            return False
        return not self._has_begun or self._must_wait(item)

    async def add(
        self, key: bytes, record: GuardedRecord, left: Left, base: bytes | None, replaces: Sequence[int]
    ) -> None:
        """Store a state for `deliver`, in place of those of the activations that it `replaces`. Raises as `Lease.txn` does."""
        lease = self._shard.lease
        async with record.lock():  # so that the object does not retire meanwhile
            await record.settle(lease)
            if self.ledger.is_needless(key, left.run):
                return
            guards, puts, pieces = self.ledger.addition(key, left, base, self._shard.site.clock.wall())
            puts += [self.ledger.taking(key, run, lease.fence) for run in replaces]
            async with self._pieces_lock if pieces else nullcontext():
                for piece in pieces:
                    reachable("partitions: a state that waits for reconcile is stored in pieces")
                    stored = await lease.txn([], [piece])
                    guards.append(unchanged(piece.key, revision_of(stored.results[0])))
                if (await lease.txn(guards, puts)).succeeded:
                    self._shard.note(key, Step.QUEUED, f"left on {left.node} for reconcile")
                elif not self.ledger.is_needless(key, left.run):
                    raise OutcomeUnknown("a late write has changed the records of this state")

    def tidy(self) -> None:
        """Delete the pieces of states that wait no longer."""
        if self.ledger.spare_pieces():
            self._shard.site.task(self._delete_pieces())

    async def _delete_pieces(self) -> None:
        with suppress(ClaimLost, StoreError):  # a later call or owner tries again
            async with self._pieces_lock:
                while spare := self.ledger.spare_pieces():
                    await self._shard.lease.txn(self.ledger.stays_spare(spare[0]), [Delete(spare[0].key)])

    def deliver(self) -> None:
        """Send the waiting states to their objects."""
        self._has_begun = True
        self._shard.site.starts.add(self._deliver, self.ledger.waiting())

    def deliver_to(self, key: bytes) -> None:
        """Send the states of one object immediately, so that its next start begins with them."""
        for item in self.ledger.waiting_for(key):
            self._deliver(item)

    def _deliver(self, item: KeyValue) -> None:
        shard = self._shard
        if item.key in self._under_way or shard.over:
            return
        key, parked = decoded(item)
        if not (merge := Merge(self, item, key, parked.fence)).current:
            return
        if self._must_wait(item):
            if not self._is_deferring:
                shard.site.later(FIRST_DELAY_S, self._deliver_deferred)
            self._is_deferring = True
            return
        self._under_way.add(item.key)
        try:
            parked = self.ledger.whole(item)
            state, base = read_state(shard, parked.state), read_state(shard, parked.base)
        except DecodeError as error:
            self._leave_unread(merge, parked.node, error)
        else:
            self._unread.discard(item.key)
            offer = Parked(state, parked.fence, parked.node, base, parked.interrupted)
            MergeMessage(shard, key, offer, merge).send()

    def _leave_unread(self, merge: "Merge", node: str, error: DecodeError) -> None:
        """The state does not hold its object up. It is read again, because the node may export its types later."""
        shard, path = self._shard, merge.item.key
        if path not in self._unread:
            self._unread.add(path)
            shard.log(merge.key).error(UNREADABLE, shard.describe(merge.key), node, error)
        delays = self._tries.setdefault(path, Tries()).failed(shard.site.now(), is_refused=False)
        shard.site.later(backoff_s(delays, FIRST_DELAY_S, MAX_DELAY_S), self._deliver_again, merge)

    def _deliver_deferred(self) -> None:
        if self._shard.over:
            return
        if self._shard.holder.may_lack_merges():
            self._shard.site.later(FIRST_DELAY_S, self._deliver_deferred)
        else:
            self._is_deferring = False
            self.deliver()

    def merged(self, merge: "Merge") -> None:
        self.ledger.hold(merge.key, merge.run)
        self._remove(merge)

    def _remove(self, merge: "Merge") -> None:
        """Record that a state waits no longer."""
        lease, key, path = self._shard.lease, merge.key, merge.item.key

        async def write() -> None:
            if self.ledger.taken_by(key, merge.run) == 0:
                await lease.txn([], [self.ledger.taking(key, merge.run, lease.fence)])

        async def record() -> None:
            if await lease.persist(write):
                self.ledger.recorded(key, merge.run)
                self._over(path)

        lease.site.task(record())

    def failed(self, merge: "Merge", error: Exception) -> None:
        tries = self._tries.setdefault(merge.item.key, Tries())
        delays = tries.failed(self._shard.site.now(), is_refused=isinstance(error, MergeRefused))
        if not (tries.is_given_up and merge.current):
            self._try_again(merge, delays)
            return
        parked = self.ledger.whole(merge.item)
        self._given_up[merge.key] += 1
        fate = "It stays in the store, for the next owner"
        if self._given_up[merge.key] > KEPT_LIMIT:
            fate = f"The store keeps {KEPT_LIMIT} such states already, so this one is dropped"
            self._remove(merge)
        facts = parked.node, tries.refused, error, fate
        self._shard.dropped(merge.key, Drop.SET_ASIDE, GIVEN_UP, *facts, level=logging.ERROR)

    def _try_again(self, merge: "Merge", delays: int) -> None:
        """Without `delays`, the state is there when the object starts again."""

        def again() -> None:
            self._delayed[merge.key] -= 1
            if not self._delayed[merge.key]:
                del self._delayed[merge.key]
            self._deliver_again(merge)

        self._delayed[merge.key] += 1
        if delays:
            self._shard.site.later(backoff_s(delays - 1, FIRST_DELAY_S, MAX_DELAY_S), again)
        else:
            again()

    def _deliver_again(self, merge: "Merge") -> None:
        self._under_way.discard(merge.item.key)
        if merge.current:
            self._deliver(merge.item)
        elif not self._shard.over:
            self._over(merge.item.key)
            self._shard.settle(merge.key)

    def _over(self, path: bytes) -> None:
        self._unread.discard(path)
        self._under_way.discard(path)
        self._tries.pop(path, None)
        if not self._under_way:
            self._shard.states.tidy()


class Merge(NamedTuple):
    """Receives the result of `reconcile`."""

    merges: Merges
    item: KeyValue
    key: bytes
    run: int

    @property
    def current(self) -> bool:
        """False if the object has got the state in another way, or was deleted."""
        return self.merges.ledger.taken_by(self.key, self.run) == 0

    def reply(self, value: object) -> None:
        self.merges.merged(self)

    def fail(self, error: Exception) -> None:
        self.merges.failed(self, error)
