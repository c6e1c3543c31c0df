"""Paces the assignments of the partitions of entities that a node leaves behind. Pure.

There may be tens of thousands. If all were assigned together, every queue of the other nodes would be seconds long. So each node
gets only `AT_ONCE` at a time. A caller does not wait here, because it appoints an owner itself (`singletons/appointments.py`).

Those without work are released instead (`singletons/vacancy.py`), at the same pace.
A node that stops releases or assigns them itself (`singletons/exodus.py`).
"""

from collections import Counter, OrderedDict
from collections.abc import Callable

from quorate.registry.records.keys import holds_singletons, is_partition
from quorate.registry.records.singleton_records import SingletonSpec

from .placement import Assign

AT_ONCE = 120
LOOKED_AT = 500  # assignments in one call
PATIENCE_S = 1.0  # after which a partition that still has no new owner no longer counts


def is_on_demand(name: bytes, want: SingletonSpec) -> bool:
    """Whether this is a partition of entities that may run anywhere."""
    return is_partition(name) and not holds_singletons(name) and not want.is_placed


class Takeovers:
    """`applies(assign)` says whether an assignment that has waited is still needed."""

    def __init__(self, applies: Callable[[Assign], bool]) -> None:
        self._applies = applies
        self._waiting: dict[str, OrderedDict[bytes, Assign]] = {}  # by node
        self._under_way: OrderedDict[bytes, tuple[str, float]] = (
            OrderedDict()
        )  # the node, and until when it counts
        self._counts: Counter[str] = Counter()

    def add(self, assign: Assign) -> None:
        self._waiting.setdefault(assign.node, OrderedDict())[assign.name] = assign

    def clear(self) -> None:
        """Forget what waits, because all is planned again."""
        self._waiting = {}

    def ended(self, name: bytes) -> None:
        """A partition has its new owner, or needs none."""
        if (found := self._under_way.pop(name, None)) is not None:
            self._counts[found[0]] -= 1
        if not self._under_way:
            self._counts.clear()

    def has_next(self) -> bool:
        return any(self._counts[node] < AT_ONCE for node in self._waiting)

    def next(self, now: float) -> list[Assign]:
        """Return some of the assignments whose turn has come."""
        while self._under_way and next(iter(self._under_way.values()))[1] <= now:
            self.ended(next(iter(self._under_way)))
        found, left = list[Assign](), LOOKED_AT
        for node, waiting in list(self._waiting.items()):
            while waiting and left and self._counts[node] < AT_ONCE:
                left -= 1
                name, assign = waiting.popitem(last=False)
                if self._applies(assign):
                    self.ended(name)
                    self._under_way[name] = node, now + PATIENCE_S
                    self._counts[node] += 1
                    found.append(assign)
            if not waiting:
                del self._waiting[node]
        return found
