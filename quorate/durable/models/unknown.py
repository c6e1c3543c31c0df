"""Keeps the stored fields that the running code does not know, so that a deploy in either direction loses none.

They belong to the object that was loaded, and follow it wherever it moves in the state. A renamed field stays under the name
at which it was found, and a new value gets the oldest name. So the former code finds both.

Nothing tells a copy of a dataclass from an unrelated new value. So a copy gets no unknown fields, and saving it warns.
"""

import sys
from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from copy import copy
from dataclasses import dataclass
from enum import Enum
from typing import Any, cast

from quorate.core import Codec
from quorate.core.values.changed_fields import maybe_renamed
from quorate.core.values.partly_set import PartlySet, unset_in

from .declared import Types
from .owners import OWNED
from .records import ATOMS, UNKNOWN, Shape, assign, given_in, shape_of
from .snapshot import Snapshot
from .unstorable import Unstorable

Census = Counter[tuple[type, tuple[str, ...]]]  # see `Snapshot.census`


def census(snapshots: Iterable[Snapshot]) -> Census:
    return Counter(one for snapshot in snapshots for one in snapshot.census)


def only_name(found: Sequence[str], default: str) -> str:
    """The one name under which a field was found. Raises `Unstorable` if there are several."""
    if len(found) > 1:
        raise Unstorable(
            f"one field is stored both as {found[0]!r} and as {found[1]!r}, by different versions of the code. The two values "
            "have to be merged under one name"
        )
    return found[0] if found else default


@dataclass(frozen=True, slots=True)
class _Rest:
    fields: dict[str, Any]
    stored_names: dict[str, str]

    def __deepcopy__(self, memo: object) -> "_Rest":
        return self


