"""Remembers which objects a value consisted of, to notice and to undo changes in place.

Members are compared by identity, in loops that run in C. So an unchanged value costs a fraction of encoding it.
"""

import sys
from bisect import bisect_right
from collections import Counter
from collections.abc import Collection, Container, Iterable, Iterator, Sequence
from copy import copy
from functools import lru_cache
from itertools import accumulate, chain, compress, count, islice, repeat
from operator import is_, is_not, methodcaller
from typing import Any

from .owners import OWNED
from .records import ATOMS, attributes, reset, set_given, shape_of

Assignment = tuple[
    int, int, str, Any
]  # the indexes of the member and of its record, the attribute, and its new value

_KINDS = ("sequences", "dicts", "records", "slotted")
_NO_MODEL = frozenset({""})
_shared = lru_cache(maxsize=1000)(frozenset[str])  # records with the same set fields need one set
_values = methodcaller("values")
_dict_values: Any = dict.values


class Snapshot:
    """A value, and each object in it that is mutable or contains a mutable one. `Flattener` fills the lists."""

    __slots__ = (
        "_given",
        "_names",
        "_sizes",
        "census",
        "derived",
        "dicts",
        "members",
        "opaque",
        "records",
        "sequences",
        "slotted",
        "value",
    )

    def __init__(self, value: object) -> None:
        self.value: Any = value
        self.sequences: list[Any] = []
        self.dicts: list[Any] = []
        self.records: list[Any] = []
        self.slotted: list[Any] = []  # records with data outside of `vars`
        self.opaque: list[Any] = []  # of other libraries; only encoding them shows a change
        self.census: list[tuple[type, tuple[str, ...]]] = []  # classes, and names of unknown fields
        self.derived: list[dict[str, Any]] = []  # the plain data of attributes that are not stored
        self._names: list[tuple[str, ...]] = []  # of the attributes of `records`
        self._given: Sequence[
            frozenset[str]
        ] = ()  # the set fields of `records` and `slotted`, if any is a model
        self._sizes: list[int] = []
        self.members: list[Any] = []  # also keys and attributes, at all depths

    @classmethod
    def of_mapping(cls, mapping: object) -> "Snapshot":
        """A snapshot of the entries alone."""
        snapshot = cls(mapping)
        snapshot.dicts.append(mapping)
        snapshot.take()
        return snapshot

    @classmethod
    def of_record(cls, record: object) -> "Snapshot":
        """A snapshot of the attributes alone."""
        snapshot = cls(record)
        snapshot.slotted.append(record)
        snapshot.take()
        return snapshot

    def copy(self) -> "Snapshot":
        new = copy(self)
        new.members = self.members.copy()
        return new

    def without(self, ids: set[int]) -> "Snapshot":
        """If it has any of these objects, a snapshot of the others as they are now."""
        return self if ids.isdisjoint(self.ids()) else self.as_now(ids)

    def as_now(self, ids: Container[int]) -> "Snapshot":
        """A new snapshot of its objects, apart from those with these ids."""
        new = Snapshot(None if id(self.value) in ids else self.value)
        for kind in _KINDS:
            setattr(new, kind, [one for one in getattr(self, kind) if id(one) not in ids])
        new.take()
        return new

    def take(self) -> None:
        if self.records:
            self._names = list(map(tuple, map(vars, self.records)))
        if self.records or self.slotted:
            given = list(map(_shared, map(frozenset, self._given_now())))
            self._given = given if given.count(_NO_MODEL) < len(given) else ()
        if groups := self._groups():
            self._sizes, self.members = list(map(len, groups)), list(chain.from_iterable(groups))

    def objects(self) -> list[Any]:
        return [*self.sequences, *self.dicts, *self.records, *self.slotted, *self.opaque]

    def ids(self) -> set[int]:
        return set(map(id, chain(self.sequences, self.dicts, self.records, self.slotted, self.opaque)))

    def matches(self, value: object) -> bool:
        """Whether this is the same value, and is certainly unchanged."""
        return value is self.value and not self.opaque and (not self._sizes or self.is_intact())

    def is_intact(self) -> bool:
        if self._given and self._given != list(self._given_now()):
            return False
        groups = self._groups()
        return list(map(len, groups)) == self._sizes and all(
            map(is_, chain.from_iterable(groups), self.members, strict=False)
        )

    def changed_apart_from(self, free: Collection[int]) -> bool:
        """Whether an object has changed whose id is not in `free`."""
        return not self.is_intact() and (not free or bool(self.changed_ids().difference(free)))

    def changed_ids(self) -> set[int]:
        """Those of the objects whose members have changed."""
        owners, members = (
            [*self.sequences, *(self.dicts + self.slotted) * 2, *self.records],
            iter(self.members),
        )
        changed = set()
        for owner, group, size in zip(owners, self._groups(), self._sizes, strict=True):
            if list(map(id, group)) != list(map(id, islice(members, size))):
                changed.add(id(owner))
        return changed

    def assignments(self, value: object) -> list[Assignment] | None:
        """The attributes of records that had a simple value, and were assigned. None if anything else may have changed."""
        if value is not self.value or self.opaque:
            return None
        if not self._sizes:
            return []
        groups = self._groups()
        if list(map(len, groups)) != self._sizes or (self._given and self._given != list(self._given_now())):
            return None
        found: list[Assignment] = []
        starts: list[int] = []
        for member in compress(count(), map(is_not, chain.from_iterable(groups), self.members, strict=False)):
            starts = starts or [0, *accumulate(self._sizes)]
            group = bisect_right(starts, member) - 1
            record = group - len(groups) + len(self.records)
            if record < 0 or type(self.members[member]) not in ATOMS:
                return None
            own, names = vars(self.records[record]), self._names[record]
            if tuple(own) != names:
                return None
            name = names[member - starts[group]]
            found.append((member, record, name, own[name]))
        return found

    def accept(self, assignments: list[Assignment]) -> None:
        for member, _, _, value in assignments:
            self.members[member] = value

    def restore(self) -> bool:
        """Put everything back in place, except the inside of opaque objects. Returns whether anything had changed."""
        if self.is_intact():
            return False
        members = iter(self.members)
        groups = iter([list(islice(members, size)) for size in self._sizes])
        for sequence in self.sequences:
            former = next(groups)
            if not isinstance(sequence, tuple | frozenset):
                sequence.clear()
                (sequence.update if isinstance(sequence, set) else sequence.extend)(former)
        keyed = [(one, next(groups)) for one in (*self.dicts, *self.slotted)]
        for one, keys in (*keyed, *zip(self.records, self._names, strict=True)):
            values = dict(zip(keys, next(groups), strict=True))
            if (shape := shape_of(type(one))) is not None:
                reset(one, shape, values)
            elif type(one) is not frozendict:
                one.clear()
                one.update(values)
        for record, given in zip(chain(self.records, self.slotted), self._given, strict=False):
            if given != _NO_MODEL:
                set_given(record, given)
        self.take()  # a set may now have another order
        return True

    def is_held(
        self,
        also_in: Container[int],
        also_value: int = 0,
        apart_from: "Snapshot | None" = None,
        beside: "Collection[Snapshot]" = (),
    ) -> bool:
        """Whether the program refers to a part of the value, and so can still change it.

        The library's only references must be this snapshot, one for each object whose id is `also_in` or in `OWNED`, and `also_value` to the value.
        The objects of the snapshot `apart_from` do not count. The snapshots `beside` count as parts of this one.
        """
        whole = self._joined(beside) if beside else self
        objects = whole.objects()
        inner = whole._references() if len(objects) > 1 else {}
        if beside:  # `whole` has a second reference for each one in a snapshot
            inner = Counter(inner) + Counter(
                map(id, chain(objects, whole.members, (one.value for one in beside)))
            )
        ignored = () if apart_from is None else apart_from.ids()
        for index, key in enumerate(list(map(id, objects))):
            own = inner.get(key, 2) + (1 + also_value) * (key == id(self.value)) + (key in also_in)
            own += key in OWNED
            if key not in ignored and sys.getrefcount(objects[index]) > own + 1:  # and the argument
                return True
        for record in chain(whole.records, whole.slotted):
            for name in ("__dict__", "__pydantic_extra__"):  # as `vars` and `model_extra` return them
                if getattr(record, name, None) is not None and sys.getrefcount(getattr(record, name)) > 2:
                    return True
        return False

    def _joined(self, others: "Collection[Snapshot]") -> "Snapshot":
        whole = Snapshot(None)
        for one in (self, *others):
            for kind in (*_KINDS, "opaque", "members"):
                getattr(whole, kind).extend(getattr(one, kind))
        return whole

    def _references(self) -> dict[int, int]:
        """How many references to each id there are in the objects, in this snapshot, and in one result of `objects`."""
        objects, once = self.objects(), Snapshot(None)
        if len(set(map(id, objects))) == len(objects):
            once = self
        else:
            for kind in _KINDS:
                setattr(once, kind, list({id(one): one for one in getattr(self, kind)}.values()))
        return Counter(map(id, chain(objects, objects, self.members, *once._groups())))

    def _given_now(self) -> Iterator[Any]:
        return map(
            getattr, chain(self.records, self.slotted), repeat("__pydantic_fields_set__"), repeat(_NO_MODEL)
        )

    def _groups(self) -> list[Any]:
        """The sequences; the keys, then the values, of dicts and slotted records; the values of the other records."""
        if self.dicts or self.slotted:
            keyed = [*self.dicts, *map(_attributes, self.slotted)]
            return [
                *self.sequences,
                *keyed,
                *map(_values, keyed),
                *map(_dict_values, map(vars, self.records)),
            ]
        return (
            [*self.sequences, *map(_dict_values, map(vars, self.records))] if self.records else self.sequences
        )


def ids_in(snapshots: Iterable[Snapshot]) -> set[int]:
    return set(map(id, chain.from_iterable(map(Snapshot.objects, snapshots))))


def _attributes(record: object) -> dict[str, Any]:
    shape = shape_of(type(record))
    assert shape is not None
    return attributes(record, shape)
