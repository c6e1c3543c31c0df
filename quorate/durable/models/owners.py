"""A mutable value belongs to the state of one object.

Nothing notices `self.state.items = DEFAULTS` or `items.append(DEFAULT)` when it happens, and by the commit the message may have
changed that constant. So each mutable value that a program puts into a state gets an `Owner`. If another object puts it into its
state too, the open transactions of both fail, and nobody can put it into a state again.

The record is global, because a constant serves all nodes of its process, and outlasts their objects. A list has no weak
references. So a value is held here until nothing else refers to it, and it therefore cannot be assigned again.
"""

import sys
from collections import OrderedDict
from collections.abc import Iterable
from threading import RLock

SHARED = (
    "a mutable value in it was put into the states of two objects, so it may carry the changes of one into the other. If it "
    "comes from a constant, a default or a cache, assign copy.deepcopy(value) everywhere, or make it immutable"
)
VISITS = 4  # of `_sweep`, for each new value: nested values become free in successive rounds

OWNED: "OrderedDict[int, tuple[object, Owner, bool]]" = OrderedDict()
"""By id: each value, its owner, and whether another object has had it too."""

_LOCK = RLock()  # nodes may run in several threads


class Owner:
    """Stands for one object. Its `identity` is equal after a restart."""

    __slots__ = ("identity", "shared_at")

    def __init__(self, identity: object) -> None:
        self.identity = identity
        self.shared_at: str | None = None  # the path of a value for which the open transaction must fail

    def take(self, values: list[object], path: str) -> None:
        """The program has put these into the state."""
        with _LOCK:
            _sweep(VISITS * len(values))
            for value in values:
                _, owner, is_shared = OWNED.get(id(value), (None, self, False))
                if is_shared or owner.identity != self.identity:
                    OWNED[id(value)] = value, owner, True
                    self.shared_at = path
                    owner.shared_at = owner.shared_at or "self.state"
                else:
                    OWNED[id(value)] = value, self, False

    def may_take(self, ids: Iterable[int]) -> bool:
        entries = filter(None, map(OWNED.get, ids))
        return not any(is_shared or owner.identity != self.identity for _, owner, is_shared in entries)

    def of_others(self, values: Iterable[object]) -> list[object]:
        return [one for one in values if (entry := OWNED.get(id(one))) and entry[1].identity != self.identity]


def disown(values: Iterable[object]) -> None:
    """The program has no reference to these values, and the library is about to drop them."""
    with _LOCK:
        for value in values:
            OWNED.pop(id(value), None)


def _sweep(visits: int) -> None:
    for _ in range(min(visits, len(OWNED))):
        key = next(iter(OWNED))
        if sys.getrefcount(OWNED[key][0]) > 2:  # the entry, and the argument
            OWNED.move_to_end(key)
        else:
            del OWNED[key]
