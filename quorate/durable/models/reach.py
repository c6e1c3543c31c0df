"""Walks through values that need not be valid, because their transaction is midway."""

from collections.abc import Container, Iterable
from copy import copy, deepcopy
from typing import Any

from .assigned import AssignedRows
from .flattener import DEPTH_LIMIT
from .records import ATOMS, assign, shape_of
from .sharing import is_fixed, members_of, with_members
from .snapshot import Snapshot
from .table import Table
from .unknown import UnknownFields


def mutable_parts(values: Iterable[Any], apart_from: Container[int] = ()) -> Snapshot:
    """A snapshot of what can change in these values. It leaves out the ids in `apart_from`, and the tables of states."""
    walk = _Walk(apart_from)
    for value in values:
        walk.visit(value, 0)
    walk.snapshot.take()
    return walk.snapshot


def mutables_in(snapshot: Snapshot, apart_from: Container[int]) -> list[Any]:
    """Its objects, apart from these ids. An opaque one with a hash, such as a time zone, counts as immutable."""
    found = [one for one in snapshot.objects() if id(one) not in apart_from]
    if not snapshot.opaque:
        return found
    hashable = {id(one) for one in snapshot.opaque if not _is_unhashable(one)}
    return [one for one in found if id(one) not in hashable and not is_fixed(one)]


def rows_in_memory(table: Table[Any, Any]) -> list[Any]:
    rows = table._quorate_rows
    return list((rows.mapping if isinstance(rows, AssignedRows) else rows.touched).values())


def private_copy(value: Any, unknown: UnknownFields, kept: Container[int] = ()) -> Any:
    """A deep copy that shares nothing mutable with the value, except the objects whose ids are `kept`."""
    return _Copier(unknown, kept).copy_of(value)


def _is_unhashable(value: object) -> bool:
    hashes: object = type(value).__hash__
    return hashes is None


class _Walk:
    def __init__(self, apart_from: Container[int]) -> None:
        self.snapshot = Snapshot(None)
        self._apart_from = apart_from
        self._seen: dict[int, bool] = {}  # by id: the results of `visit`

    def visit(self, value: Any, depth: int) -> bool:
        """Returns whether the value is mutable, or has a mutable member."""
        if type(value) in ATOMS or depth > DEPTH_LIMIT:
            return False
        if id(value) in self._seen:
            return self._seen[id(value)]
        self._seen[id(value)] = True
        if type(value) is Table and (value._quorate_keeper or value._quorate_rows.is_connected()):
            return True
        if type(value) is Table and isinstance(value._quorate_rows, AssignedRows):  # its keys may be invalid
            return self.visit(value._quorate_rows.mapping, depth)
        members, among = self._members_and_kind(value)
        inner = [self.visit(one, depth + 1) for one in members]
        if among is self.snapshot.opaque:
            is_mutable = _is_unhashable(value)
        else:
            is_mutable = any(inner) or not is_fixed(value)
        self._seen[id(value)] = is_mutable
        if is_mutable and id(value) not in self._apart_from:
            among.append(value)
        return is_mutable

    def _members_and_kind(self, value: Any) -> tuple[list[Any], list[Any]]:
        """The second is the list of the snapshot to which it belongs."""
        snapshot = self.snapshot
        if type(value) is Table:
            return rows_in_memory(value), snapshot.dicts
        if (members := members_of(value)) is None:
            return [], snapshot.opaque
        if shape_of(type(value)) is not None:
            return list(members.values()), snapshot.slotted
        is_mapping = isinstance(value, dict) or type(value) is frozendict
        return list(members.values()), snapshot.dicts if is_mapping else snapshot.sequences


class _Copier:
    def __init__(self, unknown: UnknownFields, kept: Container[int]) -> None:
        self._unknown = unknown
        self._kept = kept
        self._done: dict[int, tuple[Any, Any]] = {}  # by id: each object, and its copy

    def copy_of(self, value: Any) -> Any:
        if type(value) in ATOMS or id(value) in self._kept:
            return value
        if id(value) in self._done:
            return self._done[id(value)][1]
        members = dict(value.items()) if type(value) is Table else members_of(value)
        if members is None:
            return deepcopy(value) if _is_unhashable(value) else value
        if is_fixed(value):
            copies = self._copies(members)
            new = with_members(value, copies) if copies else value
            self._done[id(value)] = value, new
        else:
            new = self._mutable(value, members)
        if new is not value and (entry := self._unknown.by_id.get(id(value))) is not None:
            self._unknown.by_id[id(new)] = new, entry[1]
        return new

    def _mutable(self, value: Any, members: dict[Any, Any]) -> Any:
        new: Any = value.copy() if type(value) is Table else copy(value)
        self._done[id(value)] = value, new  # first, to end a cycle
        shape = shape_of(type(value))
        for at, one in self._copies(members):
            if shape is None:
                new[at] = one
            else:
                assign(new, shape, at, one)
        return new

    def _copies(self, members: dict[Any, Any]) -> list[tuple[Any, Any]]:
        return [(at, new) for at, one in members.items() if (new := self.copy_of(one)) is not one]
