"""The canonical form of an object: a hashable value that holds everything in it, and from which it can be rebuilt.

The search keeps only forms, and runs each step on objects rebuilt from them. So a form cannot omit a field unnoticed: the
field would be missing from the rebuilt object. An object whose content is out of sight raises `TypeError`.

The order of a dictionary counts, because code can see it. The order of a set does not. If two places hold the same mutable
object, they do so in the copy too. An object that hashes by value has no identity. Classes, members of enums and the
functions of modules stand for themselves. A closure or a bound method includes what it refers to.

A number, a string or None is its own form. Any other form is a tuple: the function that rebuilds it, and what that needs.
The search spends most of its time here, so the loops test for plain values themselves.
"""

import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Hashable, Iterable
from copy import copy
from enum import Enum
from functools import partial
from itertools import chain
from types import BuiltinFunctionType, CellType, FunctionType, MemberDescriptorType, MethodType, ModuleType
from typing import Any

Form = tuple[Any, ...]
Seen = dict[int, int]  # by `id`: the number of each mutable object so far
Made = list[Any]  # the copies of these objects, by their numbers

_PLAIN = frozenset({type(None), int, float, str, bytes})
_BUILT_IN = 1 << 8  # in `type.__flags__`: the class is immutable, as those written in C are


def freeze(thing: object) -> Hashable:
    """The form of `thing`. Objects with equal forms behave alike."""
    form: Hashable = _forms([thing], {})[0]
    return form


def thaw(form: Hashable) -> Any:
    """A new object with this form."""
    return _things([form], [])[0]


def _forms(things: Iterable[Any], seen: Seen) -> list[Any]:
    return [one if type(one) in _PLAIN else _FREEZERS[type(one)](one, seen) for one in things]


def _things(forms: Iterable[Any], made: Made) -> list[Any]:
    return [one[0](one, made) if type(one) is tuple else one for one in forms]


def _met(thing: object, seen: Seen) -> Form | None:
    """Number a mutable object. Returns a reference if it has a number already."""
    if id(thing) in seen:
        return _again, seen[id(thing)]
    seen[id(thing)] = len(seen)
    return None


def _again(form: Form, made: Made) -> Any:
    return made[form[1]]


# Values


def _freeze_atom(thing: Any, seen: Seen) -> Form:
    return _thaw_atom, thing, type(thing)  # with its class, because True == 1


def _thaw_atom(form: Form, made: Made) -> Any:
    return form[1]


def _freeze_tuple(thing: Any, seen: Seen) -> Form:
    if _PLAIN.issuperset(map(type, thing)):
        return _thaw_atom, thing, type(thing)
    return _thaw_tuple, type(thing), *_forms(thing, seen)


def _thaw_tuple(form: Form, made: Made) -> Any:
    return tuple.__new__(form[1], _things(form[2:], made))


def _call(seen: Seen, function: Callable[..., Any], *args: object) -> Form:
    """The form of what `function(*args)` returns."""
    return _thaw_call, function, *_forms(args, seen)


def _thaw_call(form: Form, made: Made) -> Any:
    return form[1](*_things(form[2:], made))


# Functions


def _freeze_function(thing: Any, seen: Seen) -> Form:
    if "<locals>" not in thing.__code__.co_qualname:
        return _freeze_atom(thing, seen)
    inner = thing.__defaults__, thing.__closure__, thing.__kwdefaults__
    return _thaw_closure, thing.__code__, thing.__globals__["__name__"], *_forms(inner, seen)


def _thaw_closure(form: Form, made: Made) -> Any:
    defaults, cells, keywords = _things(form[3:], made)
    closure = FunctionType(form[1], vars(sys.modules[form[2]]), None, defaults, cells)
    closure.__kwdefaults__ = keywords
    return closure


def _freeze_cell(thing: Any, seen: Seen) -> Form:
    content = [] if thing == CellType() else [thing.cell_contents]
    return _met(thing, seen) or (_thaw_cell, *_forms(content, seen))


def _thaw_cell(form: Form, made: Made) -> Any:
    made.append(cell := CellType())
    for content in _things(form[1:], made):
        cell.cell_contents = content
    return cell


def _freeze_built_in(thing: Any, seen: Seen) -> Form:
    if isinstance(thing.__self__, ModuleType | None):
        return _freeze_atom(thing, seen)
    return _call(seen, getattr, thing.__self__, thing.__name__)


def _partial(function: Callable[..., Any], args: Form, keywords: dict[str, Any]) -> Any:
    return partial(function, *args, **keywords)


# Containers


def _freeze_list(thing: Any, seen: Seen) -> Form:
    return _met(thing, seen) or (
        _thaw_list,
        type(thing),
        getattr(thing, "maxlen", None),
        *_forms(thing, seen),
    )


