"""Finds the fields of a model whose annotations mention a type, such as those with a secret."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any, get_args, get_type_hints

from quorate.core.values.message_types import is_model, is_secret

from .declared import Types


def without_repr(kind: Any) -> set[str]:
    """The fields of a class that have `repr=False`."""
    found = getattr(kind, "__pydantic_fields__", None) or getattr(kind, "__dataclass_fields__", {})
    return {name for name, field in found.items() if not field.repr}


def secret_fields(types: Types) -> set[tuple[type, str]]:
    hidden = {(kind, name) for kind in types.records for name in without_repr(kind)}
    return hidden.union(fields_with(types, is_secret))


@lru_cache(maxsize=64)
def secret_names(types: Types) -> frozenset[str]:
    """The stored names of the fields, at any depth, whose content a `repr` of the state would hide."""
    declared = (types.records[kind].get(name) for kind, name in secret_fields(types))
    return frozenset(path[0] for one in declared if one is not None for path in one.paths)


def fields_with(types: Types, test: Callable[[object], bool]) -> Iterator[tuple[type, str]]:
    """The records and names of the fields for which a part of the annotation passes the test. Inner records count by themselves."""
    for kind, fields in types.records.items():
        hints = _hints(kind)
        for name in fields:
            if any(map(test, _parts(hints.get(name), {id(one): one for one in types.records}))):
                yield kind, name


def _parts(hint: Any, seen: dict[int, object]) -> Iterator[object]:
    if id(hint) in seen:
        return
    seen[id(hint)] = hint
    yield hint
    if isinstance(hint, type):
        has_fields = issubclass(hint, tuple | dict) or is_model(
            hint
        )  # a `NamedTuple`, `TypedDict` or `RootModel`
        inner = [*_hints(hint).values()] if has_fields else []
    else:  # also an alias or a `NewType`
        inner = [
            *get_args(hint),
            *(getattr(hint, name, None) for name in ("__origin__", "__value__", "__supertype__")),
        ]
    for one in inner:
        yield from _parts(one, seen)


def _hints(kind: Any) -> dict[str, Any]:
    if is_model(kind):
        return {name: field.rebuild_annotation() for name, field in kind.model_fields.items()}
    with suppress(Exception):  # another library's annotations may not be meant for evaluation
        return get_type_hints(
            kind,
            localns={kind.__name__: kind} if "<locals>" in kind.__qualname__ else None,
            include_extras=True,
        )
    return {name: field.type for name, field in getattr(kind, "__dataclass_fields__", {}).items()}
