"""Lets any node choose the first node of a shard by the leader's rules, so that the leader finds no reason for a move.

The node counts the assignments that it knows, and those that it is writing. It cannot know what other nodes are writing at the same
time. If they overfill a node together, the leader moves the excess, as it does after any other change.
"""

from collections import Counter
from typing import NamedTuple

from quorate.registry.records.directory import Directory
from quorate.registry.records.members import Member
from quorate.registry.records.singleton_records import SingletonSpec
from quorate.registry.records.tally import Loads, Sort, count, sort_of

from .choice import Choice, PlacementInput


class Chosen(NamedTuple):
    """A shard goes to `node`, from the one to which it was assigned `before`. `node` is None if the leader has to choose."""

    node: str | None
    before: str | None
    sort: Sort | None


class Chooser:
    def __init__(self, directory: Directory) -> None:
        self._directory = directory
        self._members: dict[str, Member] = {}
        self._choice = Choice({})
        self._unwritten: Loads = {}

    def choose(self, name: bytes, want: SingletonSpec, assigned: str | None = None) -> Chosen:
        """Later choices count this one, until it is passed to `forget`. Do that when its transaction has ended.

        Siblings are left to the leader, because two that are chosen at the same time could meet on one node.
        """
        if want.apart is not None:
            return Chosen(None, assigned, None)
        directory, sort = self._directory, sort_of(name, want)
        if self._members != directory.members:
            self._members = dict(directory.members)
            self._choice = Choice(self._members, self._choice)
        is_partition = sort is not None and sort.partitions
        wanted = PlacementInput(
            name, want.key, want.kind, want.pin, assigned=assigned, where=want.where, partition=is_partition
        )
        chosen = Chosen(self._choice.first_node(wanted, self._loads(sort)), assigned, sort)
        self._count(chosen, 1)
        return chosen

    def forget(self, chosen: Chosen) -> None:
        self._count(chosen, -1)

    def _count(self, chosen: Chosen, by: int) -> None:
        count(self._unwritten, chosen.sort, chosen.node, by)
        if chosen.before is not None:
            count(self._unwritten, chosen.sort, chosen.before, -by)

    def _loads(self, sort: Sort | None) -> list[Counter[str | None]]:
        """Those of all shards that are balanced together with this sort."""
        tables = self._directory.tally.loads, self._unwritten
        if sort is None or sort.partitions:
            return [table[sort] for table in tables if sort is not None and sort in table]
        return [
            loads
            for table in tables
            for other, loads in table.items()
            if other == sort or (not other.partitions and self._choice.share_a_pool(sort, other))
        ]
