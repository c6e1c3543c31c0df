"""Plans which node each singleton is assigned to. Pure.

The store is the authority. A `Planner` returns the changes that a controller should try. Each is guarded by
the revisions from which it was planned. So any number of controllers may act on any views, however old; the
worst result is a refused change.

A singleton without a live node is assigned immediately. A running one is moved if its pin, the drain of its
node or the ring requires another node:

* For each pair of nodes, at most `max_moves` singletons move from one to the other at a time, or one in 500 of
  all singletons if that is more. A move that takes longer than `patience_s` continues but no longer counts, so a singleton that
  cannot move does not delay the others.
* A singleton is not placed on a node on which it did not start, unless it started on none.
* Drains and pins come before the ring, which waits until no node has joined or left for `settle_s`.

The planner considers only singletons for which something has changed. When the members have changed, it
considers all of them, a slice at a time. `tests/registry/placement/placement_model.py` has the same rules as
one function over the complete state.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from itertools import islice

from quorate.core import record
from quorate.hashing import Key, Ring
from quorate.registry.records.members import Member

MAX_MOVES = 8
SETTLE_S = 5.0  # so that a cluster in trouble recovers first
ONE_IN = 500  # of all singletons may move between two nodes at a time, if that is more than `max_moves`
PATIENCE_S = 3.0
SLICE = 500  # singletons considered in one go: a few milliseconds

Pair = tuple[str, str]
"""The node that a singleton leaves, and the one that it moves to."""


@record(frozen=True, slots=True)
class PlacementInput:
    """A singleton, and everything that the store says about it.

    `key` is what the ring hashes. `assigned` is the node that it has been assigned to since
    `assigned_revision` (0: never), and `owner` the live node that owns it now. `excluded` are nodes on which
    it did not start (`exclusions.py`), the one to try again first at the front.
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

    @property
    def on_its_way(self) -> Pair | None:
        """The move that is in progress, if any."""
        if self.owner is None or self.assigned is None or self.owner == self.assigned:
            return None
        return self.owner, self.assigned


@record(frozen=True, slots=True)
class Assign:
    """Assign a singleton to `node`, if neither its spec nor its assignment has changed since the plan."""

    name: bytes
    node: str
    want_revision: int
    assigned_revision: int


class Rings:
    """Where the ring places each class. Classes that can run on the same nodes share one ring.

    `before` has the rings over the previous members, from which new ones are made quickly.
    """

    def __init__(self, members: Mapping[str, Member], before: "Rings | None" = None) -> None:
        self._members = members
        self._by_kind: dict[str, Ring] = {}
        self._rings: dict[frozenset[str], Ring] = {}
        self._before: dict[str, Ring] = {**before._before, **before._by_kind} if before is not None else {}

    def goal(self, wanted: PlacementInput) -> tuple[str | None, bool]:
        """The node where a singleton should run (None: there is none), and whether its pin determined that."""
        pinned = self._members.get(wanted.pin) if wanted.pin is not None else None
        if pinned is not None and pinned.takes(wanted.kind) and pinned.node not in wanted.excluded:
            return pinned.node, True
        ring = self._ring(wanted.kind)
        if not wanted.excluded:
            return ring.owner(wanted.key), False
        able = ring.owners(wanted.key, len(wanted.excluded) + 1)
        for node in able:
            if node not in wanted.excluded:
                return node, False
        return next((node for node in wanted.excluded if node in able), None), False

    def _ring(self, kind: str) -> Ring:
        ring = self._by_kind.get(kind)
        if ring is None:
            able = {name: member.weight for name, member in self._members.items() if member.takes(kind)}
            ring = self._rings.get(frozenset(able))
            if ring is None:
                ring = self._rings[frozenset(able)] = self._before.get(kind, _EMPTY).with_nodes(able)
            self._by_kind[kind] = ring
        return ring


_EMPTY = Ring(())


