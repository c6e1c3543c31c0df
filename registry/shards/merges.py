"""States of earlier owners that wait for the `reconcile` of an object in a shard with many.

Each is stored beside the records of the objects, so that it waits for its own object alone, and moves with the shard. The checkpoint
that contains it empties its record in the same transaction. That record stays while the state may be offered again, so it counts once.

A state was based either on its owner's last confirmed checkpoint, or on one in doubt. So whoever overwrites the last record of an earlier
owner notes its revision.

    0, fence of the activation, hash of the key   ->  eight zeros, then the state unless it was taken in
    1, fence of the owner, hash of the key        ->  the revision
    2, eight zeros, hash of the key               ->  the fence of the owner under which the object has retired

No encoded name begins with these bytes. Records of eight bytes are removed together with the empty ones of deleted objects.
"""

from collections import Counter
from dataclasses import replace

from quorate.consensus import KeyValue, Put, absent
from quorate.core import DecodeError, Request, backoff_s, pack, unpack
from quorate.hashing import hash64
from quorate.registry.objects.singleton import Parked
from quorate.registry.records.keys import entity_key
from quorate.registry.routing.messages import RECONCILE

from .shard import Holder, Shard

FENCE_BYTES = 8
TRIES = 5  # by each owner
FIRST_DELAY_S, MAX_DELAY_S = 2.0, 60.0
_STATE, _REVISION, _RETIRED, _EMPTY = b"\0", b"\1", b"\2", bytes(FENCE_BYTES)


def fence_in(item: KeyValue) -> int:
    """The number with which a record begins."""
    return int.from_bytes(item.value[:FENCE_BYTES], "big")


class Merges:
    """Those of one ownership."""

    def __init__(self, shard: Shard, holder: Holder) -> None:
        self._shard = shard
        self._holder = holder
        self._store = shard.site.store
        self._under_way: set[bytes] = set()
        self._failures: Counter[bytes] = Counter()
        self._merged: dict[bytes, bytes] = {}  # the keys of objects, by records that are not emptied yet

    def _path(self, sort: bytes, fence: int, key: bytes) -> bytes:
        numbers = b"".join([number.to_bytes(FENCE_BYTES, "big") for number in (fence, hash64(key))])
        return entity_key(self._shard.lease.name, sort + numbers)

    def _waiting(self) -> list[KeyValue]:
        items = self._store.peek_range(entity_key(self._shard.lease.name, _STATE)).value
        return [item for item in items if item.value != _EMPTY]

    def has(self, key: bytes, run: int) -> bool:
        """Whether the state of this activation waits here, or was taken in."""
        return self._store.peek(self._path(_STATE, run, key)).value is not None

    def is_waiting(self, path: bytes) -> bool:
        item = self._store.peek(path).value
        return item is not None and item.value != _EMPTY

    def last_revision(self, key: bytes, present: KeyValue | None, fence: int) -> int:
        """That of the last record that the owner `fence` has written for a key; 0 if there is none."""
        if present is not None and fence_in(present) == fence:
            return present.mod_revision
        note = self._store.peek(self._path(_REVISION, fence, key)).value
        return 0 if note is None else fence_in(note)

    def with_write(self, key: bytes, present: KeyValue | None, run: int, *, retires: bool) -> list[Put]:
        """What goes with a write that replaces the `present` record, and contains the state of the activation `run`.

        After one that `retires` the object, no earlier state counts.
        """
        values = {path: _EMPTY for path, merged in self._merged.items() if merged == key}
        if retires:
            values |= {
                one.key: _EMPTY for one in self._waiting() if unpack(one.value[FENCE_BYTES:])[0] == key
            }
        if retires and self._holder.may_lack():
            values[self._path(_RETIRED, 0, key)] = self._shard.lease.fence.to_bytes(FENCE_BYTES, "big")
        if run:
            values[self._path(_STATE, run, key)] = _EMPTY
        if present is not None and fence_in(present) < self._shard.lease.fence and self._holder.may_lack():
            values[self._path(_REVISION, fence_in(present), key)] = present.mod_revision.to_bytes(
                FENCE_BYTES, "big"
            )
        return [Put(path, value) for path, value in values.items()]

    async def add(self, key: bytes, parked: Parked[bytes | None]) -> None:
        """Have `reconcile` called with a state, which is still encoded. Raises as `Lease.txn` does."""
        path = self._path(_STATE, parked.fence, key)
        fields = [key, parked.state, parked.fence, parked.node, parked.base, parked.interrupted]
        await self._shard.lease.txn([absent(path)], [Put(path, _EMPTY + pack(fields))])
        self.deliver()

    def has_retired(self, key: bytes, fence: int) -> bool:
        """Whether the object has retired under a later owner than this one."""
        note = self._store.peek(self._path(_RETIRED, 0, key)).value
        return note is not None and fence_in(note) > fence

    def deliver(self) -> None:
        """Send the waiting states to their objects."""
        self._shard.site.starts.add(self._deliver, self._waiting())

    def _deliver(self, item: KeyValue) -> None:
        shard, path = self._shard, item.key
        if path in self._under_way or shard.over or not self.is_waiting(path):
            return
        self._under_way.add(path)
        key, *fields = unpack(item.value[FENCE_BYTES:])[:6]
        parked, merge, decode = Parked(*fields), Merge(self, item, key), shard.site.decode_state
        try:
            parked = replace(parked, state=decode(parked.state), base=decode(parked.base))
        except DecodeError as error:
            merge.fail(error)
        else:
            shard.deliver(key, Request(RECONCILE, (parked,), {}, merge))

    def merged(self, path: bytes, key: bytes) -> None:
        lease = self._shard.lease

        async def record() -> None:
            if not self.is_waiting(path) or await lease.persist(lambda: lease.txn([], [Put(path, _EMPTY)])):
                del self._merged[path]
                self._under_way.discard(path)
                self._shard.states.tidy()

        self._merged[path] = key
        lease.site.task(record())

    def failed(self, item: KeyValue, key: bytes, error: Exception) -> None:
        shard, failures = self._shard, self._failures[item.key] + 1
        self._failures[item.key] = failures
        if failures < TRIES:
            self._under_way.discard(item.key)
            shard.site.later(backoff_s(failures - 1, FIRST_DELAY_S, MAX_DELAY_S), self._deliver, item)
        else:
            shard.log(key).error(
                "reconcile() of %s has failed %d times, the last time: %s. The state stays in the store, for the next owner",
                shard.describe(key),
                failures,
                error,
            )


class Merge:
    """Receives the result of `reconcile`."""

    def __init__(self, merges: Merges, item: KeyValue, key: bytes) -> None:
        self._merges = merges
        self._item = item
        self._key = key

    @property
    def current(self) -> bool:
        """False if the object was deleted meanwhile."""
        return self._merges.is_waiting(self._item.key)

    def reply(self, value: object) -> None:
        self._merges.merged(self._item.key, self._key)

    def fail(self, error: Exception) -> None:
        self._merges.failed(self._item, self._key, error)
