"""Turns a value into plain data: what the codec stores without the name of any class.

A record becomes a dict by the names of its fields, an enum its value, and a secret its content. A model's serializers, aliases and
exclusions describe what it shows to others, so they apply only to types that have no other plain form.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from enum import Enum
from typing import Any

from quorate.core import Ref
from quorate.core.values.message_types import is_secret
from quorate.core.values.partly_set import PartlySet, unset_in

from .records import ATOMS, Shape, attributes, given_in, is_of_sdk, no_field, shape_of
from .snapshot import Snapshot
from .table import Table
from .unknown import UnknownFields
from .unstorable import Unstorable

DEPTH_LIMIT = 100
_are_atoms = ATOMS.issuperset


def checked_fields(record: Any, shape: Shape, derives: bool = False) -> dict[str, Any]:
    """A new dict of a record's data. Raises `Unstorable` if a field is missing, or if an attribute is not a field.

    If the record `derives` attributes at each load, `RoundTrip` compares those instead.
    """
    if shape.in_dict and tuple(own := vars(record)) == shape.names:
        return {**own}
    found = attributes(record, shape)
    for name in shape.names:
        if name not in found:
            raise Unstorable("it has no value. Assign one, instead of deleting it", f".{name}")
    for name in () if derives else found:
        if name not in shape.names and not (shape.is_open and name not in vars(record)):
            raise no_field(record, shape, name)
    return found


def flatten(value: object, unknown: UnknownFields) -> tuple[Any, Snapshot]:
    """Plain data that shares nothing mutable with `value`, and a snapshot. Raises `Unstorable`."""
    snapshot = Snapshot(value)
    if type(value) in ATOMS:
        return value, snapshot
    plain = Flattener(snapshot, unknown).plain(value, 0)
    snapshot.take()
    return plain, snapshot


class Flattener:
    """One walk through a value, which also lists its mutable objects in a snapshot."""

    __slots__ = ("_mutables", "_snapshot", "_unknown", "records")

    def __init__(self, snapshot: Snapshot, unknown: UnknownFields) -> None:
        self._snapshot = snapshot
        self._unknown = unknown
        self._mutables = 0
        self.records: list[dict[str, Any]] = []  # the plain data of those in the snapshot

    def plain(self, value: Any, depth: int) -> Any:
        kind = type(value)
        if kind in ATOMS:
            return value
        if depth > DEPTH_LIMIT:
            raise Unstorable(
                f"it contains itself, or is nested more than {DEPTH_LIMIT} deep. Refer to other objects by a key"
            )
        if (shape := shape_of(kind)) is not None:
            return self._record(value, shape, depth + 1)
        if isinstance(value, list | deque):
            self._note(value, self._snapshot.sequences)
            return self._members(value, depth + 1)
        if isinstance(value, Enum):
            return flatten(value.value, self._unknown)[0]
        if isinstance(value, dict):
            self._note(value, self._snapshot.dicts)
            return self._dict(value, depth + 1)
        if kind is frozendict:
            return self._frozendict(value, depth + 1)
        if isinstance(value, tuple | set | frozenset):
            return self._collection(value, depth + 1)
        return self._other(value)

    def _note(self, value: object, among: list[Any]) -> None:
        among.append(value)
        self._mutables += 1

    def _record(self, record: Any, shape: Shape, depth: int) -> Any:
        fields, before = checked_fields(record, shape, shape.derives), self._mutables
        for name, value in fields.items():
            if type(value) not in ATOMS:
                try:
                    fields[name] = self.plain(value, depth)
                except Unstorable as error:
                    error.within(f".{name}")
                    raise
        if shape.derives and len(fields) > len(shape.names) and not is_of_sdk(type(record)):
            others = sorted(fields.keys() - shape.names)
            self._snapshot.derived.append({name: fields.pop(name) for name in others})
        if shape.is_model and not shape.is_wrapper and (unset := fields.keys() - given_in(record)):
            fields = PartlySet.of(fields, unset)
        if not shape.frozen or self._mutables > before:
            self._mutables += 1
            if shape.in_dict:
                self._snapshot.records.append(record)
                self.records.append(fields)
            else:
                self._snapshot.slotted.append(record)
        if shape.is_wrapper:
            return fields["root"]
        return self._unknown.merged(record, fields, self._snapshot) if self._unknown.any else fields

    def _members(self, values: Iterable[Any], depth: int) -> list[Any]:
        if _are_atoms(map(type, values)):
            return list(values)
        members: list[Any] = []
        try:
            for value in values:
                members.append(self.plain(value, depth))  # noqa: PERF401 -- the error needs the index
        except Unstorable as error:
            error.within(f"[{len(members)}]")
            raise
        return members

    def _frozendict(self, value: Mapping[Any, Any], depth: int) -> dict[Any, Any]:
        before = self._mutables
        plain = self._dict(value, depth)
        if self._mutables > before:
            self._note(value, self._snapshot.dicts)
        return plain

    def _dict(self, value: Mapping[Any, Any], depth: int) -> dict[Any, Any]:
        plain: dict[Any, Any] = {}
        for key, one in value.items():
            try:
                plain_key = key if type(key) in ATOMS else self._key(key, depth)
                plain[plain_key] = one if type(one) in ATOMS else self.plain(one, depth)
            except Unstorable as error:
                error.within(f"[{key!r:.100}]")
                raise
        if type(value) is PartlySet:
            plain = PartlySet.of(plain, unset_in(value))
        return self._unknown.merged(value, plain, self._snapshot) if self._unknown.any else plain

    def _key(self, key: object, depth: int) -> object:
        plain = self.plain(key, depth)
        try:
            hash(plain)
        except TypeError:
            raise Unstorable(
                "a stored key cannot be a frozendict, or have named fields. Use a str, a tuple or a NamedTuple"
            ) from None
        return plain

    def _collection(self, value: Any, depth: int) -> Any:
        before = self._mutables
        members = self._members(value, depth)
        if isinstance(value, set) or self._mutables > before:
            self._note(value, self._snapshot.sequences)
        if isinstance(value, tuple):
            return tuple(members)
        try:
            return set(members) if isinstance(value, set) else frozenset(members)
        except TypeError:  # records
            return sorted(members, key=self._unknown.codec.encode)

    def _other(self, value: Any) -> Any:
        kind = type(value)
        if isinstance(value, Ref):
            return value
        if isinstance(value, Table):
            raise Unstorable(
                "only a field that is declared as a Table can hold one. Copy its rows with dict(...)"
            )
        try:
            plain = self._unknown.types.serialized(value)
            if is_secret(kind):
                plain, inner = flatten(plain, self._unknown)
                mutable = bool(inner.objects())
            else:
                hashes: object = kind.__hash__
                mutable = hashes in (None, object.__hash__)
        except Exception:  # noqa: BLE001 -- a serializer may raise anything
            raise Unstorable(
                f"a {kind.__qualname__} has no stored form. Use plain values, dataclasses or pydantic models"
            ) from None
        if mutable:
            self._note(value, self._snapshot.opaque)
        return plain
