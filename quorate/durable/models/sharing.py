"""One object at several places of a state. A *place* is a field or a row.

The store has a copy for each place. In memory, the places share the object until the transaction ends, so a commit midway changes
nothing for the program. Then the place that had the object before keeps it, and all others get copies, as after a restart.
"""

from collections import Counter, deque
from copy import copy
from enum import Enum
from typing import Any, cast

from .records import ATOMS, assign, attributes, shape_of
from .snapshot import Snapshot
from .unknown import UnknownFields

Place = tuple[str, bytes | None]  # a field, and the key of a row
Homes = dict[int, Place | None]  # by the id of each shared object: the place that keeps it


def homes_after(homes: Homes, before: dict[Place, Snapshot], after: list[Snapshot]) -> Homes:
    """`before` and `after` are the snapshots around a commit."""
    counts = Counter(id(one) for snapshot in after for one in snapshot.objects())
    places = {id(one): place for place, snapshot in before.items() for one in snapshot.objects()}
    return {key: homes.get(key, places.get(key)) for key, count in counts.items() if count > 1}


def members_of(value: Any) -> dict[Any, Any] | None:
    """The members that may be mutable, by name, key or index. None unless the value is a record or a container."""
    if type(value) in ATOMS or isinstance(value, Enum):
        return None
    if (shape := shape_of(type(value))) is not None:
        return attributes(value, shape)
    if isinstance(value, dict):
        return value
    if type(value) is frozendict:
        return dict(value)
    if isinstance(value, list | deque | tuple):
        return dict(enumerate(value))
    return {} if isinstance(value, set) else None


def is_fixed(value: object) -> bool:
    shape = shape_of(type(value))
    return shape.frozen if shape else isinstance(value, tuple) or type(value) is frozendict


def with_members(fixed: Any, members: list[tuple[Any, Any]]) -> Any:
    """A copy of a tuple, a frozendict or a frozen record, in which these members are replaced."""
    if type(fixed) is frozendict:
        return fixed | dict(members)
    if (shape := shape_of(type(fixed))) is None:
        return tuple.__new__(type(fixed), (dict(enumerate(fixed)) | dict(members)).values())
    new = copy(fixed)
    for name, member in members:
        assign(new, shape, name, member)
    return new


class Separation:
    """One walk through the places that share objects."""

    def __init__(self, homes: Homes, unknown: UnknownFields) -> None:
        self._homes = homes
        self._unknown = unknown
        self._seen: dict[int, object] = {}

    def own(self, value: Any, place: Place) -> Any:
        """The value, or a copy, in which no object belongs to another place."""
        if (members := members_of(value)) is None:
            return value
        shape = shape_of(type(value))
        copies = [(at, own) for at, one in members.items() if (own := self.own(one, place)) is not one]
        new = value
        if is_fixed(value):
            new = with_members(value, copies) if copies else value
        else:
            if id(value) in self._seen or self._homes.get(id(value), place) != place:
                new = copy(value)
            self._seen[id(new)] = new
            for at, own in copies:
                if shape:
                    assign(new, shape, at, own)
                else:
                    cast("Any", new)[at] = own
        if (entry := self._unknown.by_id.get(id(value))) is not None:
            self._unknown.by_id[id(new)] = new, entry[1]
        return new
