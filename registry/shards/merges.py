"""Delivers the states that wait in a shard's `Ledger` to the `reconcile` of their objects, and records the results."""

from collections import Counter
from typing import NamedTuple

from quorate.consensus import KeyValue
from quorate.core import DecodeError, Request, backoff_s
from quorate.registry.objects.singleton import Parked
from quorate.registry.routing.messages import RECONCILE

from .lease import GuardedRecord
from .ledger import Ledger, Left, decoded
from .shard import Shard

TRIES = 5  # by each owner
FIRST_DELAY_S, MAX_DELAY_S = 2.0, 60.0


class Merges:
    """Those of one ownership."""

    def __init__(self, shard: Shard) -> None:
        self._shard = shard
        self._under_way: set[bytes] = set()
        self._failures: Counter[bytes] = Counter()
        self.ledger = Ledger(shard.lease.name, shard.site.store)

    def any_waits(self) -> bool:
        return bool(self._under_way or self.ledger.waiting())

    async def add(self, key: bytes, record: GuardedRecord, left: Left, base: bytes | None) -> None:
        """Store a state, for `deliver`. Raises as `Lease.txn` does."""
        async with record.lock():  # so that the object does not retire meanwhile
            await record.settle(self._shard.lease)
            if not self.ledger.is_needless(key, left.run):
                await self._shard.lease.txn(*self.ledger.addition(key, left, base))

    def deliver(self) -> None:
        """Send the waiting states to their objects."""
        self._shard.site.starts.add(self._deliver, self.ledger.waiting())

    def _deliver(self, item: KeyValue) -> None:
        shard, decode = self._shard, self._shard.site.decode_state
        if item.key in self._under_way or shard.over:
            return
        key, parked = decoded(item)
        if not (merge := Merge(self, item, key, parked.fence)).current:
            return
        self._under_way.add(item.key)
        try:
            offer = Parked(
                decode(parked.state), parked.fence, parked.node, decode(parked.base), parked.interrupted
            )
        except DecodeError as error:
            merge.fail(error)
        else:
            shard.deliver(key, Request(RECONCILE, (offer, lambda: merge.current), {}, merge))

    def merged(self, merge: "Merge") -> None:
        lease, key, path = self._shard.lease, merge.key, merge.item.key

        async def write() -> None:
            if self.ledger.taken_by(key, merge.run) == 0:
                await lease.txn([], [self.ledger.taking(key, merge.run, lease.fence)])

        async def record() -> None:
            if await lease.persist(write):
                self.ledger.recorded(key, merge.run)
                self._over(path)

        self.ledger.hold(key, merge.run)
        lease.site.task(record())

    def failed(self, merge: "Merge", error: Exception) -> None:
        shard, path = self._shard, merge.item.key
        failures = self._failures[path] = self._failures[path] + 1
        if failures < TRIES:
            self._over(path)
            shard.site.later(backoff_s(failures - 1, FIRST_DELAY_S, MAX_DELAY_S), self._deliver, merge.item)
        else:
            text = "reconcile() of %s has failed %d times, the last time: %s. The state stays in the store, for the next owner"
            shard.log(merge.key).error(text, shard.describe(merge.key), failures, error)

    def _over(self, path: bytes) -> None:
        self._under_way.discard(path)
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
