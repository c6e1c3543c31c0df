"""Remembers which objects a value consisted of, to notice and to undo changes in place.

Members are compared by identity, in loops that run in C. So an unchanged value costs a fraction of encoding it.
"""

import sys
from collections.abc import Container
from itertools import chain, islice
from operator import is_
from typing import Any

from .records import attributes, reset, shape_of


class Snapshot:
    """A value, and each object in it that is mutable or contains a mutable one. `Flattener` fills the lists."""

    __slots__ = ("_members", "_sizes", "dicts", "opaque", "records", "sequences", "slotted", "value")

    def __init__(self, value: object) -> None:
        self.value: Any = value
        self.sequences: list[Any] = []
        self.dicts: list[Any] = []
        self.records: list[Any] = []
        self.slotted: list[Any] = []  # records with data outside of `vars`
        self.opaque: list[Any] = []  # of other libraries; only encoding them shows a change
        self._sizes: list[int] = []
        self._members: list[Any] = []

    @classmethod
    def of_mapping(cls, mapping: object) -> "Snapshot":
        """A snapshot of the entries alone."""
        snapshot = cls(mapping)
        snapshot.dicts.append(mapping)
        snapshot.take()
        return snapshot

    def size(self) -> int:
        """The number of members, keys and attributes, at all depths."""
        return len(self._members)

    def take(self) -> None:
        if groups := self._groups():
            self._sizes, self._members = list(map(len, groups)), list(chain.from_iterable(groups))

    def objects(self) -> list[Any]:
        return [*self.sequences, *self.dicts, *self.records, *self.slotted, *self.opaque]

    def matches(self, value: object) -> bool:
        """Whether this is the same value, and is certainly unchanged."""
        return value is self.value and not self.opaque and (not self._sizes or self.is_intact())

    def is_intact(self) -> bool:
        groups = self._groups()
        return list(map(len, groups)) == self._sizes and all(
            map(is_, chain.from_iterable(groups), self._members)
        )

    def restore(self) -> None:
        """Put everything back in place, except the inside of opaque objects."""
        if self.is_intact():
            return
        members = iter(self._members)
        groups = iter([list(islice(members, size)) for size in self._sizes])
        for sequence in self.sequences:
            former = next(groups)
            if not isinstance(sequence, tuple | frozenset):
                sequence.clear()
                (sequence.update if isinstance(sequence, set) else sequence.extend)(former)
        keyed = [(one, next(groups)) for one in (*self.dicts, *self.records, *self.slotted)]
        for one, keys in keyed:
            values = dict(zip(keys, next(groups), strict=True))
            if (shape := shape_of(type(one))) is not None:
                reset(one, shape, values)
            else:
                one.clear()
                one.update(values)
        self.take()  # a set may now have another order

    def is_held(self, also_in: Container[int]) -> bool:
        """Whether the program refers to a part of the value, and so can still change it.

        The library's only references must be this snapshot, and one more for each object whose id is `also_in`.
        """
        objects = self.objects()
        for index in range(len(objects)):
            # One of the lists, `objects`, and the argument; then `value`, or else the parent and `_members`.
            own = 3 + (1 if objects[index] is self.value else 2) + (id(objects[index]) in also_in)
            if sys.getrefcount(objects[index]) > own:
                return True
        return False

    def _groups(self) -> list[Any]:
        if not (self.dicts or self.records or self.slotted):
            return self.sequences
        own = [*map(vars, self.records), *map(_attributes, self.slotted)]
        return [
            *self.sequences,
            *self.dicts,
            *own,
            *[one.values() for one in self.dicts],
            *map(dict.values, own),
        ]


def _attributes(record: object) -> dict[str, Any]:
    shape = shape_of(type(record))
    assert shape is not None
    return attributes(record, shape)
