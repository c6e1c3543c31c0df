"""Objects share a mutable value only while it never changes.

A value that the program puts into a state is *borrowed*: it may be a constant. It stays there until the transaction ends, as in plain
Python, and then the state goes on with a copy. Any number of objects may borrow a value that still is as it was first seen. Otherwise
the open transactions that have it fail, and nobody in that cluster can put it into a state again.

What a state has loaded or copied is its *own*, and no other object may borrow that.

The record is global, because a constant serves all nodes of its process, and outlasts their objects. A list has no weak
references. So a value is held here until nothing else refers to it, and it therefore cannot be assigned again.
"""

import sys
from asyncio import AbstractEventLoop
from collections import OrderedDict, deque
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from threading import RLock
from typing import Any
from weakref import ref

from .records import ATOMS, attributes, shape_of

SHARED = (
    "a mutable value in it was put into the states of two objects, and has changed or belongs to one of them. So it may carry "
    "the changes of one into the other. If it comes from a constant, a default or a cache, assign copy.deepcopy(value) everywhere"
)
VISITS = 4  # of `_sweep`, for each new value: nested values become free in successive rounds

OWNED: "OrderedDict[int, _Entry]" = OrderedDict()  # by the id of each value

_STOPPED: "deque[Owner]" = deque(maxlen=2)  # the last ones
_LOCK = RLock()  # nodes may run in several threads


class _Entry:
    """A value, and who has had it. Without `_ids`, it cannot be shared."""

    __slots__ = ("_ids", "_members", "is_own", "is_shared", "owner", "value")

    def __init__(self, value: object, owner: "Owner", *, is_own: bool) -> None:
        self.value, self.owner, self.is_own = value, owner, is_own
        self.is_shared = False  # another object has had it too
        self._ids: list[int] | None = None

    def remember(self) -> None:
        """It holds the members, so that their ids stay theirs. One with an entry is held by that, and must not seem to be in use."""
        if (members := _members(self.value)) is not None:
            self._ids = list(map(id, members))
            self._members = (
                members
                if ATOMS.issuperset(map(type, members))
                else [one for one in members if id(one) not in OWNED]
            )

    def is_unchanged(self) -> bool:
        return self._ids is not None and self._ids == list(map(id, _members(self.value) or ()))

    def bar(self) -> None:
        self.is_shared, self._ids = True, None


