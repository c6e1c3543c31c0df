"""Chooses the node for one singleton: consistent hashing with bounded loads, in which a singleton tends to stay. Pure.

The *pool* of a singleton are the nodes that export its class, meet its conditions and take singletons. Singletons with the
same pool are a *group*, and so are the partitions of one class. Each node has a *share* of a group, by its weight. The
first of these rules that applies decides:

1. A pinned singleton goes to its node, if that is in the pool.
2. A singleton stays on a cordoned node. While the nodes have different versions, it stays on any node of its pool, and
   otherwise goes to one of the highest version. So a rolling deploy moves nothing back and forth.
3. A singleton that is kept apart goes to a node with the fewest of its siblings, and among those to the zone with the fewest.
4. A singleton without a node goes where the ring says, unless that node has `FACTOR` times its share.
5. A singleton leaves a node that has more than that. A node that has less than its share divided by `FACTOR` when
   nodes come or go is filled up to its share, with singletons that the ring places there.

A node on which a singleton did not start is left out, unless it started on none.
"""

import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from math import ceil

from quorate.core import record
from quorate.hashing import Key, Ring, hash64
from quorate.registry.records.members import ANYWHERE, Member, Where

FACTOR = 1.25

Pair = tuple[str, str]
"""The node that a singleton leaves, and the one that it moves to."""


@record(frozen=True, slots=True)
class PlacementInput:
    """A singleton, and everything that the store says about it.

    `key` is what the ring hashes. `assigned` is the node that it has been assigned to since
    `assigned_revision` (0: never), and `owner` the live node that owns it now. `excluded` are nodes on which
    it did not start (`exclusions.py`), the one to try again first at the front. Singletons with the same `apart` are siblings.
    """

    name: bytes
    key: Key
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


def version_order(version: str) -> list[tuple[int, int | str]]:
    """A key that sorts versions: "" < "1.9" < "1.10rc1" < "1.10" < "1.10.1". What follows a "+" is ignored."""
    parts = re.findall(r"[0-9]+|[^\W\d_]+", version.partition("+")[0])
    order: list[tuple[int, int | str]] = [(2, int(one)) if one.isdecimal() else (0, one) for one in parts]
    return [*order, (1, 0)] if order else []


class _Pool:
    """The nodes on which some singletons may run. `before` is a similar ring, from which the new one is made quickly."""

    def __init__(self, suitable: Sequence[Member], before: Ring) -> None:
        versions = {member.node: version_order(member.labels.version) for member in suitable}
        able = [member for member in suitable if not member.draining and not member.cordoned]
        highest = max((versions[member.node] for member in able), default=[])
        self.weights = {member.node: member.weight for member in able}
        self.weight = sum(self.weights.values())
        self.cordoned = [member.node for member in suitable if member.cordoned and not member.draining]
        self.mixed = any(version != highest for version in versions.values())
        self.newest = sorted(node for node in self.weights if versions[node] == highest)
        self.ring = before.with_nodes({node: self.weights[node] for node in self.newest})


class _Group:
    """Singletons that are balanced together, and how many are assigned to each node."""

    def __init__(self) -> None:
        self.nodes: dict[bytes, str | None] = {}
        self.loads: Counter[str | None] = Counter()
        self.to_fill: set[str] | None = None  # see rule 5; found when it is first needed


