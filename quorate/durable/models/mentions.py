"""Finds the fields of a model whose annotations mention a type, such as those with a secret."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import is_dataclass
from functools import lru_cache
from typing import Any, get_args, get_type_hints

from quorate.core.values.message_types import is_model, is_secret

from .declared import Node, Types


@lru_cache(maxsize=256)
def without_repr(kind: Any) -> frozenset[str]:
    """The fields of a class that have `repr=False`. Pydantic's `Field` may also be a default, or a part of an annotation."""
    options = [
        *getattr(kind, "__pydantic_fields__", {}).items(),
        *getattr(kind, "_field_defaults", {}).items(),
    ]
    for name, field in getattr(kind, "__dataclass_fields__", {}).items():
        options += [(name, field), (name, field.default)]
    for name, hint in _hints(kind).items():
        options += [(name, part) for part in _parts(hint, {}, enters_classes=False)]
    return frozenset(name for name, option in options if getattr(option, "repr", True) is False)


def secret_fields(types: Types) -> set[tuple[type, str]]:
    """Only a record can be shown in part. Any other value with a secret, such as a `TypedDict`, hides its whole field."""
    hidden = {(kind, name) for kind in types.records for name in without_repr(kind)}
    return hidden.union(fields_with(types, _has_secret))


def _has_secret(part: object) -> bool:
    return is_secret(part) or (isinstance(part, type) and bool(without_repr(part)))


@lru_cache(maxsize=64)
def secret_names(types: Types) -> frozenset[str]:
    """The stored names of the fields, at any depth, whose content a `repr` of the state would hide."""
    declared = (types.records[kind].get(name) for kind, name in secret_fields(types))
    return frozenset(path[0] for one in declared if one is not None for path in one.paths)


def fields_with(types: Types, test: Callable[[object], bool]) -> Iterator[tuple[type, str]]:
    """The records and names of the fields for which a part of the annotation passes the test. Inner records count by themselves."""
    for kind, fields in types.records.items():
        hints = _hints(kind)
        for name, field in fields.items():
            records = _inner_records(types, field.node, hints.get(name))
            if any(map(test, _parts(hints.get(name), records))):
                yield kind, name


def _inner_records(types: Types, node: Node, hint: Any) -> dict[int, object]:
    """The records that the schema of a field describes, by their ids. Below a plain validator, it describes none."""
    from pydantic import PlainValidator  # only programs with a model load pydantic

    records: dict[int, object] = {}
    waiting, seen = [node], set[int]()
    while waiting:
        for one in types.choices([waiting.pop()]):
            if one.get("type") in ("model", "dataclass") and one["cls"] in types.records:
                records[id(one["cls"])] = one["cls"]
            elif id(one) not in seen:
                seen.add(id(one))
                waiting += one.get("fields", {}).values()
                waiting += [one["values_schema"]] if "values_schema" in one else []
    for part in _parts(hint, dict(records)):  # a record may occur both ways
        if any(isinstance(one, PlainValidator) for one in get_args(part)):
            for below in _parts(part, {}):
                records.pop(id(below), None)
    return records


def _has_fields(kind: object) -> bool:
    """A tuple may be a `NamedTuple`, and a dict a `TypedDict`."""
    return isinstance(kind, type) and (issubclass(kind, tuple | dict) or is_model(kind) or is_dataclass(kind))


def _parts(hint: Any, seen: dict[int, object], *, enters_classes: bool = True) -> Iterator[object]:
    if id(hint) in seen:
        return
    seen[id(hint)] = hint
    yield hint
    if isinstance(hint, type):
        inner = [*_hints(hint).values()] if enters_classes else []
    else:  # also an alias or a `NewType`
        inner = [
            *get_args(hint),
            *(getattr(hint, name, None) for name in ("__origin__", "__value__", "__supertype__")),
        ]
    for one in inner:
        yield from _parts(one, seen, enters_classes=enters_classes)


def _hints(kind: Any) -> dict[str, Any]:
    if not _has_fields(kind):
        return {}
    if is_model(kind):
        return {name: field.rebuild_annotation() for name, field in kind.model_fields.items()}
    with suppress(Exception):  # another library's annotations may not be meant for evaluation
        return get_type_hints(
            kind,
            localns={kind.__name__: kind} if "<locals>" in kind.__qualname__ else None,
            include_extras=True,
        )
    return {name: field.type for name, field in getattr(kind, "__dataclass_fields__", {}).items()}
