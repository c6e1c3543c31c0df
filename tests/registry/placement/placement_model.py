"""A world in which a planner acts, and the rules that each of its steps has to keep."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from math import ceil

from quorate.registry.placement.calm import REST_S
from quorate.registry.placement.choice import FACTOR, Pair, PlacementInput
from quorate.registry.placement.placement import (
    LONGEST_WAIT,
    MAX_MOVES,
    ONE_IN,
    PATIENCE_S,
    SETTLE_S,
    Assign,
    Planner,
)
from quorate.registry.records.members import Member


class World:
    """Singletons, members and time. `settle` runs the planner until it is done, and checks each step."""

    def __init__(self, members: Mapping[str, Member], *, max_moves: int = MAX_MOVES) -> None:
        self.members = dict(members)
        self.singletons: dict[bytes, PlacementInput] = {}
        self.now = 100.0
        self.quiet_at = self.latest_at = 0.0
        self.max_moves = self.least_moves = max_moves
        self.revision = 1000
        self.since: dict[bytes, tuple[Pair, float]] = {}  # of the moves in progress
        self.planner = Planner(self.singletons.get, max_moves=max_moves)
        self.change_members({})

    def change_members(self, changes: Mapping[str, Member | None]) -> None:
        for node, member in changes.items():
            self.members.pop(node, None)
            if member is not None:
                self.members[node] = member
        if self.now >= self.quiet_at:
            self.latest_at = self.now + LONGEST_WAIT * SETTLE_S
        self.quiet_at = min(self.now + SETTLE_S, self.latest_at)
        if self.least_moves:
            self.max_moves = max(self.least_moves, len(self.singletons) // ONE_IN)
        for name, wanted in self.singletons.items():
            if wanted.owner not in self.members:
                self._set(replace(wanted, owner=None), name)
        self.planner.calm.members_changed(self.members, self.now, lambda node: self.loads()[node] > 0)
        self.planner.members_changed(self.members, self.singletons, self.now)

    def change(self, name: bytes, wanted: PlacementInput | None) -> None:
        if wanted is None:
            self.singletons.pop(name, None)
            self.since.pop(name, None)
        else:
            self._set(wanted, name)
        self.planner.changed(name)

    def _set(self, wanted: PlacementInput, name: bytes) -> None:
        if name in self.singletons and self.singletons[name].owner not in (None, wanted.owner):
            self.planner.calm.moved(name, self.now)
        self.singletons[name] = wanted
        pair = wanted.on_its_way
        if pair is None:
            self.since.pop(name, None)
        elif self.since.get(name, (None, 0.0))[0] != pair:
            self.since[name] = pair, self.now

    def counted(self) -> Counter[Pair]:
        """The number of moves in progress between two nodes, without the slow ones."""
        return Counter(pair for pair, since in self.since.values() if self.now < since + PATIENCE_S)

    def settle(self) -> set[bytes]:
        """Carry out what the planner returns, until it returns nothing. Returns the singletons that were assigned."""
        assigned: set[bytes] = set()
        while True:
            due = not self.planner.looked_at_all()
            actions = self.planner.next(self.now)
            if not actions and not due and self.planner.looked_at_all():
                return assigned
            self._check(actions)
            for action in actions:
                self.revision += 1
                wanted = self.singletons[action.name]
                moved = replace(wanted, assigned=action.node, assigned_revision=self.revision)
                self.change(action.name, moved)
                assigned.add(action.name)

    def _able(self, wanted: PlacementInput) -> list[str]:
        """The nodes that may get a singleton."""
        able = [node for node, member in self.members.items() if member.takes(wanted.kind, wanted.where)]
        return [node for node in able if node not in wanted.excluded] or [
            node for node in wanted.excluded if node in able
        ][:1]

    def _fits(self, wanted: PlacementInput) -> bool:
        """Whether a singleton may stay where it is assigned."""
        holder = self.members.get(wanted.assigned or "")
        return (
            holder is not None
            and holder.suits(wanted.kind, wanted.where)
            and not holder.draining
            and holder.node not in wanted.excluded
        )

    def _is_pinned(self, wanted: PlacementInput) -> bool:
        return wanted.pin in self._able(wanted) and wanted.pin not in wanted.excluded

    def _is_balanced(self, wanted: PlacementInput) -> bool:
        """Whether the singleton may be moved for the sake of balance."""
        suitable = [member for member in self.members.values() if member.suits(wanted.kind, wanted.where)]
        one_version = len({member.labels.version for member in suitable if not member.draining}) == 1
        return (
            one_version and not self._is_pinned(wanted) and not self.members[wanted.assigned or ""].cordoned
        )

    def _waits_its_turn(self, wanted: PlacementInput) -> bool:
        return wanted.assigned in self.members and (self._fits(wanted) or wanted.owner == wanted.assigned)

    def _check(self, actions: list[Assign]) -> None:
        counted = self.counted()
        for action in actions:
            wanted = self.singletons[action.name]
            able = self._able(wanted)
            assert action.node in able and action.node != wanted.assigned
            assert (action.want_revision, action.assigned_revision) == (
                wanted.want_revision,
                wanted.assigned_revision,
            )
            if self._is_pinned(wanted):
                assert action.node == wanted.pin
            elif not wanted.excluded and action.node != wanted.owner:
                assert self.members[action.node].labels.version == max(
                    self.members[node].labels.version for node in able
                )
            if self._fits(wanted) and not self._is_pinned(wanted):
                assert self.now >= self.quiet_at and self._is_balanced(wanted), "it did not have to move"
            if self._waits_its_turn(wanted):
                pair = wanted.owner or wanted.assigned or "", action.node
                counted[pair] += 1
                assert counted[pair] <= self.max_moves, "too many at a time between two nodes"

    def check_done(self) -> None:
        """The planner considers only what has changed, and has missed nothing that has to move."""
        counted = self.counted()
        for wanted in self.singletons.values():
            goals = (
                [wanted.pin or ""]
                if self._is_pinned(wanted)
                else []
                if self._fits(wanted)
                else self._able(wanted)
            )
            if goals and wanted.assigned not in goals:
                assert self._waits_its_turn(wanted)
                assert any(
                    counted[wanted.owner or wanted.assigned or "", goal] >= self.max_moves for goal in goals
                )

    def finish(self) -> int:
        """Let time pass and all moves succeed, until nothing moves any more. Returns the number of assignments."""
        before, calm = self.revision, 0
        while calm < 2:
            calm = 0 if self.settle() else calm + 1
            for name, wanted in self.singletons.items():
                if wanted.owner != wanted.assigned and wanted.assigned in self.members:
                    self.change(name, replace(wanted, owner=wanted.assigned))
                    calm = 0
            self.now += SETTLE_S
            assert self.revision - before <= 5 * len(self.singletons), "the singletons do not come to rest"
        return self.revision - before

    def finish_calmly(self) -> int:
        """`finish`, also with the moves that are put off."""
        count = self.finish()
        for _ in range(4):
            self.now += REST_S
            count += self.finish()
        return count

    def loads(self) -> Counter[str | None]:
        return Counter(wanted.assigned for wanted in self.singletons.values())

    def check_balance(self) -> None:
        """Loads are bounded, and siblings are apart. For worlds in which all singletons can run on the same nodes."""
        for wanted in self.singletons.values():
            if not self._fits(wanted) or not self._is_balanced(wanted):
                continue
            weights = {node: self.members[node].weight for node in self._able(wanted)}
            loads = Counter(one.assigned for one in self.singletons.values() if one.apart == wanted.apart)
            load, weight = loads[wanted.assigned], weights[wanted.assigned or ""]
            if wanted.apart is None:
                assert load <= ceil(
                    FACTOR * sum(loads[node] for node in weights) * weight / sum(weights.values()) + 1e-9
                )
            else:
                assert all((load - 1) / weight <= loads[node] / weights[node] for node in weights)
