"""With which few nodes a member of a large cluster stays linked, and which of them leads towards any other. Pure.

The hash of its name gives each node a position on a circle. Level k of the ring has only the nodes whose last k bits equal
this node's, and on each level its neighbours are the next node in either direction (a skip graph; Aspnes and Shah, 2003).
So both ends of a link want it, a node has at most two neighbours on each of `LEVELS`, and a new member changes only a few links.

A message goes to the neighbour that is closest to its receiver. Each hop shortens the distance, so it cannot circle, whatever
the nodes know of each other.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import pairwise

from quorate.hashing import hash64

LEVELS = 12
_CIRCLE = 2**64


@lru_cache(maxsize=2**15)
def position(name: str) -> int:
    return hash64(name)


class Ring:
    """The other nodes that pass messages on, as the node `own` knows them."""

    def __init__(self, own: str) -> None:
        self._own = own
        self._names: set[str] = set()
        self._levels: list[list[str]] = [[] for _ in range(LEVELS)]  # each sorted by position

    def __len__(self) -> int:
        return len(self._names)

    def __contains__(self, name: str) -> bool:
        return name in self._names

    def add(self, name: str) -> None:
        if name not in self._names:
            self._names.add(name)
            for level in self._levels_of(name):
                insort(level, name, key=position)

    def discard(self, name: str) -> None:
        if name in self._names:
            self._names.remove(name)
            for level in self._levels_of(name):
                level.remove(name)

    def neighbours(self) -> list[str]:
        found: dict[str, None] = {}
        for level in filter(None, self._levels):
            after = bisect_left(level, position(self._own), key=position)
            found[level[after - 1]] = found[level[after % len(level)]] = None
        return list(found)

    def _levels_of(self, name: str) -> list[list[str]]:
        differing = position(name) ^ position(self._own) | 1 << LEVELS
        return self._levels[: (differing & -differing).bit_length()]


class Routes:
    """Divides the circle among the node `own` and some of its neighbours. Each gets the positions to which it is closest."""

    def __init__(self, own: str, neighbours: Iterable[str]) -> None:
        names = sorted([own, *neighbours], key=position)
        points = [position(names[-1]) - _CIRCLE, *map(position, names), position(names[0]) + _CIRCLE]
        self._hops = [names[-1], *names, names[0]]
        self._ends = [(one + other) // 2 for one, other in pairwise(points)] + [_CIRCLE * 2]

    def hop(self, receiver: str) -> str:
        """The next node on the way. It is `own` if no neighbour is closer."""
        return self._hops[bisect_left(self._ends, position(receiver))]

    def split(self, receivers: Sequence[str]) -> Iterator[tuple[str, slice]]:
        """The next nodes, each with its share of the receivers. These must be sorted by position."""
        start = 0
        while start < len(receivers):
            number = bisect_left(self._ends, position(receivers[start]))
            end = bisect_right(receivers, self._ends[number], start + 1, key=position)
            yield self._hops[number], slice(start, end)
            start = end
