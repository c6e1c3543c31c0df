"""The canonical form of an object: a hashable value that holds everything in it, and from which it can be rebuilt.

The search keeps only forms, and runs each step on objects rebuilt from them. So a form cannot omit a field unnoticed: the
field would be missing from the rebuilt object. An object whose content is out of sight raises `TypeError`.

The order of a dictionary counts, because code can see it. The order of a set does not. If two places hold the same mutable
object, they do so in the copy too. An object that hashes by value has no identity. Classes, members of enums and
the functions of modules stand for themselves. A closure or a bound method includes what it refers to.
"""

import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Hashable
from copy import copy
from enum import Enum
from functools import cache, partial
from types import BuiltinFunctionType, CellType, FunctionType, MethodType, ModuleType
from typing import Any

_PLAIN = frozenset({type(None), int, float, str, bytes})
_BUILT_IN = 1 << 8  # in `type.__flags__`: the class is immutable, as those written in C are
_ITSELF, _AGAIN, _UNSET = "itself", "again", ("unset",)


def freeze(thing: object) -> Hashable:
    """The form of `thing`. Objects with equal forms behave alike."""
    return _freeze(thing, {})


def thaw(form: Hashable) -> Any:
    """A new object with this form."""
    return _thaw(form, [])


def _freeze(thing: Any, seen: dict[int, int]) -> Any:
    kind = type(thing)
    if kind in _PLAIN:
        return thing
    shape, slots, has_identity = _layout(kind)
    if shape == "function" and "<locals>" in thing.__code__.co_qualname:
        inner = thing.__defaults__, thing.__closure__, thing.__kwdefaults__
        return (kind, thing.__code__, thing.__globals__["__name__"], _freeze(inner, seen))
    if shape == "built-in" and not isinstance(thing.__self__, ModuleType | None):
        return (kind, thing.__name__, _freeze(thing.__self__, seen))
    if shape in ("atom", "function", "built-in"):
        return (_ITSELF, kind, thing)  # with its class, because True == 1
    if has_identity:
        if id(thing) in seen:
            return (_AGAIN, seen[id(thing)])
        seen[id(thing)] = len(seen)
    if shape == "object":
        fields = [_freeze(getattr(thing, name), seen) if hasattr(thing, name) else _UNSET for name in slots]
        for name, value in sorted(getattr(thing, "__dict__", {}).items()):
            fields += name, _freeze(value, seen)
        return (kind, *fields)
    if shape in ("tuple", "list"):
        return (kind, getattr(thing, "maxlen", None), *[_freeze(item, seen) for item in thing])
    if shape == "dict":
        items = [_freeze(half, seen) for item in thing.items() for half in item]
        return (kind, getattr(thing, "default_factory", None), *items)
    if shape == "set":
        inside: dict[int, int] = {}
        members = frozenset([_freeze(item, inside) for item in thing])
        if inside:
            raise TypeError(f"{thing!r} holds mutable objects, whose order has no canonical form")
        return (kind, members)
    if shape == "method":
        return (kind, thing.__func__, _freeze(thing.__self__, seen))
    if shape == "cell":
        return (kind, _UNSET if thing == CellType() else _freeze(thing.cell_contents, seen))
    if shape == "iterator":
        return (kind, _freeze(tuple(copy(thing)), seen))
    if shape == "partial":
        return (kind, *[_freeze(part, seen) for part in (thing.func, thing.args, thing.keywords)])
    return (kind, _freeze(thing.args, seen), _freeze(vars(thing), seen))


def _thaw(form: Any, made: list[Any]) -> Any:
    if type(form) is not tuple:
        return form
    kind = form[0]
    if kind is _ITSELF:
        return form[2]
    if kind is _AGAIN:
        return made[form[1]]
    shape, slots, has_identity = _layout(kind)
    if shape == "tuple":
        return tuple.__new__(kind, [_thaw(item, made) for item in form[2:]])
    if shape == "method":
        return MethodType(form[1], _thaw(form[2], made))
    if shape == "built-in":
        return getattr(_thaw(form[2], made), form[1])
    if shape == "function":
        defaults, cells, keywords = _thaw(form[3], made)
        closure = FunctionType(form[1], vars(sys.modules[form[2]]), None, defaults, cells)
        closure.__kwdefaults__ = keywords
        return closure
    if shape == "iterator":
        return iter(_thaw(form[1], made))
    if shape == "partial":
        function, args, keywords = [_thaw(part, made) for part in form[1:]]
        return partial(function, *args, **keywords)
    thing: Any
    if shape == "set":
        thing = kind(_thaw(item, made) for item in form[1])
    elif kind is deque:
        thing = deque(maxlen=form[1])
    elif kind is defaultdict:
        thing = defaultdict(form[1])
    else:
        thing = object.__new__(kind) if shape == "object" else kind.__new__(kind)
    if has_identity:
        made.append(thing)
    if shape == "object":
        for name, value in zip(slots, form[1:], strict=False):
            if value is not _UNSET:
                object.__setattr__(thing, name, _thaw(value, made))
        for at in range(1 + len(slots), len(form), 2):
            thing.__dict__[form[at]] = _thaw(form[at + 1], made)
    elif shape == "list":
        thing.extend([_thaw(item, made) for item in form[2:]])
    elif shape == "dict":
        for at in range(2, len(form), 2):
            key = _thaw(form[at], made)
            thing[key] = _thaw(form[at + 1], made)
    elif shape == "cell" and form[1] is not _UNSET:
        thing.cell_contents = _thaw(form[1], made)
    elif shape == "error":
        thing.args = _thaw(form[1], made)
        thing.__dict__ = _thaw(form[2], made)
    return thing


@cache
def _layout(kind: type) -> tuple[str, tuple[str, ...], bool]:
    """How instances of a class are taken apart, their slots, and whether they have an identity."""
    if issubclass(kind, bool | range | Enum | type):
        return "atom", (), False
    if kind in (FunctionType, BuiltinFunctionType):
        return "function" if kind is FunctionType else "built-in", (), False
    if kind is CellType:
        return "cell", (), True
    if kind is type(iter(())):
        return "iterator", (), False
    if issubclass(kind, tuple) and not kind.__dictoffset__:
        return "tuple", (), False
    if kind in (list, deque, bytearray):
        return "list", (), True
    if kind in (dict, defaultdict, OrderedDict, Counter):
        return "dict", (), True
    if kind in (set, frozenset):
        return "set", (), kind is set
    if kind in (MethodType, partial):
        return "method" if kind is MethodType else "partial", (), False
    if issubclass(kind, BaseException):
        return "error", (), True
    bases = kind.__mro__[:-1]
    if not bases or any(base.__flags__ & _BUILT_IN for base in bases):
        raise TypeError(f"the search cannot see what is in a {kind.__qualname__}; keep it out of the parts")
    slots = tuple(
        name
        for base in bases
        for name, member in vars(base).items()
        if type(member).__name__ == "member_descriptor"
    )
    return "object", slots, kind.__hash__ is None or kind.__hash__ is object.__hash__
