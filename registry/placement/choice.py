"""Chooses the node for one singleton: consistent hashing with bounded loads, in which a singleton tends to stay. Pure.

The *pool* of a singleton is the set of nodes that export its class, meet its conditions and take singletons. Singletons with the
same pool are a *group*, and so are the partitions of one class. Pinned singletons do not count. Each node has a *share*
of a group, by its weight. The first of these rules that applies decides:

1. A pinned singleton goes to its node, if that is in the pool.
2. A singleton stays on a cordoned node. While the nodes have different versions, it stays on any node of its pool, and
   otherwise goes to one of the highest version. So a rolling deploy moves nothing back and forth.
3. A singleton that is kept apart goes to a node with the fewest of its siblings, and among those to the zone with the fewest.
4. A new singleton goes to the first node on the ring that has less than `FACTOR` times its share; one that has lost its node,
   to the first that has less than its share.
5. A singleton leaves a node that has more than `FACTOR` times its share. A node that has less than its share divided by `FACTOR` when the
   members change is filled up to its share, from nodes that have more than theirs.

A node on which a singleton did not start is left out, unless it started on none. An isolated node is in no pool of objects that
others call, unless no node that they can reach takes them.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import lru_cache
from math import ceil

from quorate.core import record
from quorate.core.values.address import has_no_port
from quorate.hashing import Key, Ring, encode, hash64
from quorate.registry.records.members import ANYWHERE, Member, Where
from quorate.registry.records.tally import Cohort

FACTOR = 1.25
WALK = 4  # nodes on the ring that are tried, before one of all that fit is picked

Pair = tuple[str, str]
"""The node that a singleton leaves, and the one that it moves to."""
Place = tuple[object, str | None]
"""The key of a group, and a node."""


@record(frozen=True, slots=True)
class PlacementInput:
    """A singleton, and everything that the store says about it.

    `key` is its name as the user has given it. `assigned` is the node that it has been assigned to since
    `assigned_revision` (0: never), and `owner` the live node that owns it now. `excluded` are nodes on which
    it did not start (`exclusions.py`), the one to try again first at the front. Singletons with the same `apart` are siblings.
    """

    name: bytes
    key: object
    kind: str
    pin: str | None = None
    want_revision: int = 0
    assigned: str | None = None
    assigned_revision: int = 0
    owner: str | None = None
    excluded: tuple[str, ...] = ()
    where: Where = ANYWHERE
    apart: str | None = None
    partition: bool = False

    @property
    def on_its_way(self) -> Pair | None:
        """The move that is in progress, if any."""
        if self.owner is None or self.assigned is None or self.owner == self.assigned:
            return None
        return self.owner, self.assigned


def placement_key(term: object, name: bytes) -> Key:
    """What the ring hashes: the name itself if possible, so that users can predict the node; else its encoded form."""
    if type(term) is str:
        return term
    try:
        encode(term)  # type: ignore[arg-type]  # `encode` raises if it is not a key
    except TypeError:
        return name
    return term  # type: ignore[return-value]  # it is a key


@lru_cache(maxsize=1000)
def version_order(version: str) -> tuple[tuple[int, int | str], ...]:
    """A key that sorts versions: "" < "1.9" < "1.10rc1" < "1.10" = "v1.10.0" < "1.10.1". What follows a "+" is ignored."""
    plain = re.sub(r"^v?([0-9]+(?:\.[0-9]+)*?)(?:\.0+)*(?!\.?[0-9])", r"\1", version.partition("+")[0])
    parts = [(2, int(one)) if one.isdecimal() else (0, one) for one in re.findall(r"\d+|[^\W\d_]+", plain)]
    return (*parts, (1, 0)) if parts else ()


class _Pool:
    """The nodes on which some singletons may run."""

    def __init__(self, suitable: Sequence[Member]) -> None:
        versions = {member.node: version_order(member.labels.version) for member in suitable}
        able = [member for member in suitable if not member.draining and not member.cordoned]
        highest = max((versions[member.node] for member in able), default=())
        self.weights = {member.node: member.weight for member in able}
        self.weight = sum(self.weights.values())
        self.zones = {member.labels.zone for member in able}
        self.cordoned = [member.node for member in suitable if member.cordoned and not member.draining]
        self.mixed = any(version != highest for version in versions.values())
        self.newest = dict.fromkeys(node for node in self.weights if versions[node] == highest)

    def takes(self, wanted: PlacementInput, node: str | None) -> bool:
        return node in self.weights and node not in wanted.excluded

    def keeps(self, wanted: PlacementInput) -> bool:
        """Whether the singleton can run on the node that it is assigned to."""
        node = wanted.assigned
        return (node in self.weights or node in self.cordoned) and node not in wanted.excluded


class _Group:
    """Singletons that are balanced together, and how many are assigned to each node."""

    def __init__(self) -> None:
        self.nodes: dict[bytes, str | None] = {}
        self.loads: Counter[str | None] = Counter()
        self.to_fill: dict[str, None] | None = None  # see rule 5; found when it is first needed


class Choice:
    """The rules of the module, for one set of members. It has to `count` all singletons before it can choose well."""

    def __init__(self, members: Mapping[str, Member], before: "Choice | None" = None) -> None:
        self._members = dict(sorted(members.items()))
        self._pools: dict[tuple[str, Where, bool], _Pool] = {}
        self._shared: dict[frozenset[str], _Pool] = {}  # by their nodes
        able = {
            name: one.weight
            for name, one in members.items()
            if one.weight > 0 and one.exports and not one.draining
        }
        self._ring: Ring = Ring(able) if before is None else before._ring.with_nodes(able)
        self._groups: dict[object, _Group] = defaultdict(_Group)  # siblings by their `apart`
        self._counted: dict[bytes, object] = {}  # the key of each singleton's group

    def count(self, wanted: PlacementInput, node: str | None) -> list[str]:
        """Record where a singleton is assigned. Returns the groups of siblings that this has changed."""
        key, before = self._group_key(wanted), self._counted.get(wanted.name)
        if before == key and self._groups[key].nodes[wanted.name] == node:
            return []
        changed = [] if before is None else self.forget(wanted.name)
        group = self._groups[key]
        self._counted[wanted.name], group.nodes[wanted.name] = key, node
        group.loads[node] += 1
        return changed if wanted.apart is None else [*changed, wanted.apart]

    def forget(self, name: bytes) -> list[str]:
        """The singleton is gone. Returns the same as `count`."""
        key = self._counted.pop(name, None)
        if key is None:
            return []
        group = self._groups[key]
        group.loads[group.nodes.pop(name)] -= 1
        if not group.nodes:
            del self._groups[key]
        return [key] if isinstance(key, str) else []

    @property
    def pools(self) -> int:
        """How many pools have been needed so far. Each has compared all members."""
        return len(self._pools)

    def place(self, name: bytes) -> Place | None:
        """Where the singleton is counted."""
        key = self._counted.get(name)
        return None if key is None else (key, self._groups[key].nodes[name])

    def siblings(self, apart: str) -> list[bytes]:
        return list(self._groups[apart].nodes) if apart in self._groups else []

    def may_stay(self, wanted: PlacementInput) -> bool:
        """Whether the singleton can run on the node that it is assigned to."""
        return self._pool(wanted).keeps(wanted)

    def share_a_pool(self, cohort: Cohort, other: Cohort) -> bool:
        pool = self._pool_of(cohort.kind, cohort.where, with_isolated=False)
        return pool is self._pool_of(other.kind, other.where, with_isolated=False)

    def goal(self, wanted: PlacementInput, *, rebalance: bool) -> str | None:
        """The node where a singleton should run, or None if there is none. It must be counted where it is assigned."""
        pool = self._pool(wanted)
        holder = wanted.assigned if pool.keeps(wanted) else None
        if wanted.pin is not None and pool.takes(wanted, wanted.pin):
            return wanted.pin
        if holder is not None and (pool.mixed or holder in pool.cordoned):
            return holder
        if wanted.assigned not in self._members and pool.takes(wanted, wanted.owner):
            return wanted.owner  # the target of its move is gone
        nodes: Collection[str] = pool.newest
        if wanted.excluded:
            fit = [node for node in pool.weights if node not in wanted.excluded]
            nodes = [node for node in nodes if node not in wanted.excluded] or fit
        if not nodes:
            return next((node for node in wanted.excluded if node in pool.weights), None)
        group = self._groups[self._counted[wanted.name]]
        if wanted.apart is not None:
            return self._apart(wanted, pool, group, nodes)
        if holder is None:
            return self._arrival(wanted, pool, group.loads.__getitem__, _movable(pool, group), nodes)
        return self._departure(wanted, pool, group, nodes, rebalance=rebalance) or holder

    def first_node(self, wanted: PlacementInput, loads: Sequence[Counter[str | None]]) -> str | None:
        """`goal` for a shard without an owner or siblings, if nothing is counted. The sum of `loads` is that of its group.

        Returns None also if it is pinned to a node that does not take it.
        """
        pool = self._pool(wanted)
        if wanted.pin is not None:
            return wanted.pin if pool.takes(wanted, wanted.pin) else None
        if pool.keeps(wanted):
            return wanted.assigned
        load, total = _summed(pool, loads)
        total += wanted.assigned is None
        return self._arrival(wanted, pool, load, total, pool.newest) if pool.newest else None

    def relief(self, wanted: PlacementInput, loads: Sequence[Counter[str | None]]) -> str | None:
        """Another node for a shard without a pin or siblings, if its own has too many. `loads` is as for `first_node`."""
        pool = self._pool(wanted)
        if pool.mixed or wanted.assigned not in pool.weights:
            return None
        return self._overflow(wanted, pool, *_summed(pool, loads), pool.newest)

    def _apart(
        self, wanted: PlacementInput, pool: _Pool, group: _Group, nodes: Collection[str]
    ) -> str | None:
        others = group.loads.copy()
        others[wanted.assigned] -= 1
        zones: Counter[str] = Counter()
        for node, load in others.items():
            if node is not None and node in self._members:
                zones[self._members[node].labels.zone] += load

        def crowding(node: str) -> tuple[float, int]:
            return others[node] / pool.weights[node], zones[self._members[node].labels.zone]

        here = crowding(wanted.assigned) if wanted.assigned is not None and wanted.assigned in nodes else None
        if here == (0, min(zones[zone] for zone in pool.zones)):
            return wanted.assigned  # the usual case, without a look at all nodes
        least = min(map(crowding, nodes))
        if here == least:
            return wanted.assigned
        return self._pick(wanted, nodes, lambda node: crowding(node) == least)

    def _arrival(
        self,
        wanted: PlacementInput,
        pool: _Pool,
        load: Callable[[str], int],
        total: int,
        nodes: Collection[str],
    ) -> str:
        """The node for a singleton that has none. A leave or a deploy fills nodes evenly, so that nothing has to move again."""
        weights = pool.weights
        limit = total / pool.weight * (FACTOR if wanted.assigned is None and not pool.mixed else 1)
        node = self._pick(wanted, nodes, lambda node: load(node) < limit * weights[node])
        if node is None:  # only nodes that are left out have room
            more = total / sum(weights[node] for node in nodes)
            node = self._pick(wanted, nodes, lambda node: load(node) < more * weights[node])
        return node or next(iter(nodes))

    def _departure(
        self, wanted: PlacementInput, pool: _Pool, group: _Group, nodes: Collection[str], *, rebalance: bool
    ) -> str | None:
        """The node that a singleton should move to for the sake of balance, if any."""
        assert wanted.assigned is not None
        total, loads = _movable(pool, group), group.loads

        def share(node: str) -> float:
            return total * pool.weights[node] / pool.weight

        if rebalance and group.to_fill is None:
            # Each node gets its part of the singletons that are still to arrive.
            arriving = 1 - sum(loads[node] for node in pool.weights) / total
            group.to_fill = dict.fromkeys(
                node for node in pool.weights if loads[node] < share(node) * (1 / FACTOR - arriving)
            )
        node = None
        if rebalance and group.to_fill and loads[wanted.assigned] > share(wanted.assigned):
            node = self._pick(
                wanted, group.to_fill, lambda node: node in nodes and loads[node] + 1 <= share(node)
            )
        return node or self._overflow(wanted, pool, loads.__getitem__, total, nodes)

    def _overflow(
        self,
        wanted: PlacementInput,
        pool: _Pool,
        load: Callable[[str], int],
        total: int,
        nodes: Collection[str],
    ) -> str | None:
        """A node with less than its share, if the singleton's own has more than `FACTOR` times its share."""
        assert wanted.assigned is not None
        weights = pool.weights
        if load(wanted.assigned) <= ceil(FACTOR * (total * weights[wanted.assigned] / pool.weight)):
            return None
        return self._pick(wanted, nodes, lambda node: load(node) < total * weights[node] / pool.weight)

    def _pick(
        self, wanted: PlacementInput, nodes: Collection[str], fits: Callable[[str], bool]
    ) -> str | None:
        """One of the nodes that fit. Different singletons pick different ones."""
        key = placement_key(wanted.key, wanted.name)
        for count in (1, WALK):
            for node in self._ring.owners(key, count):
                if node in nodes and fits(node):
                    return node
        fitting = [node for node in nodes if fits(node)]
        return fitting[hash64(wanted.name) % len(fitting)] if fitting else None

    def _group_key(self, wanted: PlacementInput) -> object:
        pool = self._pool(wanted)
        if wanted.apart is not None:
            return wanted.apart
        pinned = wanted.pin is not None and pool.takes(wanted, wanted.pin)
        return pool, pinned, wanted.kind if wanted.partition else None

    def _pool(self, wanted: PlacementInput) -> _Pool:
        """Isolated nodes are left out, unless the singleton would have no other."""
        pool = self._pool_of(wanted.kind, wanted.where, with_isolated=False)
        if wanted.excluded and all(node in wanted.excluded for node in pool.weights):
            return self._pool_of(wanted.kind, wanted.where, with_isolated=True)
        return pool

    def _pool_of(self, kind: str, where: Where, *, with_isolated: bool) -> _Pool:
        pool = self._pools.get(key := (kind, where, with_isolated))
        if pool is None:
            suitable = [one for one in self._members.values() if one.suits(kind, where)]
            reached = [one for one in suitable if with_isolated or not one.gives_up(kind)]
            if any(one.takes(kind, where) and not has_no_port(one.node) for one in reached):
                suitable = reached
            nodes = frozenset(member.node for member in suitable)
            pool = self._shared.get(nodes) or _Pool(suitable)
            self._pools[key] = self._shared[nodes] = pool
        return pool


def _summed(pool: _Pool, loads: Sequence[Counter[str | None]]) -> tuple[Callable[[str], int], int]:
    """The load of each node, and the number of singletons that the nodes of the pool share."""

    def load(node: str) -> int:
        return sum([some.get(node, 0) for some in loads])

    return load, sum(map(Counter.total, loads)) - sum(map(load, pool.cordoned))


def _movable(pool: _Pool, group: _Group) -> int:
    """The number of singletons that the nodes of the pool share."""
    return len(group.nodes) - sum(map(group.loads.__getitem__, pool.cordoned))
