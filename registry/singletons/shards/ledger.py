"""What a shard with many objects records of the states that earlier owners have left. Pure: `by_key.py` and `merges.py` write.

A state that waits for the `reconcile` of an object is stored beside the records of the objects. So it waits for its own object alone, and
moves with the shard. The checkpoint that contains it empties its record in the same transaction. That record stays while the state may be
offered again, so it counts once.

An owner may be cut off between a merge and that write. Then the state that it leaves `holds` one that still waits, and takes its place.

A state was based either on its owner's last confirmed checkpoint, or on one in doubt. So whoever overwrites the last record of an earlier
owner notes its revision.

    0, fence of the activation, hash of the key   ->  eight zeros and the state; later, the fence of the owner that took it in
    1, fence of the owner, hash of the key        ->  the revision
    2, eight zeros, hash of the key               ->  a fence: no state of an activation up to it counts, because the object has retired

If a state and its base fit into no record, they are stored as pieces (`records/pieces.py`). In their place, the record has bytes that do not
decode, and at its end the hash of the data.

No encoded name begins with these bytes. Records of eight bytes are removed together with the empty ones of deleted objects.
"""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from quorate.consensus import VALUE_LIMIT_BYTES, Compare, KeyValue, Put, Store, absent, unchanged
from quorate.core import DecodeError, pack, unpack
from quorate.hashing import hash64
from quorate.registry.objects.singleton import Parked
from quorate.registry.records.keys import entity_key
from quorate.registry.records.pieces import WAITING, Pieces, Whole, is_complete, joined, whole_of

from .lease import revision_of
from .reconciliation import NOT_KNOWN, Common, Leftover, Merge, NoBase, Restart, decide

FENCE_BYTES = 8
CREATOR = 0  # the fence in the record of the state with which a singleton was created
_STATE, _REVISION, _RETIRED = b"\0", b"\1", b"\2"
_ELSEWHERE = b"\xc1"  # msgpack never uses this byte


class Left(NamedTuple):
    """A state that the ownership `fence` could not save, based on the record of `revision`. It travels as a list.

    The fields after `is_saved` are only for classes that define `reconcile`. `run` is the fence of the activation on `node`, and `base`
    and `doubt` are its last confirmed checkpoint and a later one. Only 0.7.0 and earlier left `interrupted` states, which never replace a record.
    It `holds` the merges that the store has not confirmed, each with the fields of `Held`.
    """

    state: bytes | None
    revision: int
    fence: int
    is_saved: bool = False  # the store has all of it that was acknowledged
    run: int = 0
    node: str = ""
    base: bytes | None = None
    doubt: bytes | None = None
    interrupted: bytes | None = None
    holds: Sequence[Sequence[Any]] = ()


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


