"""Lets a node that does not lead choose the node for a partition of entities.

It follows the leader's rules, so the leader finds no reason for a move.
"""

from collections import Counter
from collections.abc import Generator
from contextlib import contextmanager

from quorate.registry.records.directory import Directory
from quorate.registry.records.keys import partition_named
from quorate.registry.records.members import Member

from .choice import Choice, PlacementInput


class Chooser:
    def __init__(self, directory: Directory) -> None:
        self._directory = directory
        self._members: dict[str, Member] = {}
        self._choice = Choice({})
        self._unwritten: dict[str, Counter[str | None]] = {}  # changes of the loads, by class

    @contextmanager
    def node_for(self, name: bytes, assigned: str | None) -> Generator[str | None]:
        """Choose for a partition without a pin. Write the assignment within the block, because other choices count it so long."""
        directory, part = self._directory, partition_named(name)
        if self._members != directory.members:
            self._members = dict(directory.members)
            self._choice = Choice(self._members, self._choice)
        loads, unwritten = (
            directory.tally.partitions_of(part.kind),
            self._unwritten.setdefault(part.kind, Counter()),
        )
        loads.update(unwritten)
        wanted = PlacementInput(name, part.number, part.kind, assigned=assigned, partition=True)
        change = Counter([node := self._choice.first_node(wanted, loads)])
        if assigned is not None:
            change[assigned] -= 1
        unwritten.update(change)
        try:
            yield node
        finally:
            unwritten.subtract(change)
            for one in change:
                if not unwritten[one]:
                    del unwritten[one]
