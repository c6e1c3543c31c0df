"""Restores the frozendicts in a received value.

msgpack encodes a `frozendict` as a dict, and asks no hook. A sender could find one only by a walk through every message. So the
receiver restores those that it can be sure of: in a key or a member of a set, and in a field whose annotation says so.
"""

from collections.abc import Callable
from functools import partial
from types import NoneType, UnionType
from typing import Annotated, Any, TypeAliasType, get_args, get_origin

from .message_types import field_names_of

Restore = Callable[[Any], Any]

_SIMPLE = (NoneType, bool, int, float, str, bytes)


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


def restorer(hint: Any, aliases: dict[TypeAliasType, Restore | None] | None = None) -> Restore | None:
    """A function that freezes the dicts where `hint` allows only a frozendict. None if it has no such place.

    `aliases` has those that were met, because an alias may refer to itself.
    """
    aliases = {} if aliases is None else aliases
    origin, arguments = get_origin(hint) or hint, get_args(hint)
    if isinstance(origin, TypeAliasType):
        return _of_alias(origin, aliases)
    if origin is Annotated:
        return restorer(arguments[0], aliases)
    if origin is UnionType:
        choices = [one for one in arguments if one not in _SIMPLE]
        return restorer(choices[0], aliases) if len(choices) == 1 else None
    if getattr(origin, "__module__", None) not in ("builtins", "collections.abc"):
        return None
    inner = [restorer(one, aliases) for one in arguments if one is not ...]
    if origin is not frozendict and not any(inner):
        return None
    return partial(_within, origin is frozendict, [one or _same for one in inner])


def _of_alias(alias: TypeAliasType, aliases: dict[TypeAliasType, Restore | None]) -> Restore | None:
    if alias not in aliases:
        try:
            hint = alias.__value__
        except NameError:  # only a type checker knows one of its names
            return None
        aliases[alias] = None  # first without its references to itself
        if restorer(hint, dict(aliases)) is not None:
            aliases[alias] = lambda value: whole(value)
            whole = restorer(hint, aliases) or _same
    return aliases[alias]


def _within(freezes: bool, inner: list[Restore], value: Any) -> Any:
    kind = type(value)
    if kind is dict:
        if len(inner) == 2 and inner[1] is not _same:
            value = {key: inner[1](part) for key, part in value.items()}
        return frozendict(value) if freezes else value
    if kind in (list, tuple) and len(inner) == 1:
        return kind(map(inner[0], value))
    if kind is tuple and len(inner) == len(value):
        return tuple(restore(one) for restore, one in zip(inner, value, strict=True))
    return value


def _same(value: Any) -> Any:
    return value
