"""Copies the values that enter or leave a typed state, so that a caller on the same node shares nothing with it."""

from collections import deque
from copy import copy
from enum import Enum
from operator import is_
from typing import Any

from .records import ATOMS, UNKNOWN, assign, attributes, shape_of
from .table import Table


def detached(value: Any) -> Any:
    """A deep copy of containers and records, in which a `Table` is a dict. Other objects are shared.

    An exception keeps its identity, and gets copies of its arguments and attributes.
    """
    if type(value) in ATOMS:
        return value
    if isinstance(value, BaseException):
        value.args = _copy(value.args, {})
        vars(value).update(_copy(vars(value), {}))
        return value
    return _copy(value, {})


def _copy(value: Any, above: dict[int, Any]) -> Any:
    """`above` has the copies of the containers around `value`, which end a cycle."""
    kind = type(value)
    if kind in ATOMS:
        return value
    if isinstance(value, tuple):
        if ATOMS.issuperset(map(type, value)):
            return value
        members = [_copy(one, above) for one in value]
        return value if all(map(is_, members, value, strict=False)) else tuple.__new__(kind, members)
    if kind is frozendict:
        return frozendict({key: _copy(one, above) for key, one in value.items()})  # pyright: ignore[reportCallIssue]  # its stubs lack this class
    if isinstance(value, Enum):
        return value
    if id(value) in above:
        return above[id(value)]
    new: Any
    if isinstance(value, list | deque):
        new = above[id(value)] = copy(value)
        for index, one in enumerate(value):
            if type(one) not in ATOMS:
                new[index] = _copy(one, above)
    elif isinstance(value, dict | Table):
        new = above[id(value)] = copy(value) if isinstance(value, dict) else dict(value)
        for key, one in list(new.items()):
            if type(one) not in ATOMS:
                new[key] = _copy(one, above)
    elif (shape := shape_of(kind)) is not None:
        inner = [pair for pair in attributes(value, shape).items() if type(pair[1]) not in ATOMS]
        if shape.frozen and not inner:
            return value
        new = above[id(value)] = copy(value)
        if shape.is_model:
            vars(new).pop(UNKNOWN, None)
        for name, one in inner:
            assign(new, shape, name, _copy(one, above))
    else:
        return copy(value) if isinstance(value, set | bytearray) else value
    return above.pop(id(value))