def _thaw_list(form: Form, made: Made) -> Any:
    made.append(thing := form[1]() if form[2] is None else deque(maxlen=form[2]))
    if len(form) > 3:
        thing.extend(_things(form[3:], made))
    return thing


def _freeze_dict(thing: Any, seen: Seen) -> Form:
    factory, items = getattr(thing, "default_factory", None), chain.from_iterable(thing.items())
    return _met(thing, seen) or (_thaw_dict, type(thing), factory, *_forms(items, seen))


def _thaw_dict(form: Form, made: Made) -> Any:
    made.append(thing := form[1].__new__(form[1]) if form[2] is None else defaultdict(form[2]))
    if len(form) > 3:
        items = _things(form[3:], made)
        for at in range(0, len(items), 2):
            thing[items[at]] = items[at + 1]
    return thing


def _freeze_set(thing: Any, seen: Seen) -> Form:
    inside: Seen = {}
    members = frozenset(_forms(thing, inside))
    if inside:
        raise TypeError(f"{thing!r} holds mutable objects, whose order has no canonical form")
    return (type(thing) is set and _met(thing, seen)) or (_thaw_set, type(thing), members)


def _thaw_set(form: Form, made: Made) -> Any:
    thing = form[1](_things(form[2], made))
    if form[1] is set:
        made.append(thing)
    return thing


# Instances


def _freeze_error(thing: Any, seen: Seen) -> Form:
    return _met(thing, seen) or (_thaw_error, type(thing), *_forms([thing.args, vars(thing)], seen))


def _thaw_error(form: Form, made: Made) -> Any:
    made.append(error := form[1].__new__(form[1]))
    error.args, error.__dict__ = _things(form[2:], made)
    return error


class _Unset:
    """Stands in a slot that has no value."""


class _Instances:
    """Freezes and thaws the instances of one class: all slots, then the values in `__dict__`."""

    def __init__(self, kind: type) -> None:
        bases = kind.__mro__[:-1]
        if not bases or any(base.__flags__ & _BUILT_IN for base in bases):
            raise TypeError(
                f"the search cannot see what is in a {kind.__qualname__}; keep it out of the parts"
            )
        slots = [one for base in bases for one in vars(base).values() if type(one) is MemberDescriptorType]
        self._kind = kind
        self._slots = [slot.__name__ for slot in slots]
        self._setters = [slot.__set__ for slot in slots]
        self._has_identity = kind.__hash__ in (None, object.__hash__)
        self._has_dict = kind.__dictoffset__ != 0
        self._names: dict[tuple[str, ...], tuple[str, ...]] = {}
        self._thaw = self.thaw

    def freeze(self, thing: Any, seen: Seen) -> Form:
        if self._has_identity and (again := _met(thing, seen)):
            return again
        values = [getattr(thing, name, _Unset) for name in self._slots]
        names: tuple[str, ...] = ()
        if self._has_dict:
            fields = thing.__dict__
            names = self._names.get(tuple(fields)) or self._names.setdefault(
                tuple(fields), tuple(sorted(fields))
            )
            values += map(fields.__getitem__, names)
        return self._thaw, names, *_forms(values, seen)

    def thaw(self, form: Form, made: Made) -> Any:
        thing: Any = object.__new__(self._kind)
        if self._has_identity:
            made.append(thing)
        values = _things(form[2:], made)
        for setter, value in zip(self._setters, values, strict=False):
            if value is not _Unset:
                setter(thing, value)
        if form[1]:
            thing.__dict__.update(zip(form[1], values[len(self._slots) :], strict=True))
        return thing


class _Freezers(dict[type, Callable[[Any, Seen], Form]]):
    def __missing__(self, kind: type) -> Callable[[Any, Seen], Form]:
        if issubclass(kind, bool | range | Enum | type):
            self[kind] = _freeze_atom
        elif issubclass(kind, tuple) and not kind.__dictoffset__:
            self[kind] = _freeze_tuple
        elif issubclass(kind, BaseException):
            self[kind] = _freeze_error
        else:
            self[kind] = _Instances(kind).freeze
        return self[kind]


_FREEZERS = _Freezers(
    {
        **dict.fromkeys([list, deque, bytearray], _freeze_list),
        **dict.fromkeys([dict, defaultdict, OrderedDict, Counter], _freeze_dict),
        **dict.fromkeys([set, frozenset], _freeze_set),
        FunctionType: _freeze_function,
        CellType: _freeze_cell,
        BuiltinFunctionType: _freeze_built_in,
        MethodType: lambda thing, seen: _call(seen, MethodType, thing.__func__, thing.__self__),
        partial: lambda thing, seen: _call(seen, _partial, thing.func, thing.args, thing.keywords),
        type(iter(())): lambda thing, seen: _call(seen, iter, tuple(copy(thing))),
    }
)