class Ledger:
    """That of one ownership of the shard `name`. It only peeks into the store."""

    def __init__(self, name: bytes, store: Store) -> None:
        self._name = name
        self._store = store
        self._pieces = Pieces(store, WAITING)
        self.held: dict[bytes, list[Held]] = {}  # by key, until the store certainly knows

    def _path(self, sort: bytes, fence: int, key: bytes) -> bytes:
        return entity_key(self._name, sort + fence_bytes(fence) + fence_bytes(hash64(key)))

    def _number(self, sort: bytes, fence: int, key: bytes) -> int | None:
        item = self._store.peek(self._path(sort, fence, key)).value
        return None if item is None else fence_in(item)

    def waiting(self) -> list[KeyValue]:
        """The records of the states that wait. See `decoded`."""
        items = self._store.peek_range(entity_key(self._name, _STATE)).value
        return [item for item in items if not fence_in(item)]

    def waiting_for(self, key: bytes) -> list[KeyValue]:
        ending = fence_bytes(hash64(key))
        return [item for item in self.waiting() if item.key.endswith(ending)]

    def waiting_of(self, key: bytes, run: int) -> KeyValue | None:
        item = self._store.peek(self._path(_STATE, run, key)).value
        return None if item is None or fence_in(item) else item

    def taken_by(self, key: bytes, run: int) -> int | None:
        """The owner that has taken in the state of an activation. 0: it waits. None: it has no record."""
        return self._number(_STATE, run, key)

    def is_needless(self, key: bytes, run: int) -> bool:
        """Whether the state of an activation is here already, or its object has retired since it began."""
        return self.taken_by(key, run) is not None or (self._number(_RETIRED, 0, key) or 0) >= run

    # A state that was left

    def decide(
        self, key: bytes, left: Left, present: KeyValue | None, *, unused: bool
    ) -> Restart | Merge | NoBase:
        """`present` is the record of the object, which is `unused` if it does not run."""
        twice = self._held_twice(key, left)
        landed = left.doubt is not None and self._last_revision(key, present, left.fence) > left.revision
        leftover = Leftover(left.interrupted or left.state, left.base, left.doubt or None, landed)
        may_replace = is_replaceable(left, present, unused=unused) and not any(twice.values())
        return decide(leftover, [Common(one.base, one.state) for one in twice], may_replace=may_replace)

    def runs_of(self, key: bytes, left: Left) -> list[int]:
        """The activations whose states are taken in when this one replaces the record."""
        return [left.run, *[one.run for one in self._held_twice(key, left)]]

    def _held_twice(self, key: bytes, left: Left) -> dict[Held, int]:
        """The states in it that its owner has not recorded, each with the later owner that has taken it in. 0: it still waits."""
        takers = {Held(*one): self.taken_by(key, one[0]) for one in left.holds}
        return {one: by for one, by in takers.items() if by is not None and not 0 < by <= left.fence}

    def _last_revision(self, key: bytes, present: KeyValue | None, fence: int) -> int:
        """That of the last record that the owner `fence` has written for a key; 0 if there is none."""
        if present is not None and fence_in(present) == fence:
            return present.mod_revision
        return self._number(_REVISION, fence, key) or 0

    def addition(
        self, key: bytes, left: Left, base: bytes | None, at: float = 0.0
    ) -> tuple[list[Compare], list[Put], list[Put]]:
        """The transaction after which a state waits for `reconcile`, and the pieces to store first."""
        path, retired = self._path(_STATE, left.run, key), self._path(_RETIRED, 0, key)
        guards = [absent(path), unchanged(retired, revision_of(self._store.peek(retired).value))]
        state, later = left.interrupted or left.state, [bool(left.interrupted), at]
        value = fence_bytes(0) + pack([key, state, left.run, left.node, base, *later])
        if len(value) <= VALUE_LIMIT_BYTES:
            return guards, [Put(path, value)], []
        whole, pieces = self._pieces.split(self._name, left.run, key, pack([state, base]))
        fields = [key, _ELSEWHERE, left.run, left.node, _ELSEWHERE, *later, whole.data_hash]
        return guards, [Put(path, fence_bytes(0) + pack(fields))], pieces

    def whole(self, item: KeyValue) -> Parked[bytes | None]:
        """The state that waits in a record. Raises `DecodeError` if its pieces are missing."""
        _, parked = decoded(item)
        if (whole := _whole_in(item)) is None:
            return parked
        if not is_complete(pieces := self._pieces.of(self._name).get(whole, [])):
            raise DecodeError("a part of it is missing in the store")
        state, base = unpack(joined(pieces))
        return Parked(state, parked.fence, parked.node, base, parked.interrupted)

    def spare_pieces(self) -> list[KeyValue]:
        """Those that belong to no waiting state."""
        if not (pieces := self._pieces.of(self._name)):
            return []
        needed = set(map(_whole_in, self.waiting()))
        return [one for whole, some in pieces.items() if whole not in needed for one in some]

    def stays_spare(self, piece: KeyValue) -> list[Compare]:
        """No late write has made a spare piece part of a waiting state."""
        fence, key_hash, _ = whole_of(piece)
        path = entity_key(self._name, _STATE + fence_bytes(fence) + fence_bytes(key_hash))
        return [unchanged(path, revision_of(self._store.peek(path).value))]

    # The memory of an object

    def hold(self, key: bytes, run: int) -> None:
        """The memory of an object contains this waiting state from now on."""
        item = self.waiting_of(key, run)
        if item is not None and run not in self.runs_in(key):
            parked = self.whole(item)
            self.held.setdefault(key, []).append(Held(run, parked.state, parked.base))

    def runs_in(self, key: bytes) -> list[int]:
        return [one.run for one in self.held.get(key, ())]

    def recorded(self, key: bytes, run: int) -> None:
        """The store knows that this state was taken in."""
        if others := [one for one in self.held.pop(key, ()) if one.run != run]:
            self.held[key] = others

    def taking(self, key: bytes, run: int, fence: int) -> Put:
        """Records that the owner `fence` has taken a state in."""
        return Put(self._path(_STATE, run, key), fence_bytes(fence))

    def with_write(
        self,
        key: bytes,
        present: KeyValue | None,
        runs: Iterable[int],
        fence: int,
        *,
        retires: int,
        may_lack: bool,
    ) -> list[Put]:
        """What goes with a write of the owner `fence` that replaces the `present` record, and contains the states of `runs`.

        It `retires` the activations up to that fence, if any. `may_lack`: an earlier owner may still offer a state.
        """
        numbers = {self._path(_STATE, run, key): fence for run in runs}
        if retires:
            numbers |= {one.key: fence for one in self.waiting() if decoded(one)[0] == key}
            numbers[self._path(_RETIRED, 0, key)] = retires
        if present is not None and fence_in(present) < fence and may_lack:
            numbers[self._path(_REVISION, fence_in(present), key)] = present.mod_revision
        return [Put(path, fence_bytes(number)) for path, number in numbers.items()]


def is_replaceable(left: Left, present: KeyValue | None, *, unused: bool) -> bool:
    """Whether the object has nothing that the state lacks, and the state has no half of a message."""
    return unused and left.interrupted is None and left.revision == revision_of(present)


def decide_without_base(left: Left, present: KeyValue | None, *, unused: bool) -> Restart | Merge | NoBase:
    """`Ledger.decide` for the state of a class without `reconcile`."""
    leftover = Leftover(left.state, NOT_KNOWN, None, landed=False)
    return decide(leftover, (), may_replace=is_replaceable(left, present, unused=unused))


def waits_for(item: KeyValue, head: bytes) -> bytes | None:
    """If a record of the shard whose records begin with `head` is a waiting state: the key of its object."""
    return decoded(item)[0] if item.key.startswith(_STATE, len(head)) else None


def waits_since(item: KeyValue) -> float | None:
    """The time of day at which a waiting state was stored. None: its record ends before that field."""
    return next(iter(unpack(item.value[FENCE_BYTES:])[6:]), None)


def _whole_in(item: KeyValue) -> Whole | None:
    """Names the pieces of a waiting state, if it has any."""
    key, _, run, *later = unpack(item.value[FENCE_BYTES:])
    return Whole(run, hash64(key), later[4]) if later[4:] else None


def decoded(item: KeyValue) -> tuple[bytes, Parked[bytes | None]]:
    """The key of the object for which a state waits, and that state, unless it is in pieces (`Ledger.whole`)."""
    key, *fields = unpack(item.value[FENCE_BYTES:])[:6]
    return key, Parked(*fields)