class Owner:
    """Stands for one object. Its `identity` in its `cluster` is equal after a restart."""

    __slots__ = ("_ids", "_is_stopped", "_loop", "_shared", "borrowed", "cluster", "identity", "shared_at")

    def __init__(
        self, identity: object, cluster: object = None, loop: AbstractEventLoop | None = None
    ) -> None:
        self.identity, self.cluster = identity, cluster
        self.shared_at: str | None = None  # the path of a value for which the open transaction must fail
        self.borrowed: dict[int, _Entry] = {}  # by the open transaction
        self._shared: dict[_Entry, str] = {}  # those that another object has had too, with their paths
        self._ids: dict[int, None] = {}  # of its entries in `OWNED`
        self._is_stopped = False
        self._loop = None if loop is None else ref(loop)

    def take(self, values: list[object], path: str) -> None:
        """The program has put these into the state."""
        with _LOCK:
            _sweep(VISITS * len(values))
            new = []
            for value in values:
                entry = OWNED.get(key := id(value))
                if entry is None or self._is_past(entry.owner):
                    new.append(entry := self._add(value, is_own=False))
                elif self._is_barred(entry):
                    self._refuse(entry, path)
                elif entry.owner.identity != self.identity or entry.owner.cluster != self.cluster:
                    entry.is_shared = True
                    if key in entry.owner.borrowed:
                        entry.owner._shared.setdefault(entry, "self.state")
                elif entry.owner is not self:  # it has restarted
                    entry.owner, entry.is_own, self._ids[key] = self, False, None
                if not (entry.is_own and entry.owner is self):
                    self.borrowed[key] = entry
                    if entry.is_shared:
                        self._shared[entry] = path
            for entry in new:  # now that their members have entries
                entry.remember()

    def claim(self, values: list[object]) -> None:
        """The library has put these into the state, as by a load. The program may pass them on."""
        with _LOCK:
            _sweep(VISITS * len(values))
            for value in values:
                if id(value) not in OWNED:
                    self._add(value, is_own=True)

    def keep(self, ids: Iterable[int]) -> None:
        """Those of them that are borrowed need no copy, because they come from the state, or nothing else refers to them."""
        with _LOCK:
            for key in self.borrowed.keys() & ids:
                if OWNED.get(key) is (entry := self.borrowed.pop(key)) and not entry.is_shared:
                    self._add(entry.value, is_own=True)

    def has(self, key: int) -> bool:
        """Whether the value with this id is its own, or is borrowed now."""
        entry = OWNED.get(key)
        return entry is not None and (
            self.borrowed.get(key) is entry or (entry.is_own and entry.owner is self)
        )

    def check_shared(self) -> None:
        """Nobody knows who has changed a shared value, so none of those who have it may commit."""
        if self._shared:
            with _LOCK:
                for entry, path in list(self._shared.items()):
                    if not entry.is_unchanged():
                        self._refuse(entry, path)

    def return_borrowed(self) -> None:
        with _LOCK:
            self.borrowed, self._shared = {}, {}

    def may_take(self, ids: Iterable[int]) -> bool:
        return not any(map(self._is_barred, filter(None, map(OWNED.get, ids))))

    def of_others(self, values: Iterable[object]) -> list[object]:
        return [one for one in values if (entry := OWNED.get(id(one))) and self._is_rival(entry.owner)]

    def stop(self) -> None:
        """Call it when the state has been dropped. What the program still holds is examined again at the next stop."""
        self._is_stopped = True
        self.return_borrowed()
        with _LOCK:
            _STOPPED.append(self)
            for owner in list(_STOPPED):
                while owner._drop_free():
                    pass

    def _drop_free(self) -> bool:
        """Returns whether it has dropped a value, whose members may now be free."""
        before = len(self._ids)
        for key in list(self._ids):
            if key not in OWNED or OWNED[key].owner is not self:
                self._ids.pop(key, None)
            elif _is_free(key):
                _drop(key)
        return len(self._ids) < before

    def _add(self, value: object, *, is_own: bool) -> _Entry:
        OWNED[id(value)] = entry = _Entry(value, self, is_own=is_own)
        self._ids[id(value)] = None
        return entry

    def _refuse(self, entry: _Entry, path: str) -> None:
        entry.bar()
        self.shared_at = path
        if entry.owner.has(id(entry.value)):
            entry.owner.shared_at = entry.owner.shared_at or "self.state"

    def _is_barred(self, entry: _Entry) -> bool:
        is_contested = self._is_rival(entry.owner) or (
            entry.is_shared and entry.owner.cluster == self.cluster
        )
        return is_contested and not entry.is_unchanged()

    def _is_past(self, other: "Owner") -> bool:
        return other.cluster != self.cluster and not other._runs()

    def _is_rival(self, other: "Owner") -> bool:
        """An object of another cluster counts only while it runs, so that one test does not fail the next."""
        return other.identity != self.identity if other.cluster == self.cluster else other._runs()

    def _runs(self) -> bool:
        """A simulation may close its loop without stopping its objects."""
        if self._is_stopped or self._loop is None:
            return not self._is_stopped
        return (loop := self._loop()) is not None and not loop.is_closed()


def disown(values: Iterable[object]) -> None:
    """The program has no reference to these values, and the library is about to drop them."""
    with _LOCK:
        for value in values:
            _drop(id(value))


@contextmanager
def converting(value: object) -> Generator[None]:
    """The library gives the members of a value their declared types. That does not count as a change."""
    with _LOCK:
        entry = OWNED.get(id(value))
        was_unchanged = entry is not None and entry.is_unchanged()
        yield
        if entry is not None and was_unchanged:
            entry.remember()


def _members(value: Any) -> list[Any] | None:
    """None if a change cannot be seen in them, as in a `Table`, which a state connects to its store."""
    if (shape := shape_of(type(value))) is not None:
        return list(attributes(value, shape).values())
    if isinstance(value, dict) or type(value) is frozendict:
        return [*value, *value.values()]
    return list(value) if isinstance(value, list | deque | set | frozenset | tuple) else None


def _drop(key: int) -> None:
    if (entry := OWNED.pop(key, None)) is not None:
        entry.owner._ids.pop(key, None)
        entry.owner.borrowed.pop(key, None)


def _is_free(key: int) -> bool:
    return sys.getrefcount(OWNED[key].value) <= 2  # the entry, and the argument


def _sweep(visits: int) -> None:
    for _ in range(min(visits, len(OWNED))):
        if _is_free(key := next(iter(OWNED))):
            _drop(key)
        else:
            OWNED.move_to_end(key)
