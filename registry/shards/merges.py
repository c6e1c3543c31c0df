"""States of earlier owners that wait for the `reconcile` of an object in a shard with many.

Each is stored beside the records of the objects, so that it waits for its own object alone, and moves with the shard. The checkpoint
that contains it empties its record in the same transaction. That record stays while the state may be offered again, so it counts once.

An owner may be cut off between a merge and that write. Then the state that it leaves `holds` one that a later owner merges too.

A state was based either on its owner's last confirmed checkpoint, or on one in doubt. So whoever overwrites the last record of an earlier
owner notes its revision.

    0, fence of the activation, hash of the key   ->  eight zeros and the state; later, the fence of the owner that took it in
    1, fence of the owner, hash of the key        ->  the revision
    2, eight zeros, hash of the key               ->  a fence: no state of an activation up to it counts, because the object has retired

No encoded name begins with these bytes. Records of eight bytes are removed together with the empty ones of deleted objects.
"""

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from quorate.consensus import KeyValue, Put, absent, unchanged
from quorate.core import DecodeError, Request, backoff_s, pack, unpack
from quorate.hashing import hash64
from quorate.registry.objects.singleton import Parked
from quorate.registry.records.keys import entity_key
from quorate.registry.routing.messages import RECONCILE

from .lease import GuardedRecord, revision_of
from .shard import Holder, Shard

FENCE_BYTES = 8
TRIES = 5  # by each owner
FIRST_DELAY_S, MAX_DELAY_S = 2.0, 60.0
_STATE, _REVISION, _RETIRED = b"\0", b"\1", b"\2"


class Held(NamedTuple):
    """The state of the activation `run`, which an object has merged in its memory."""

    run: int
    state: bytes | None
    base: bytes | None


def fence_bytes(number: int) -> bytes:
    return number.to_bytes(FENCE_BYTES, "big")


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
        self.held: dict[bytes, list[Held]] = {}  # by key, until the store certainly knows

    def _path(self, sort: bytes, fence: int, key: bytes) -> bytes:
        return entity_key(self._shard.lease.name, sort + fence_bytes(fence) + fence_bytes(hash64(key)))

    def _number(self, sort: bytes, fence: int, key: bytes) -> int | None:
        item = self._store.peek(self._path(sort, fence, key)).value
        return None if item is None else fence_in(item)

    def _waiting(self) -> list[KeyValue]:
        items = self._store.peek_range(entity_key(self._shard.lease.name, _STATE)).value
        return [item for item in items if not fence_in(item)]

    def any_waits(self) -> bool:
        return bool(self._under_way or self._waiting())

    def taken_by(self, key: bytes, run: int) -> int | None:
        """The owner that has taken in the state of an activation. 0: it waits. None: it has no record."""
        return self._number(_STATE, run, key)

    def is_needless(self, key: bytes, run: int) -> bool:
        """Whether the state of an activation is here already, or its object has retired since it began."""
        return self.taken_by(key, run) is not None or (self._number(_RETIRED, 0, key) or 0) >= run

    def last_revision(self, key: bytes, present: KeyValue | None, fence: int) -> int:
        """That of the last record that the owner `fence` has written for a key; 0 if there is none."""
        if present is not None and fence_in(present) == fence:
            return present.mod_revision
        return self._number(_REVISION, fence, key) or 0

    def hold(self, key: bytes, run: int) -> None:
        """The memory of an object contains this waiting state from now on."""
        item = self._store.peek(self._path(_STATE, run, key)).value
        if item is not None and not fence_in(item) and run not in self.runs_in(key):
            _, parked = _decoded(item)
            self.held.setdefault(key, []).append(Held(run, parked.state, parked.base))

    def runs_in(self, key: bytes) -> list[int]:
        return [one.run for one in self.held.get(key, ())]

    def with_write(
        self, key: bytes, present: KeyValue | None, runs: Iterable[int], *, retires: int
    ) -> list[Put]:
        """What goes with a write that replaces the `present` record, and contains the states of the activations `runs`.

        It `retires` the activations up to that fence, if any.
        """
        fence = self._shard.lease.fence
        numbers = {self._path(_STATE, run, key): fence for run in runs}
        if retires:
            numbers |= {one.key: fence for one in self._waiting() if _decoded(one)[0] == key}
            numbers[self._path(_RETIRED, 0, key)] = retires
        if present is not None and fence_in(present) < fence and self._holder.may_lack():
            numbers[self._path(_REVISION, fence_in(present), key)] = present.mod_revision
        return [Put(path, fence_bytes(number)) for path, number in numbers.items()]

    async def add(self, key: bytes, record: GuardedRecord, parked: Parked[bytes | None]) -> None:
        """Store an encoded state, for `deliver`. Raises as `Lease.txn` does."""
        path, lease = self._path(_STATE, parked.fence, key), self._shard.lease
        fields = [key, parked.state, parked.fence, parked.node, parked.base, parked.interrupted]
        async with record.lock():  # so that the object does not retire meanwhile
            await record.settle(lease)
            if not self.is_needless(key, parked.fence):
                retired = self._path(_RETIRED, 0, key)
                guards = [absent(path), unchanged(retired, revision_of(self._store.peek(retired).value))]
                await lease.txn(guards, [Put(path, fence_bytes(0) + pack(fields))])

    def deliver(self) -> None:
        """Send the waiting states to their objects."""
        self._shard.site.starts.add(self._deliver, self._waiting())

    def _deliver(self, item: KeyValue) -> None:
        shard, decode = self._shard, self._shard.site.decode_state
        if item.key in self._under_way or shard.over:
            return
        key, parked = _decoded(item)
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
            if self.taken_by(key, merge.run) == 0:
                await lease.txn([], [Put(path, fence_bytes(lease.fence))])

        async def record() -> None:
            if await lease.persist(write):
                if others := [one for one in self.held.pop(key, ()) if one.run != merge.run]:
                    self.held[key] = others
                self._over(path)

        self.hold(key, merge.run)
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


def waits_for(item: KeyValue, head: bytes) -> bytes | None:
    """If a record of the shard whose records begin with `head` is a waiting state: the key of its object."""
    return _decoded(item)[0] if item.key.startswith(_STATE, len(head)) else None


def _decoded(item: KeyValue) -> tuple[bytes, Parked[bytes | None]]:
    """The key of the object for which a state waits, and that state."""
    key, *fields = unpack(item.value[FENCE_BYTES:])[:6]
    return key, Parked(*fields)


class Merge(NamedTuple):
    """Receives the result of `reconcile`."""

    merges: Merges
    item: KeyValue
    key: bytes
    run: int

    @property
    def current(self) -> bool:
        """False if the object has got the state in another way, or was deleted."""
        return self.merges.taken_by(self.key, self.run) == 0

    def reply(self, value: object) -> None:
        self.merges.merged(self)

    def fail(self, error: Exception) -> None:
        self.merges.failed(self, error)
