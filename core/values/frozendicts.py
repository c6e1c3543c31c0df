"""Restores the frozendicts in a received value.

msgpack encodes a `frozendict` as a dict, and asks no hook. A sender could find one only by a walk through every message. So the
receiver restores those that it can be sure of: in a key or a member of a set, and in a field whose annotation says so.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from types import NoneType, UnionType
from typing import Annotated, Any, Final, NewType, TypeAliasType, get_args, get_origin

from msgpack import unpackb

from .message_types import field_names_of

_SIMPLE = (NoneType, bool, int, float, str, bytes)
_CONTAINER_MODULES = ("builtins", "collections", "collections.abc")


def hashable(key: Any) -> Any:
    """Freeze the dicts that keep a received key from being hashed. The sender could hash it, so they were frozen there."""
    try:
        hash(key)
    except TypeError:
        if type(key) is dict:
            return frozendict({at: hashable(part) for at, part in key.items()})
        if isinstance(key, tuple):
            return tuple.__new__(type(key), map(hashable, key))
        for name in field_names_of(type(key)) or ():
            object.__setattr__(key, name, hashable(getattr(key, name)))
    return key


def dict_of(pairs: Iterable[tuple[Any, Any]]) -> dict[Any, Any]:
    return {hashable(key): part for key, part in pairs}


def raw(data: bytes) -> Any:
    """A stored value as msgpack has it, with its extensions still encoded."""
    try:
        return unpackb(data, strict_map_key=False)
    except TypeError:
        return unpackb(data, strict_map_key=False, object_pairs_hook=dict_of)


def needs_restoring(hint: Any, seen: tuple[Any, ...] = ()) -> bool:
    """Whether an annotation has a frozendict that `restored` reaches. `seen` ends the walk through a recursive alias."""
    if any(hint is one for one in seen):
        return False
    origin, members = _container(hint)
    return origin is frozendict or any(needs_restoring(one, (*seen, hint)) for one in members)


def restored(hint: Any, value: Any) -> Any:
    """Freeze the dicts of a received value where `hint` allows only a frozendict. It may change the value in place."""
    if type(value) in _SIMPLE:
        return value
    origin, members = _container(hint)
    if len(members) == 1 and isinstance(value, dict | list | deque):
        for at, part in list(value.items() if isinstance(value, dict) else enumerate(value)):
            value[at] = restored(members[0], part)
    elif len(members) == 1 and type(value) is tuple:
        return tuple(restored(members[0], part) for part in value)
    elif type(value) is tuple and len(members) == len(value):
        return tuple(map(restored, members, value, strict=True))
    return frozendict(value) if origin is frozendict and type(value) is dict else value


def _container(hint: Any) -> tuple[Any, tuple[Any, ...]]:
    """The class that an annotation stands for, and the annotations of its members. Those of keys and sets are left out."""
    origin, arguments = get_origin(hint) or hint, get_args(hint)
    if isinstance(origin, TypeAliasType):
        with suppress(Exception):  # an alias may be any expression, which only a type checker understands
            return _container(origin.__value__)
    elif isinstance(origin, NewType):
        return _container(origin.__supertype__)
    elif (origin is Annotated or origin is Final) and arguments:
        return _container(arguments[0])
    elif origin is UnionType:
        if len(choices := [one for one in arguments if one not in _SIMPLE]) == 1:
            return _container(choices[0])
    elif isinstance(origin, type) and origin.__module__ in _CONTAINER_MODULES:
        if issubclass(origin, Mapping):
            return origin, arguments[1:]
        if not issubclass(origin, AbstractSet):
            return origin, tuple(one for one in arguments if one is not ...)
    return origin, ()
