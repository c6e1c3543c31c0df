"""The consistent-hash ring, which also places the singletons of a cluster.

Each node has several points on a circle of 2**64 positions, in proportion to its weight. A key belongs to the
node with the first point at or after the key's own position.
"""

from bisect import bisect_left
from collections.abc import Iterable, Mapping
from itertools import groupby

from .encoding import Key, hash64, hashes_of
from .placement import Placement, named

POINTS_PER_WEIGHT = 160  # gives a standard deviation of about 8 % of a node's share
MAX_POINTS = 65_536  # per node
WEIGHT_LIMIT = MAX_POINTS / POINTS_PER_WEIGHT  # of a node


class Ring(Placement):
    """A consistent-hash ring with virtual nodes and weights (Karger and others, 1997).

    * Balance: with the default number of points, the shares of equal nodes differ by about 8 % (standard deviation).
    * Moves: when a node joins, leaves or gets another weight, keys move only to it or from it.
    * Cost: a look-up takes less than 1 µs, with any number of nodes. To add a node takes some 0.1 ms.

    Choose it unless one of the others fits better.
    """

    __slots__ = ("_nodes", "_owners", "_points", "_points_per_weight")

    def __init__(
        self, nodes: Iterable[str] | Mapping[str, float], *, points_per_weight: int = POINTS_PER_WEIGHT
    ) -> None:
        """`nodes`: names (weight 1 each), or a mapping from name to weight.

        `points_per_weight` is the number of virtual nodes per unit of weight. It must be the same wherever the
        same ring is computed. Raises `ValueError` for a weight that is negative, infinite or too large.
        """
        weights = named(nodes)
        if points_per_weight < 1:
            raise ValueError(f"points_per_weight must be at least 1, not {points_per_weight}")
        self._points_per_weight = points_per_weight
        self._place([], weights, weights)

    def with_nodes(self, weights: Mapping[str, float]) -> "Ring":
        """The ring over these nodes, made from this one. Only nodes that are new, or have a new weight, are hashed.

        Raises `ValueError` like the constructor.
        """
        before = dict(self._nodes)
        if before == weights:
            return self
        new = {node: weight for node, weight in weights.items() if before.get(node) != weight}
        placed = list(zip(self._points, self._owners, strict=True))
        if new.keys() & before.keys() or before.keys() - weights.keys():
            kept = weights.keys() - new.keys()
            placed = [place for place in placed if place[1] in kept]
        ring = Ring.__new__(Ring)
        ring._points_per_weight = self._points_per_weight
        ring._place(placed, new, weights)
        return ring

    def _place(
        self, placed: list[tuple[int, str]], new: Mapping[str, float], weights: Mapping[str, float]
    ) -> None:
        for node, weight in new.items():
            count = _point_count(node, weight, self._points_per_weight)
            placed.extend((point, node) for point in hashes_of(node, count))
        placed.sort()  # if two nodes share a point, the smaller name comes first everywhere
        self._points = [point for point, _ in placed]
        self._owners = [node for _, node in placed]
        self._nodes = tuple(sorted(weights.items()))

    @property
    def nodes(self) -> dict[str, float]:
        return dict(self._nodes)

    def owner(self, key: Key) -> str | None:
        if not self._points:
            return None
        return self._owners[bisect_left(self._points, hash64(key)) % len(self._points)]

    def owners(self, key: Key, count: int) -> list[str]:
        found: list[str] = []
        size, count = len(self._points), min(count, len(self._nodes))
        if count <= 0 or not size:
            return found
        start = bisect_left(self._points, hash64(key))
        for step in range(size):
            node = self._owners[(start + step) % size]
            if node not in found:
                found.append(node)
                if len(found) == count:
                    break
        return found

    def arcs(self, steps: int) -> list[tuple[str, int]]:
        """For a drawing: the owners of `steps` evenly spaced places, as pairs of a node and how many it has in a row."""
        if not self._points:
            return []
        places = (bisect_left(self._points, step * 2**64 // steps) for step in range(steps))
        owners = (self._owners[place % len(self._points)] for place in places)
        return [(node, len(list(run))) for node, run in groupby(owners)]

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Ring) and (self._nodes, self._points) == (other._nodes, other._points)

    def __hash__(self) -> int:
        return hash((self._nodes, len(self._points)))


def _point_count(node: str, weight: float, points_per_weight: int) -> int:
    """The number of points of a node: at least one for any weight above zero. Raises `ValueError`."""
    if not 0 <= weight * points_per_weight <= MAX_POINTS:
        limit = MAX_POINTS / points_per_weight
        raise ValueError(f"the weight of {node} must be between 0 and {limit:g}, not {weight!r}")
    return max(1, round(weight * points_per_weight)) if weight else 0