class UnknownFields:
    """Those of one state. A pydantic model carries its own as it would a cached property, so `model_copy` keeps them."""

    __slots__ = ("_warn", "_warned", "any", "by_id", "codec", "types")

    def __init__(self, types: Types, codec: Codec, warn: Callable[[str], None]) -> None:
        self.types = types
        self.codec = codec
        self.any = bool(types.renames)
        self.by_id: dict[int, tuple[object, _Rest]] = {}  # of dataclasses and typed dicts
        self._warn = warn
        self._warned: tuple[object, ...] = ()

    def merged(self, owner: Any, fields: dict[str, Any], snapshot: Snapshot) -> dict[str, Any]:
        """What to store for an object with these fields. Adds the object to the snapshot's census."""
        entry = self.by_id.get(id(owner))
        rest = entry[1] if entry else getattr(owner, "__dict__", {}).get(UNKNOWN)
        snapshot.census.append((type(owner), tuple(rest.fields) if rest else ()))
        if rest is None:
            if (renames := self.types.renames.get(type(owner))) is None:
                return fields
            rest = _Rest({}, renames)
        known = {rest.stored_names.get(name, name): value for name, value in fields.items()}
        return PartlySet.of(
            known | {name: copy(value) for name, value in rest.fields.items() if name not in known},
            [*(rest.stored_names.get(name, name) for name in unset_in(fields)), *unset_in(rest.fields)],
        )

    def warn_once(self, subject: object, text: str) -> None:
        if subject not in self._warned:
            self._warned += (subject,)
            self._warn(text)

    def warn_of_dropped(self, growth: Census) -> None:
        """Warn if a commit removes an object that has unknown fields, and adds one of its class that has none."""
        for (kind, names), count in growth.items():
            if names and count < 0 < growth[kind, ()]:
                self.warn_once(
                    (kind, names),
                    f"has replaced a {kind.__qualname__} with a new one, which drops the stored fields {list(names)!r:.200} that this "
                    "code does not declare. To keep them, declare them, or change the value in place instead of copying it as "
                    "dataclasses.replace() does",
                )

    def prune(self) -> None:
        """Forget the objects that nothing else refers to."""
        self.by_id = {
            key: entry for key, entry in self.by_id.items() if sys.getrefcount(entry[0]) > 2 + (key in OWNED)
        }

    def collect(self, stored: Any, loaded: Any) -> bool:
        """Keep what validation has left out of `stored`: unknown fields, which fields were set, and the order of typed dicts.

        Returns whether a default factory has supplied a missing field. Raises `Unstorable` if a field may have been renamed.
        """
        if stored is loaded or type(loaded) in ATOMS:
            return False
        pairs: Iterable[tuple[Any, Any]] = ()
        if (shape := shape_of(type(loaded))) is not None:
            if shape.is_wrapper:
                return self.collect(stored, loaded.root)
            return isinstance(stored, dict) and self._record(stored, loaded, shape)
        if isinstance(loaded, dict) and isinstance(stored, dict):
            pairs = self._entries(stored, loaded)
        elif type(loaded) is frozendict and isinstance(stored, dict):
            pairs = self._entries(stored, dict(loaded))
        elif isinstance(loaded, list | tuple | deque | set | frozenset) and isinstance(stored, list | tuple):
            pairs = _members(stored, loaded)
        elif hasattr(type(loaded), "get_secret_value"):
            pairs = [(stored, cast("Any", loaded).get_secret_value())]
        return sum(self.collect(*pair) for pair in pairs) > 0

    def _record(self, stored: dict[str, Any], loaded: Any, shape: Shape) -> bool:
        rest, names, supplied = dict(stored), {}, False
        missing, unset = [], unset_in(stored) if shape.is_model else []
        for name, field in self.types.records.get(type(loaded), {}).items():
            found: str | None = name
            own = name
            if len(field.paths) > 1:
                found = field.found_as(stored)
                own = only_name([one for one in field.names if one in stored], field.stored_name)
                if own != name:
                    names[name] = own
            if found is None or found not in stored:
                missing.append(name)
                supplied |= field.has_factory
                continue
            rest.pop(own, None)
            if found in unset:
                given_in(loaded).discard(name)
            if type(stored[found]) not in ATOMS:
                supplied |= self.collect(stored[found], getattr(loaded, name))
        if shape.is_open:
            given_in(loaded).difference_update(rest.keys() & unset)
            for name in [name for name in rest if name not in shape.names]:
                assign(loaded, shape, name, (loaded.model_extra or {}).get(name, rest.pop(name)))
        if rest and missing:
            raise Unstorable(maybe_renamed(type(loaded), list(rest), missing))
        if rest or names != self.types.renames.get(type(loaded), {}):
            self._keep(loaded, _Rest(PartlySet.of(rest, unset), names), shape)
        return supplied

    def _entries(self, stored: dict[Any, Any], loaded: dict[Any, Any]) -> Iterable[tuple[Any, Any]]:
        if len(stored) == len(loaded) and stored.keys() != loaded.keys():  # the keys were converted
            return zip(stored.values(), loaded.values(), strict=True)
        if loaded.keys() < stored.keys():  # a `TypedDict`
            self._keep(
                loaded, _Rest({key: one for key, one in stored.items() if key not in loaded}, {}), None
            )
        if self.types.typed_keys.issuperset(loaded):
            loaded.update({key: loaded.pop(key) for key in stored if key in loaded})
        return [(stored[key], one) for key, one in loaded.items() if key in stored]

    def _keep(self, owner: Any, rest: _Rest, shape: Shape | None) -> None:
        self.any = True
        if shape is not None and shape.is_model:
            vars(owner)[UNKNOWN] = rest
            return
        self.by_id[id(owner)] = owner, rest
        if shape is not None and shape.frozen and rest.fields:
            self.warn_once(
                type(owner),
                f"has stored fields that the frozen dataclass {type(owner).__qualname__} lacks: {list(rest.fields)!r:.200}. They are "
                "kept, but dataclasses.replace() drops them. Declare them, or remove frozen=True and change it in place",
            )


def _members(stored: Any, loaded: Any) -> Iterable[tuple[Any, Any]]:
    """Pairs each loaded member with its stored form. A set has no order, and a validator may sort or filter a list.

    So records are matched by their simple fields, and by position where those are equal or were converted.
    """
    shapes = [shape_of(kind) for kind in set(map(type, loaded))]
    if not shapes or None in shapes or not all(isinstance(one, dict) for one in stored):
        return zip(stored, loaded, strict=False) if not isinstance(loaded, set | frozenset) else ()
    columns = []
    for name in set.intersection(*(set(shape.names) for shape in shapes if shape)):
        before, after = (
            [one.get(name, ...) for one in stored],
            [_simple(getattr(one, name)) for one in loaded],
        )
        if ATOMS.issuperset(map(type, before + after)) and set(before).issuperset(after):
            columns.append((before, after))
    waiting: dict[tuple[Any, ...], deque[Any]] = {}
    for index, one in enumerate(stored):
        waiting.setdefault(tuple(before[index] for before, _ in columns), deque()).append(one)
    found = [waiting.get(tuple(after[index] for _, after in columns)) for index in range(len(loaded))]
    return [(equal.popleft(), one) for equal, one in zip(found, loaded, strict=True) if equal]


def _simple(value: Any) -> Any:
    return value.value if isinstance(value, Enum) else value
