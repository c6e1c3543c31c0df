"""Lets any node choose the first node of a shard by the leader's rules, so that the leader finds no reason for a move.

The node counts the assignments that it knows, and those that it is writing. It cannot know what other nodes are writing at the same
time. If they overfill a node together, that node passes new singletons on (`referrals.py`). The leader moves an excess of partitions.
"""

from collections import Counter
from typing import NamedTuple

from quorate.registry.records.directory import Directory
from quorate.registry.records.members import Member
from quorate.registry.records.singleton_records import SingletonSpec
from quorate.registry.records.tally import Cohort, Loads, cohort_of, count

from .choice import Choice, PlacementInput


class Chosen(NamedTuple):
    """`node` is None if the leader has to choose. A shard may still be `assigned` to the node that it leaves."""

    node: str | None
    assigned: str | None
    cohort: Cohort | None


class Chooser:
    def __init__(self, directory: Directory) -> None:
        self._directory = directory
        self._members: dict[str, Member] = {}
        self._choice = Choice({})
        self._unwritten: Loads = {}

    def choose(self, name: bytes, want: SingletonSpec, assigned: str | None = None) -> Chosen:
        """Later choices count this one, until it is passed to `forget`. Do that when its transaction has ended.

        Siblings are left to the leader, because two that are chosen at the same time could meet on one node.
        `want.version` must be that of `PlacementInput`.
        """
        if want.apart is not None:
            return Chosen(None, assigned, None)
        cohort = cohort_of(name, want)
        node = self._rules().first_node(_input(name, want, assigned, cohort), self._loads(cohort))
        chosen = Chosen(node, assigned, cohort)
        self._count(chosen, 1)
        return chosen

    def relieve(self, name: bytes, want: SingletonSpec, assigned: str) -> Chosen | None:
        """Like `choose`, if the node to which the shard is `assigned` has too many. Otherwise None."""
        if (cohort := cohort_of(name, want)) is None:
            return None
        node = self._rules().relief(_input(name, want, assigned, cohort), self._loads(cohort))
        if node is None:
            return None
        chosen = Chosen(node, assigned, cohort)
        self._count(chosen, 1)
        return chosen

    def forget(self, chosen: Chosen) -> None:
        self._count(chosen, -1)

    def _rules(self) -> Choice:
        if self._members != self._directory.members:
            self._members = dict(self._directory.members)
            self._choice = Choice(self._members, self._choice)
        return self._choice

    def _count(self, chosen: Chosen, by: int) -> None:
        count(self._unwritten, chosen.cohort, chosen.node, by)
        if chosen.assigned is not None:
            count(self._unwritten, chosen.cohort, chosen.assigned, -by)

    def _loads(self, cohort: Cohort | None) -> list[Counter[str | None]]:
        """Those of all shards that are balanced together with this cohort."""
        tables = self._directory.tally.loads, self._unwritten
        if cohort is None:
            return []
        if cohort.partitions:  # each class has its own balance
            return [table[cohort] for table in tables if cohort in table]
        return [
            loads
            for table in tables
            for other, loads in table.items()
            if not other.partitions and (other == cohort or self._choice.share_a_pool(cohort, other))
        ]


def _input(name: bytes, want: SingletonSpec, assigned: str | None, cohort: Cohort | None) -> PlacementInput:
    is_partition = cohort is not None and cohort.partitions
    return PlacementInput(
        name,
        want.key,
        want.kind,
        want.pin,
        assigned=assigned,
        where=want.where,
        partition=is_partition,
        version=want.version,
    )
