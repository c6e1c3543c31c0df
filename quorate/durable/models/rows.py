"""The rows of a `Table`: those in memory, laid over those that are stored. It only reads the stored ones."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Collection, Iterator, Sequence
from enum import Enum
from heapq import merge
from itertools import filterfalse
from threading import RLock
from typing import Any, NamedTuple, Protocol

from quorate.registry.records.key_order import position
from quorate.registry.records.keys import encode_name

from .snapshot import Snapshot

RECENT = 250  # rows that a scan reads before it drops those that are not needed


def encode_key(key: object) -> bytes:
    """Raises `EncodeError` and `TooLarge` for what cannot be a key."""
    return encode_name(key if type(key) in (str, int) else _plain_key(key))


def _plain_key(key: Any) -> object:
    if isinstance(key, Enum):
        return _plain_key(key.value)
    return tuple(map(_plain_key, key)) if isinstance(key, tuple) else key


class Source(Protocol):
    """The stored rows of a table, by their encoded keys."""

    is_live: bool  # it belongs to a field of a state
    path: str

    def stored(self) -> Collection[bytes]: ...

    def in_order(self) -> Sequence[bytes]: ...

    def key(self, encoded: bytes) -> Any: ...

    def row(self, encoded: bytes) -> Any: ...

    def snapshot_of(self, encoded: bytes) -> Snapshot | None:
        """A row in memory, as it was loaded or last saved."""

    def admit(self, key: object, encoded: bytes) -> Any:
        """A new key as it will be loaded. Raises `EncodeError` if it has the wrong type."""

    def drop_unneeded(self, touched: dict[bytes, Any], keys: Sequence[bytes]) -> None:
        """Remove these rows from `touched`, if they are unchanged and the program cannot change them any more."""


class _NothingStored:
    is_live = False
    path = "self.state"

    def stored(self) -> Sequence[bytes]:
        return ()

    in_order = stored

    def key(self, encoded: bytes) -> Any:
        raise KeyError(encoded)

    row = key

    def snapshot_of(self, encoded: bytes) -> None:
        return None

    def admit(self, key: object, encoded: bytes) -> Any:
        return key

    def drop_unneeded(self, touched: dict[bytes, Any], keys: Sequence[bytes]) -> None:
        """All rows are needed."""


class Version(NamedTuple):
    """What `Rows` had in memory at one time."""

    touched: dict[bytes, Any]
    deleted: dict[bytes, None]
    added: dict[bytes, Any]


class Rows:
    """`touched` has the rows that were read or assigned, and `deleted` the stored ones that were removed.

    A message may share a table with threads. The `lock` keeps a row from being dropped while one of them takes or assigns it.
    """

    __slots__ = (
        "_added",
        "_added_order",
        "_kept",
        "_lock",
        "_recent",
        "_skipped",
        "_source",
        "_unchecked",
        "deleted",
        "touched",
    )

    def __init__(self, source: Source | None = None, lock: "RLock | None" = None) -> None:
        self._lock = lock or RLock()
        self._source: Source = source or _NothingStored()
        self.start_from({})

    def start_from(self, touched: dict[bytes, Any]) -> None:
        """Drop all changes. These stored rows stay in memory."""
        self.touched = touched
        self._kept = len(touched)  # see `trim`
        self._recent: list[bytes] = []
        self.deleted: dict[bytes, None] = {}
        self._added: dict[bytes, Any] = {}  # the keys that are not stored
        self._unchecked = False  # the source has not admitted those
        self._added_order: list[bytes] | None = None  # from the first iteration on
        self._skipped = [0, 0]  # stored rows at the front and at the back that are known to be deleted

    def is_connected(self) -> bool:
        return self._source.is_live

    def path(self) -> str:
        return self._source.path

    def former_snapshot(self, key: object) -> Snapshot | None:
        """A row in memory as it was loaded, if the table has left its state."""
        return None if self._source.is_live else self._source.snapshot_of(encode_key(key))

    def read_from(self, source: Source, lock: "RLock") -> None:
        """Unless the new source has the same rows, `start_from` or `replace_stored` has to follow."""
        self._source, self._lock = source, lock

    def load_all(self) -> dict[bytes, Any]:
        """Bring all rows into memory, and return their keys."""
        keys, self._recent = self._added.copy(), []
        for encoded in filterfalse(self.deleted.__contains__, self._source.stored()):
            keys[encoded] = self._source.key(encoded)
            if encoded not in self.touched:
                self.touched[encoded] = self._source.row(encoded)
        return keys

    def replace_stored(self, keys: dict[bytes, Any]) -> None:
        """Take the rows in memory, which have these keys, for all that there are. Each needs `check_key` before it is saved."""
        self.start_from(self.touched)
        stored = self._source.stored()
        self.deleted = dict.fromkeys(filterfalse(keys.__contains__, stored) if keys else stored)
        self._added = (
            {encoded: keys[encoded] for encoded in filterfalse(stored.__contains__, keys)} if stored else keys
        )
        self._unchecked = True

    def check_key(self, encoded: bytes) -> None:
        if self._unchecked and encoded in self._added:
            self._added[encoded] = self._source.admit(self._added[encoded], encoded)

    def version(self) -> Version:
        return Version(self.touched.copy(), self.deleted.copy(), self._added.copy())

    def changed_since(self, version: Version) -> bool:
        """Whether rows were assigned or deleted, or were loaded and changed."""

        def is_same(encoded: bytes, row: object) -> bool:
            if encoded in version.touched and row is version.touched[encoded]:
                return True
            read = self._source.snapshot_of(encoded)
            return read is not None and row is read.value and read.is_intact()

        with self._lock:
            same_keys = self.deleted == version.deleted and self._added.keys() == version.added.keys()
            return not (same_keys and all(is_same(*one) for one in self.touched.items()))

    def trim(self) -> None:
        """Drop the rows that are not needed. It waits until the rows have doubled, so that kept ones are seldom examined."""
        with self._lock:
            if len(self.touched) >= 2 * self._kept:
                self._source.drop_unneeded(self.touched, list(self.touched))
                self._kept = len(self.touched)

    def mark_stored(self, encoded: bytes) -> None:
        """The source gets the change of this row ahead of the others."""
        self.deleted.pop(encoded, None)
        self._added.pop(encoded, None)
        self._added_order, self._skipped = None, [0, 0]

    def count(self) -> int:
        return len(self._source.stored()) + len(self._added) - len(self.deleted)

    def has(self, key: object) -> bool:
        return self._has(encode_key(key))

    def get(self, key: object) -> Any:
        encoded = encode_key(key)
        with self._lock:
            if encoded not in self.touched:
                if not self._has(encoded):
                    raise KeyError(key)
                if len(self._recent) >= RECENT:
                    self._source.drop_unneeded(self.touched, self._recent)
                    self._recent = []
                self.touched[encoded] = self._source.row(encoded)
                self._recent.append(encoded)
            return self.touched[encoded]

    def put(self, key: object, row: object) -> None:
        encoded = encode_key(key)
        with self._lock:
            if encoded in self.deleted:
                del self.deleted[encoded]
                self._skipped = [0, 0]
            elif not self._has(encoded):
                self._added[encoded] = self._source.admit(key, encoded)
                if self._added_order is not None:
                    insort(self._added_order, encoded, key=position)
            self.touched[encoded] = row

    def delete(self, key: object) -> None:
        encoded = encode_key(key)
        if not self._has(encoded):
            raise KeyError(key)
        with self._lock:
            self.touched.pop(encoded, None)
        if encoded not in self._added:
            self.deleted[encoded] = None
            return
        del self._added[encoded]
        if self._added_order is not None:
            del self._added_order[bisect_left(self._added_order, position(encoded), key=position)]

    def clear(self) -> None:
        self.start_from({})
        self.deleted = dict.fromkeys(self._source.stored())

    def in_order(self, *, backwards: bool) -> Iterator[Any]:
        """Yields each key once, even if rows are changed or committed meanwhile. Rows that are added may be left out."""
        keys = self._stored_keys(backwards)
        if self._added:
            if self._added_order is None:
                self._added_order = sorted(self._added, key=position)
            keys = merge(keys, self._added_order[:: -1 if backwards else 1], key=position, reverse=backwards)
        last = None
        for encoded in keys:
            if encoded != last and self._has(encoded):
                yield self._added[encoded] if encoded in self._added else self._source.key(encoded)
            last = encoded

    def _has(self, encoded: bytes) -> bool:
        return encoded in self.touched or (encoded in self._source.stored() and encoded not in self.deleted)

    def _stored_keys(self, backwards: bool) -> Iterator[bytes]:
        order, step = self._source.in_order(), -1 if backwards else 1
        at = len(order) - 1 - self._skipped[1] if backwards else self._skipped[0]
        while 0 <= at < len(order) and order[at] in self.deleted:
            self._skipped[backwards] += 1
            at += step
        while 0 <= at < len(order):
            yield (encoded := order[at])
            order = self._source.in_order()
            if at < len(order) and order[at] == encoded:
                at += step
            elif backwards:
                at = bisect_left(order, position(encoded), key=position) - 1
            else:
                at = bisect_right(order, position(encoded), key=position)
