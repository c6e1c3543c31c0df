"""Plans which node each singleton is assigned to. Pure.

The store is the authority. A `Planner` returns the changes that a controller should try. Each is guarded by
the revisions from which it was planned. So any number of controllers may act on any views, however old; the
worst result is a refused change.

`choice.py` says where a singleton should run; this module says when. A singleton without a live node is assigned
immediately. Running ones move a few at a time:

* For each pair of nodes, at most `max_moves` singletons move from one to the other at a time, or one in 500 of
  all singletons if that is more. A move that takes longer than `PATIENCE_S` continues but no longer counts, so a singleton that
  cannot move does not delay the others.
* A node that stops has a deadline, so all its singletons are assigned immediately. It paces their moves itself (`departures.py`),
  because only it knows which of them are busy.
* Drains and pins come before moves for balance, which wait for a *review* of their group. A group is reviewed `settle_s` after the last
  change that can unbalance it: a change of the members, a removal, the move of a sibling, or the end of a deploy. If the changes continue, it is reviewed
  after `LONGEST_WAIT` times as long.
* A move for balance is *put off* while its singleton rests, or its target is not steady (`calm.py`). The singleton is considered again then.
* A node that has too many passes new singletons on by itself (`referrals.py`). So an excess moves only when no singleton of its group
  has overfilled that node for `settle_s`. Other moves do not wait for that.

The planner considers only singletons for which something has changed. When the members have changed, it
counts all of them, a slice at a time, and considers those that may have to move now. The others
could only move for balance, so it considers them at the review.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from heapq import heappop, heappush
from itertools import islice, takewhile

from quorate.core import record
from quorate.registry.records.members import Member

from .calm import Calm
from .choice import Balancing, Choice, GroupKey, Pair, Place, PlacementInput

MAX_MOVES = 8
SETTLE_S = 5.0  # so that a cluster in trouble recovers first
LONGEST_WAIT = 6  # times `settle_s`, from a change to its review
ONE_IN = 500  # of all singletons may move between two nodes at a time, if that is more than `max_moves`
PATIENCE_S = 3.0
PARTITION_PATIENCE = 4  # times as long, because a partition may have to stop thousands of entities
SLICE = 200  # singletons considered in one go: a few milliseconds
RECALLED = 1000  # moves that were put off, in one go
SLICE_NODES = 20  # with more nodes than this, a slice is smaller, because a choice may compare all nodes


@record(frozen=True, slots=True)
class Assign:
    """Assign a singleton to `node`, if neither its spec nor its assignment has changed since the plan."""

    name: bytes
    node: str
    want_revision: int
    assigned_revision: int


def _passed(times: Mapping[GroupKey | None, float], now: float) -> list[GroupKey | None]:
    return list(takewhile(lambda key: times[key] <= now, islice(times, SLICE)))


class _Reviews:
    """Says when each group is reviewed. The key None stands for all groups."""

    def __init__(self, settle_s: float) -> None:
        self._settle_s = settle_s
        # Both are in the order of their times.
        self._settled_at: dict[GroupKey | None, float] = {}
        self._latest_at: dict[GroupKey | None, float] = {}

    def __contains__(self, key: GroupKey | None) -> bool:
        return key in self._latest_at

    def changed(self, key: GroupKey | None, now: float) -> None:
        self._settled_at.pop(key, None)
        self._settled_at[key] = now + self._settle_s
        self._latest_at.setdefault(key, now + LONGEST_WAIT * self._settle_s)

    def due(self, now: float) -> list[GroupKey | None]:
        """Some groups to review now. One that has not settled yet is returned again when it has."""
        settled, overdue = _passed(self._settled_at, now), _passed(self._latest_at, now)
        for key in settled:
            del self._settled_at[key]
        due = list(dict.fromkeys(settled + overdue))
        for key in due:
            self._latest_at.pop(key, None)
        return due


class Planner:
    """Finds the assignments to write, a slice at a time. `look` reads a singleton, or returns None if it is
    not wanted any more. The caller keeps `calm` up to date, also while it plans nothing.
    """

    def __init__(
        self,
        look: Callable[[bytes], PlacementInput | None],
        *,
        max_moves: int = MAX_MOVES,
        settle_s: float = SETTLE_S,
    ) -> None:
        self._look = look
        self._max_moves = self._move_limit = max_moves
        self._settle_s = settle_s
        self._members: Mapping[str, Member] = {}
        self._choice = Choice({})
        self._slice = SLICE
        self._reviews = _Reviews(settle_s)
        self.calm = Calm(settle_s)
        self._put_off: dict[bytes, float] = {}  # until when
        self._recalls: list[tuple[float, bytes]] = []  # the same as a heap, with outdated entries
        self._due: dict[bytes, None] = {}  # singletons to consider
        self._rest: list[bytes] = []  # those to consider because the members have changed
        self._unbalanced: list[bytes] = []  # the same, at each review of all groups
        self._unplaced: dict[bytes, None] = {}  # those that no node has room for
        self._uncounted: list[bytes] = []  # those that `_choice` does not know yet
        self._moves: dict[bytes, Pair] = {}  # moves in progress
        # Moves that count, and until when; the oldest first. Those of singletons, and those of partitions.
        self._counted: tuple[dict[bytes, float], ...] = ({}, {})
        self._counts: Counter[Pair] = Counter()
        # Moves that wait, by urgency: first those for drains and pins, then those for balance, and last those of singletons that rest.
        self._waiting: tuple[dict[Pair, dict[bytes, None]], ...] = ({}, {}, {})
        self._queued: dict[bytes, tuple[int, Pair]] = {}  # where in `_waiting` a singleton is
        self._excess: set[bytes] = set()  # singletons that move now, but only if their node is still too full
        self._crowds: dict[Place, tuple[float, dict[bytes, None]]] = {}  # until when they wait, in order
        self._open: dict[Pair, None] = {}  # pairs that may have room for a waiting move
        self._admits = False  # whether `_admit` has changed the queues, so that it may find more

    def members_changed(self, members: Mapping[str, Member], names: Iterable[bytes], now: float) -> None:
        """A node joined or left, or its member record changed: consider all singletons again."""
        self._members = dict(members)
        self._choice = Choice(self._members, self._choice)
        self._slice = max(1, SLICE * SLICE_NODES // max(len(members), SLICE_NODES))
        self._reviews.changed(None, now)
        self._put_off, self._recalls = {}, []  # the review finds them again
        self._unplaced = {}
        names = list(names)
        if self._max_moves:
            self._move_limit = max(self._max_moves, len(names) // ONE_IN)
        self._uncounted, self._unbalanced = names, names.copy()
        self._rest = [*self._queued, *self._moves]  # some may not be wanted any more

    def changed(self, name: bytes) -> None:
        """The spec, the assignment or the owner of a singleton has changed, or an assignment was not written."""
        self._due[name] = None

    def rebalance(self, name: bytes) -> None:
        """Consider a singleton as if the members had changed, because it may run on more nodes now, or its move failed."""
        self._rest.append(name)

    def next(self, now: float) -> list[Assign]:
        """Consider the next slice, and return what to assign now."""
        self._forget_slow_moves(now)
        if self._uncounted:
            self._count_slice()
            return []
        self._begin_reviews(now)
        self._recall_crowds(now)
        self._recall_put_off(now)
        due = list(islice(self._due, self._slice))
        for name in due:
            del self._due[name]
        cut = max(0, len(self._rest) - self._slice + len(due))
        rebalance = {name: self._may_fill(name) for name in due} | dict.fromkeys(self._rest[cut:], True)
        del self._rest[cut:]
        found = [self._consider(name, now, rebalance=fully) for name, fully in rebalance.items()]
        return [*filter(None, found), *self._admit(now)]

    def looked_at_all(self) -> bool:
        """Whether nothing is left to consider for now."""
        return not (self._due or self._rest or self._uncounted or self._admits)

    def _count_slice(self) -> None:
        """Count where some singletons are. Those that have to move will be considered first."""
        choice, pools = self._choice, self._choice.pools + max(1, self._slice // 4)
        for _ in range(min(SLICE, len(self._uncounted))):
            if (wanted := self._look(self._uncounted.pop())) is not None:
                choice.count(wanted, wanted.assigned)
                if wanted.pin is not None or wanted.owner != wanted.assigned or not choice.may_stay(wanted):
                    self._due[wanted.name] = None
            if choice.pools >= pools:
                return

    def _consider(
        self, name: bytes, now: float, *, rebalance: bool, room: Pair | None = None
    ) -> Assign | None:
        """Consider one singleton. Returns its assignment, or None if it waits for its turn to move, or stays
        where it is. `room` is a move whose turn it is.
        """
        has_waited = name in self._excess
        self._excess.discard(name)
        if name in self._queued:
            self._unqueue(name)
        wanted, choice = self._look(name), self._choice
        was_at = choice.place(name)
        partition = wanted is not None and wanted.partition
        self._count(name, wanted.on_its_way if wanted is not None else None, now, partition=partition)
        self._regroup(choice.forget(name) if wanted is None else choice.count(wanted, wanted.assigned), now)
        goal = None if wanted is None else self._goal(wanted, now, fills=rebalance)
        self._unplaced.pop(name, None)
        if was_at is not None and was_at != choice.place(name):
            self._offer_room(was_at[1])
        if wanted is not None and goal is None:
            self._unplaced[name] = None
        if wanted is None or goal is None or goal == wanted.assigned:
            return None
        may_stay = choice.may_stay(wanted)
        holder = self._members.get(wanted.assigned or "")
        if holder is not None and (may_stay or wanted.owner == holder.node):
            pair = wanted.owner or holder.node, goal
            urgent = goal == wanted.pin or not may_stay
            is_excess = not (urgent or rebalance)
            if is_excess and not holder.stopping and (not has_waited or was_at in self._crowds):
                self._add_to_crowd(name, now, was_at)
                return None
            if not holder.stopping and (pair != room or (not urgent and None in self._reviews)):
                self._queue(name, 0 if urgent else 2 if now < self.calm.rests_until(name) else 1, pair)
                if is_excess:
                    self._excess.add(name)
                return None
            self._count(name, pair, now, partition=partition)
        self._regroup(choice.count(wanted, goal), now)
        self._offer_room(wanted.assigned)
        return Assign(name, goal, wanted.want_revision, wanted.assigned_revision)

    def _offer_room(self, node: str | None) -> None:
        """A singleton has left this node."""
        if self._unplaced and self._choice.has_room(node):
            self._rest += self._unplaced
            self._unplaced = {}

    # Reviews

    def _regroup(self, groups: list[GroupKey], now: float) -> None:
        for key in groups:
            self._reviews.changed(key, now)

    def _begin_reviews(self, now: float) -> None:
        for key in self._reviews.due(now):
            self._rest += self._unbalanced if key is None else self._choice.review(key)

    # Moves that are put off

    def _goal(self, wanted: PlacementInput, now: float, *, fills: bool) -> str | None:
        """Where a singleton should run now. If only the calm keeps it where it is, its move is put off."""
        name, choice = wanted.name, self._choice
        goal = choice.goal(wanted, Balancing(fills))
        if goal is None or goal == wanted.assigned or wanted.assigned is None or not choice.may_stay(wanted):
            return goal
        rests_until, closed = self.calm.rests_until(name), self.calm.closed_to(wanted.assigned, now)
        if now >= rests_until and goal not in closed:
            return goal
        calm_goal = choice.goal(wanted, Balancing(fills, now < rests_until, closed))
        if calm_goal != goal:
            choice.owed[goal] = None
        if calm_goal == wanted.assigned:
            until = min(at for at in (rests_until, *closed.values()) if now < at)
            if self._put_off.get(name) != until:
                self._put_off[name] = until
                heappush(self._recalls, (until, name))
        return calm_goal

    def _recall_put_off(self, now: float) -> None:
        if not (self._put_off or self._rest or self._queued or None in self._reviews):
            self._choice.owed.clear()
        for _ in range(RECALLED):
            if not self._recalls or now < self._recalls[0][0]:
                return
            until, name = heappop(self._recalls)
            if self._put_off.get(name) == until:
                del self._put_off[name]
                self._rest.append(name)

    # Nodes that have too many

    def _add_to_crowd(self, name: bytes, now: float, was_at: Place | None) -> None:
        place = self._choice.place(name)
        assert place is not None
        if place != was_at or place not in self._crowds:
            _, names = self._crowds.pop(place, (now, dict[bytes, None]()))
            self._crowds[place] = now + self._settle_s, names
        self._crowds[place][1][name] = None

    def _recall_crowds(self, now: float) -> None:
        for place, (at, names) in list(islice(self._crowds.items(), SLICE)):
            if now < at:
                return
            del self._crowds[place]
            idle = [name for name in names if name not in self._queued]
            self._excess.update(idle)
            self._due.update(dict.fromkeys(idle))

    # Moves in progress

    def _count(self, name: bytes, pair: Pair | None, now: float, *, partition: bool) -> None:
        """Record that the singleton now moves between these nodes, or does not move."""
        if self._moves.get(name) == pair:
            return
        self._uncount(name)
        if pair is None:
            del self._moves[name]
        else:
            self._moves[name] = pair
            self._counted[partition][name] = now + PATIENCE_S * (PARTITION_PATIENCE if partition else 1)
            self._counts[pair] += 1

    def _uncount(self, name: bytes) -> None:
        if any(counted.pop(name, None) is not None for counted in self._counted):
            pair = self._moves[name]
            self._counts[pair] -= 1
            self._open[pair] = None

    def _forget_slow_moves(self, now: float) -> None:
        for counted in self._counted:
            while counted and now >= next(iter(counted.values())):
                self._uncount(next(iter(counted)))

    # Moves that wait

    def _queue(self, name: bytes, urgency: int, pair: Pair) -> None:
        self._waiting[urgency].setdefault(pair, {})[name] = None
        self._queued[name] = urgency, pair
        self._open[pair] = None

    def _may_fill(self, name: bytes) -> bool:
        """Whether the singleton waits for a move, and may then go to a node that has too few."""
        return name in self._queued and name not in self._excess

    def _unqueue(self, name: bytes) -> None:
        urgency, pair = self._queued.pop(name)
        waiting = self._waiting[urgency][pair]
        del waiting[name]
        if not waiting:
            del self._waiting[urgency][pair]

    def _admit(self, now: float) -> list[Assign]:
        """Return the waiting moves that can begin now. Each is considered again, because earlier ones change the loads."""
        found: list[Assign] = []
        quiet, left = None not in self._reviews, self._slice
        queues = self._waiting if quiet else self._waiting[:1]
        self._admits = False
        for pair in list(self._open):
            for waiting in queues:
                while self._counts[pair] < self._move_limit and pair in waiting:
                    self._admits = True
                    if not left:
                        return found
                    left -= 1
                    name = next(reversed(waiting[pair]))  # finding the first would take longer each time
                    assign = self._consider(name, now, rebalance=self._may_fill(name), room=pair)
                    if assign is not None:
                        found.append(assign)
            if quiet or not any(pair in waiting for waiting in self._waiting[1:]):
                del self._open[pair]
        return found