class Choice:
    """The rules of the module, for one set of members. It has to `count` all singletons before it can choose well."""

    def __init__(self, members: Mapping[str, Member], before: "Choice | None" = None) -> None:
        self._members = members
        self._pools: dict[tuple[str, Where], _Pool] = {}
        self._shared: dict[frozenset[str], _Pool] = {}  # by their nodes
        self._rings: dict[str, Ring] = dict(before._rings) if before is not None else {}  # by class
        self._groups: dict[object, _Group] = {}  # siblings by their `apart`
        self._counted: dict[bytes, object] = {}  # the key of each singleton's group

    def count(self, wanted: PlacementInput, node: str | None) -> list[str]:
        """Record where a singleton is assigned. Returns the groups of siblings that this has changed."""
        key = self._group_key(wanted)
        if self._counted.get(wanted.name) == key and self._groups[key].nodes[wanted.name] == node:
            return []
        changed = self.forget(wanted.name)
        group = self._groups.get(key)
        if group is None:
            group = self._groups[key] = _Group()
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

    def siblings(self, apart: str) -> list[bytes]:
        return list(self._groups[apart].nodes) if apart in self._groups else []

    def may_stay(self, wanted: PlacementInput) -> bool:
        """Whether the singleton can run on the node that it is assigned to."""
        pool, node = self._pool(wanted), wanted.assigned
        return (node in pool.weights or node in pool.cordoned) and node not in wanted.excluded

    def goal(self, wanted: PlacementInput, *, rebalance: bool) -> str | None:
        """The node where a singleton should run, or None if there is none. It must be counted where it is assigned."""
        pool = self._pool(wanted)
        holder = wanted.assigned if self.may_stay(wanted) else None
        if wanted.pin in pool.weights and wanted.pin not in wanted.excluded:
            return wanted.pin
        if holder is not None and (pool.mixed or holder in pool.cordoned):
            return holder
        nodes = pool.newest
        if wanted.excluded:
            fit = [node for node in sorted(pool.weights) if node not in wanted.excluded]
            nodes = [node for node in nodes if node not in wanted.excluded] or fit
        if not nodes:
            return next((node for node in wanted.excluded if node in pool.weights), None)
        group = self._groups[self._counted[wanted.name]]
        if wanted.apart is not None:
            return self._apart(wanted, pool, group, nodes)
        if holder is None:
            return _arrival(wanted, pool, group, nodes)
        return _departure(wanted, pool, group, nodes, rebalance=rebalance) or holder

    def _apart(self, wanted: PlacementInput, pool: _Pool, group: _Group, nodes: list[str]) -> str:
        others = group.loads.copy()
        others[wanted.assigned] -= 1
        zones: Counter[str] = Counter()
        for node, load in others.items():
            if node is not None and node in self._members:
                zones[self._members[node].labels.zone] += load
        crowding = {
            node: (others[node] / pool.weights[node], zones[self._members[node].labels.zone])
            for node in nodes
        }
        least = min(crowding.values())
        if wanted.assigned is not None and crowding.get(wanted.assigned) == least:
            return wanted.assigned
        return _pick(wanted, pool, nodes, lambda node: crowding[node] == least) or nodes[0]

    def _group_key(self, wanted: PlacementInput) -> object:
        if wanted.apart is not None:
            return wanted.apart
        return (self._pool(wanted), wanted.kind) if wanted.partition else self._pool(wanted)

    def _pool(self, wanted: PlacementInput) -> _Pool:
        pool = self._pools.get((wanted.kind, wanted.where))
        if pool is None:
            suitable = [one for one in self._members.values() if one.suits(wanted.kind, wanted.where)]
            nodes = frozenset(member.node for member in suitable)
            pool = self._shared.get(nodes) or _Pool(suitable, self._rings.get(wanted.kind, _EMPTY))
            self._pools[wanted.kind, wanted.where] = self._shared[nodes] = pool
            self._rings[wanted.kind] = pool.ring
        return pool


_EMPTY = Ring(())


def _movable(pool: _Pool, group: _Group) -> int:
    """The number of singletons that the nodes of the pool share."""
    return len(group.nodes) - sum(group.loads[node] for node in pool.cordoned)


def _arrival(wanted: PlacementInput, pool: _Pool, group: _Group, nodes: list[str]) -> str:
    """The node for a singleton that has none. In a deploy, each new node is filled to its share, so that it can keep that."""
    total, loads, weights = _movable(pool, group), group.loads, pool.weights
    limit = total / pool.weight * (1 if pool.mixed else FACTOR)
    node = _pick(wanted, pool, nodes, lambda node: loads[node] < limit * weights[node])
    if node is None:  # the nodes that are left out have the room
        more = total / sum(weights[node] for node in nodes)
        node = _pick(wanted, pool, nodes, lambda node: loads[node] < more * weights[node])
    return node or nodes[0]


def _departure(
    wanted: PlacementInput, pool: _Pool, group: _Group, nodes: list[str], *, rebalance: bool
) -> str | None:
    """The node that a singleton should move to for the sake of balance, if any."""
    assert wanted.assigned is not None
    total, loads = _movable(pool, group), group.loads

    def share(node: str) -> float:
        return total * pool.weights[node] / pool.weight

    if rebalance and group.to_fill is None:
        group.to_fill = {node for node in pool.weights if loads[node] < share(node) / FACTOR}
    if loads[wanted.assigned] > ceil(FACTOR * share(wanted.assigned)):
        return _pick(wanted, pool, nodes, lambda node: loads[node] < share(node))
    if rebalance and group.to_fill and loads[wanted.assigned] > share(wanted.assigned):
        node = pool.ring.owner(wanted.key)
        if node in group.to_fill and node not in wanted.excluded and loads[node] + 1 <= share(node):
            return node
    return None


def _pick(wanted: PlacementInput, pool: _Pool, nodes: list[str], fits: Callable[[str], bool]) -> str | None:
    """One of the nodes that fit: that of the ring if possible. Different singletons pick different ones."""
    node = pool.ring.owner(wanted.key)
    if node is not None and node not in wanted.excluded and fits(node):
        return node
    fitting = [node for node in nodes if fits(node)]
    return fitting[hash64(wanted.name) % len(fitting)] if fitting else None