class Planner:
    """Finds the assignments to write, a slice at a time. `look` reads a singleton, or returns None if it is
    not wanted any more.
    """

    def __init__(
        self,
        look: Callable[[bytes], PlacementInput | None],
        *,
        max_moves: int = MAX_MOVES,
        settle_s: float = SETTLE_S,
        patience_s: float = PATIENCE_S,
    ) -> None:
        self._look = look
        self._max_moves = self._move_limit = max_moves
        self._settle_s = settle_s
        self._patience_s = patience_s
        self._members: Mapping[str, Member] = {}
        self._rings = Rings({})
        self._quiet_at = 0.0
        self._due: dict[bytes, None] = {}  # singletons to consider
        self._rest: list[bytes] = []  # those to consider because the members have changed
        self._moves: dict[bytes, Pair] = {}  # moves in progress
        self._counted: dict[bytes, float] = {}  # moves that count, and since when; the oldest first
        self._counts: Counter[Pair] = Counter()
        # Moves that wait, by urgency: first those for drains and pins, then those for the ring.
        self._waiting: tuple[dict[Pair, dict[bytes, Assign]], ...] = ({}, {})
        self._queued: dict[bytes, tuple[int, Pair]] = {}  # where in `_waiting` a singleton is
        self._open: dict[Pair, None] = {}  # pairs that may have room for a waiting move

    def members_changed(self, members: Mapping[str, Member], names: Iterable[bytes], now: float) -> None:
        """A node joined or left, or its member record changed: consider all singletons again."""
        self._members = dict(members)
        self._rings = Rings(self._members, self._rings)
        self._quiet_at = now + self._settle_s
        names = list(names)
        if self._max_moves:
            self._move_limit = max(self._max_moves, len(names) // ONE_IN)
        self._rest = [*self._queued, *self._moves, *names]  # some may not be wanted any more

    def changed(self, name: bytes) -> None:
        """The spec, the assignment or the owner of a singleton has changed, or an assignment was not written."""
        self._due[name] = None

    def next(self, now: float) -> list[Assign]:
        """Consider the next slice, and return what to assign now."""
        self._forget_slow_moves(now)
        names = list(islice(self._due, SLICE))
        for name in names:
            del self._due[name]
        if self._rest:
            cut = max(0, len(self._rest) - SLICE + len(names))
            names = list(dict.fromkeys([*names, *self._rest[cut:]]))
            del self._rest[cut:]
        found = [assign for name in names if (assign := self._consider(name, now))]
        # Until all have been considered, the waiting moves may be based on the previous members.
        return found if self._rest else found + self._admit(now)

    def looked_at_all(self) -> bool:
        """Whether nothing is left to consider for now."""
        return not self._due and not self._rest

    def _consider(self, name: bytes, now: float) -> Assign | None:
        """Consider one singleton. Returns its assignment, or None if it waits for its turn to move, or stays
        where it is.
        """
        self._unqueue(name)
        wanted = self._look(name)
        self._count(name, wanted.on_its_way if wanted is not None else None, now)
        goal, pinned = self._rings.goal(wanted) if wanted is not None else (None, False)
        if wanted is None or goal is None or goal == wanted.assigned:
            return None
        assign = Assign(name, goal, wanted.want_revision, wanted.assigned_revision)
        holder = self._members.get(wanted.assigned or "")
        if holder is None:
            return assign
        fit = holder.takes(wanted.kind) and holder.node not in wanted.excluded
        if not fit and wanted.owner != wanted.assigned:
            return assign  # it does not run there, and cannot
        self._queue(name, 0 if pinned or not fit else 1, (wanted.owner or holder.node, goal), assign)
        return None

    # Moves in progress

    def _count(self, name: bytes, pair: Pair | None, now: float) -> None:
        """Record that the singleton now moves between these nodes, or does not move."""
        if self._moves.get(name) == pair:
            return
        self._uncount(name)
        if pair is None:
            del self._moves[name]
        else:
            self._moves[name] = pair
            self._counted[name] = now
            self._counts[pair] += 1

    def _uncount(self, name: bytes) -> None:
        if self._counted.pop(name, None) is not None:
            pair = self._moves[name]
            self._counts[pair] -= 1
            self._open[pair] = None

    def _forget_slow_moves(self, now: float) -> None:
        while self._counted:
            name, since = next(iter(self._counted.items()))
            if now < since + self._patience_s:
                return
            self._uncount(name)

    # Moves that wait

    def _queue(self, name: bytes, urgency: int, pair: Pair, assign: Assign) -> None:
        self._waiting[urgency].setdefault(pair, {})[name] = assign
        self._queued[name] = urgency, pair
        self._open[pair] = None

    def _unqueue(self, name: bytes) -> None:
        urgency, pair = self._queued.pop(name, (0, None))
        if pair is not None:
            waiting = self._waiting[urgency][pair]
            del waiting[name]
            if not waiting:
                del self._waiting[urgency][pair]

    def _admit(self, now: float) -> list[Assign]:
        """Return the waiting moves that can begin now."""
        found: list[Assign] = []
        quiet = now >= self._quiet_at
        for pair in list(self._open):
            if quiet or pair not in self._waiting[1]:
                del self._open[pair]
            for waiting in self._waiting if quiet else self._waiting[:1]:
                while self._counts[pair] < self._move_limit and pair in waiting:
                    name = next(reversed(waiting[pair]))  # finding the first would take longer each time
                    found.append(waiting[pair][name])
                    self._unqueue(name)
                    self._count(name, pair, now)
        return found
