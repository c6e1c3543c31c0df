"""A mutable value belongs to the state of one object.

Nothing notices `self.state.items = DEFAULTS` or `items.append(DEFAULT)` when it happens, and by the commit the message may have
changed that constant. So each mutable value of a state gets an `Owner`. If another object puts it into its
state too, the open transactions of both fail, and nobody in that cluster can put it into a state again.

The record is global, because a constant serves all nodes of its process, and outlasts their objects. A list has no weak
references. So a value is held here until nothing else refers to it, and it therefore cannot be assigned again.
"""

import sys
from asyncio import AbstractEventLoop
from collections import OrderedDict, deque
from collections.abc import Iterable
from threading import RLock
from weakref import ref

SHARED = (
    "a mutable value in it was put into the states of two objects, so it may carry the changes of one into the other. If it "
    "comes from a constant, a default or a cache, assign copy.deepcopy(value) everywhere, or make it immutable"
)
VISITS = 4  # of `_sweep`, for each new value: nested values become free in successive rounds

OWNED: "OrderedDict[int, tuple[object, Owner, bool]]" = OrderedDict()
"""By id: each value, its owner, and whether another object has had it too."""

_STOPPED: "deque[Owner]" = deque(maxlen=2)  # the last ones
_LOCK = RLock()  # nodes may run in several threads


class Owner:
    """Stands for one object. Its `identity` in its `cluster` is equal after a restart."""

    __slots__ = ("_ids", "_is_stopped", "_loop", "cluster", "identity", "shared_at")

    def __init__(
        self, identity: object, cluster: object = None, loop: AbstractEventLoop | None = None
    ) -> None:
        self.identity, self.cluster = identity, cluster
        self.shared_at: str | None = None  # the path of a value for which the open transaction must fail
        self._ids: dict[int, None] = {}  # of its entries in `OWNED`
        self._is_stopped = False
        self._loop = None if loop is None else ref(loop)

    def take(self, values: list[object], path: str) -> None:
        """The program has put these into the state."""
        with _LOCK:
            _sweep(VISITS * len(values))
            for value in values:
                if (entry := OWNED.get(id(value))) is not None and self._is_barred(entry):
                    OWNED[id(value)] = value, entry[1], True
                    self.shared_at = path
                    entry[1].shared_at = entry[1].shared_at or "self.state"
                else:
                    OWNED[id(value)] = value, self, False
                    self._ids[id(value)] = None

    def claim(self, values: list[object]) -> None:
        """The library has put these into the state, as by a load. The program may pass them on."""
        with _LOCK:
            _sweep(VISITS * len(values))
            for value in values:
                if id(value) not in OWNED:
                    OWNED[id(value)] = value, self, False
                    self._ids[id(value)] = None

    def may_take(self, ids: Iterable[int]) -> bool:
        return not any(map(self._is_barred, filter(None, map(OWNED.get, ids))))

    def of_others(self, values: Iterable[object]) -> list[object]:
        return [one for one in values if (entry := OWNED.get(id(one))) and self._is_rival(entry[1])]

    def stop(self) -> None:
        """Call it when the state has been dropped. What the program still holds is examined again at the next stop."""
        self._is_stopped = True
        with _LOCK:
            _STOPPED.append(self)
            for owner in list(_STOPPED):
                while owner._drop_free():
                    pass

    def _drop_free(self) -> bool:
        """Returns whether it has dropped a value, whose members may now be free."""
        before = len(self._ids)
        for key in list(self._ids):
            if key not in OWNED or OWNED[key][1] is not self:
                self._ids.pop(key, None)
            elif _is_free(key):
                _drop(key)
        return len(self._ids) < before

    def _is_barred(self, entry: "tuple[object, Owner, bool]") -> bool:
        _, owner, is_shared = entry
        return self._is_rival(owner) or (is_shared and owner.cluster == self.cluster)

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


def _drop(key: int) -> None:
    if (entry := OWNED.pop(key, None)) is not None:
        entry[1]._ids.pop(key, None)


def _is_free(key: int) -> bool:
    return sys.getrefcount(OWNED[key][0]) <= 2  # the entry, and the argument


def _sweep(visits: int) -> None:
    for _ in range(min(visits, len(OWNED))):
        if _is_free(key := next(iter(OWNED))):
            _drop(key)
        else:
            OWNED.move_to_end(key)
