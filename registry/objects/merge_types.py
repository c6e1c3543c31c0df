"""Chooses the merge rules for a type from its annotations, and refuses a type that could mean several things.

Every part of the type is examined here, so that a missing rule shows at import, and not in the first network partition.
"""

import inspect
from annotationlib import Format
from collections import Counter, OrderedDict, abc, defaultdict, deque
from dataclasses import MISSING, dataclass, replace
from datetime import timedelta
from enum import Enum
from functools import cache, partial
from numbers import Number
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    ForwardRef,
    Literal,
    NewType,
    NotRequired,
    ReadOnly,
    Required,
    TypeAliasType,
    TypeGuard,
    TypeVar,
    get_args,
    get_origin,
    get_type_hints,
)

from quorate.core.runtime.signatures import annotations_of, signature
from quorate.core.values.annotations import is_given
from quorate.core.values.message_types import field_names_of, is_model

from . import merge_rules as rules
from .merge_rules import Fields, Rule

_QUALIFIERS = (Final, Required, NotRequired, ReadOnly)
_DICTS = (dict, frozendict, defaultdict, OrderedDict, abc.Mapping, abc.MutableMapping)
_SETS = (set, frozenset, abc.Set, abc.MutableSet)
_LISTS = (list, tuple, deque, abc.Sequence, abc.MutableSequence)


class Meaning(Enum):
    """What a value means for a merge. `Merge` has these as its attributes."""

    ADD = "add"
    APPEND = "append"
    MAXIMUM = "maximum"
    MINIMUM = "minimum"
    LATEST = "latest"

    def __repr__(self) -> str:
        return f"quorate.Merge.{self.name}"


@dataclass(frozen=True, slots=True)
class _Place:
    """Where a type occurs in the state. `is_created`: the base may lack the value, because both owners can create it."""

    path: str
    is_created: bool = False

    def field(self, name: str) -> "_Place":
        return replace(self, path=f"{self.path}.{name}")

    def subclass(self, kind: type) -> "_Place":
        return replace(self, path=f"{self.path}({kind.__name__})")

    def entry(self) -> "_Place":
        return _Place(f"{self.path}[...]", is_created=True)

    def refusal(self, why: str) -> TypeError:
        return TypeError(f"cannot merge {self.path}: {why}")


def rule_for(hint: Any) -> Rule:
    """Return the rule for a state of this type. Raises `TypeError`."""
    is_named = isinstance(hint, type | TypeAliasType)
    return _Search().rule(hint, _Place(hint.__name__ if is_named else "state"))


def allows_none(hint: Any) -> bool:
    return NoneType in _choices(hint)


class _Search:
    """Remembers the types that it has seen, because a type may contain itself."""

    def __init__(self) -> None:
        self._seen: list[tuple[Any, bool, Rule]] = []  # an annotation need not be hashable

    def rule(self, hint: Any, place: _Place) -> Rule:
        for seen, is_created, rule in self._seen:
            if seen == hint and is_created == place.is_created:
                return rule
        recursive = rules.Recursive()
        self._seen.append((hint, place.is_created, recursive))
        recursive.rule = self._new_rule(hint, place)
        return recursive.rule

    def _new_rule(self, hint: Any, place: _Place) -> Rule:
        hint, notes = _unwrapped(hint)
        declared = _declared(notes, place)
        if declared is Meaning.LATEST:
            return rules.latest
        if callable(declared):
            return rules.ByFunction(declared)

        choices = [one for one in _choices(hint) if one is not NoneType]
        is_optional = allows_none(hint)
        if declared is not None:
            rule = _rule_of_meaning(declared, [_unwrapped(one)[0] for one in choices], place)
        elif all(map(_is_plain, choices)):
            return rules.latest
        elif not isinstance(hint, UnionType):
            return self._structure(hint, place)
        elif len(choices) == 1:
            rule = self.rule(choices[0], replace(place, is_created=True))
        else:
            rule = self._union(hint, choices, replace(place, is_created=True))
        return rules.OrNone(rule) if is_optional else rule

    def _structure(self, hint: Any, place: _Place) -> Rule:
        kind, arguments = _class_of(hint), get_args(hint)
        if kind in _DICTS and len(arguments) == 2:
            return rules.ByKey(self.rule(arguments[1], place.entry()))
        if kind in _SETS and arguments:
            return rules.members
        if _is_typed_dict(kind):
            hints = _field_hints(hint)
            return rules.ByItem({name: self.rule(one, place.field(name)) for name, one in hints.items()})
        if _is_record(kind):
            return self._records([hint], place)
        raise place.refusal(_cure(hint))

    def _union(self, hint: Any, choices: list[Any], place: _Place) -> Rule:
        records = []
        for choice in choices:
            inner, notes = _unwrapped(choice)
            if _is_record(_class_of(inner)) and _declared(notes, place) is None:
                records.append(inner)
            elif not _is_plain(choice):
                raise place.refusal(_cure(hint))
        return self._records(records, place)

    def _records(self, hints: list[Any], place: _Place) -> Rule:
        """A value may be of a subclass. One that is defined later is examined when it is first merged."""
        declared = {_class_of(hint): hint for hint in hints}

        @cache
        def fields_of(kind: type) -> Fields | None:
            if not issubclass(kind, tuple(declared)):
                return None
            within = place if [kind] == list(declared) else place.subclass(kind)
            try:
                return self._fields(declared.get(kind, kind), within)
            except TypeError:
                self._seen.clear()  # it has unfinished rules
                raise

        kinds = list(declared)
        for kind in kinds:
            fields_of(kind)
            kinds.extend(type.__subclasses__(kind))
        return rules.ByField(fields_of)

    def _fields(self, hint: Any, place: _Place) -> Fields:
        kind = _class_of(hint)
        if is_model(kind) and kind.model_config.get("extra") == "allow":
            raise place.refusal(f"the extra fields of {kind.__name__} have no types. {_as_a_whole(hint)}")
        hints = _field_hints(hint)
        found = {
            name: self.rule(hints.get(name, Any), place.field(name)) for name in field_names_of(kind) or ()
        }
        defaults = {}
        for name, default in _defaults(kind).items():
            if place.is_created and _counting_types(hints[name], place):
                defaults[name] = _checked_default(kind, hints[name], default, place.field(name))
            elif not isinstance(default, _Factory) and _is_scalar(type(default)):
                defaults[name] = default
        return Fields(found, defaults)


def _declared(notes: list[object], place: _Place) -> Meaning | Rule | None:
    """The rule among the metadata of `Annotated`. The outermost one counts, so a field can override its alias."""
    for note in reversed(notes):
        if isinstance(note, Meaning):
            return note
        if _is_function(note):
            try:
                signature(note).bind("base", "earlier", "later")
            except TypeError, ValueError:
                raise place.refusal(
                    f"{_text(note)} does not take (base, earlier, later). "
                    f"Use a function that does, or one of {', '.join(map(repr, Meaning))}"
                ) from None
            return note
    return None


def _is_function(note: object) -> TypeGuard[abc.Callable[..., Any]]:
    """Classes and other callable objects in `Annotated` belong to other libraries."""
    return inspect.isroutine(note) or isinstance(note, partial)


def _rule_of_meaning(meaning: Meaning, choices: list[Any], place: _Place) -> Rule:
    kinds = [_class_of(one) for one in choices]
    are_numbers = all(map(_is_number, kinds))
    if meaning is Meaning.APPEND:
        if all(map(_is_list, choices)):
            for choice in choices:
                _check_immutable((get_args(choice) or [Any])[0], place.entry(), [])
            return rules.append
    elif kinds == [Counter]:
        return rules.ByKey(_rule_of_meaning(meaning, [int], place))
    elif meaning is Meaning.ADD:
        if are_numbers:
            return rules.add
    elif are_numbers or (len(kinds) == 1 and _is_ordered(kinds[0])):
        return rules.maximum if meaning is Meaning.MAXIMUM else rules.minimum

    text = " | ".join(map(_text, choices))
    if len(kinds) == 1 and kinds[0] in _DICTS:
        cure = f"Annotate its values instead, as in dict[str, Annotated[..., {meaning!r}]]"
    else:
        cure = _as_a_whole(text)
    raise place.refusal(f"{meaning!r} does not apply to {text}. {cure}")


def _check_immutable(hint: Any, place: _Place, seen: list[Any]) -> None:
    """`APPEND` knows an item by its content, so it would take an edited item for a new one. Raises `TypeError`."""
    hint = _unwrapped(hint)[0]
    kind = _class_of(hint)
    if hint in seen or hint is ... or _is_scalar(hint):
        return
    seen.append(hint)
    if isinstance(hint, UnionType):
        parts = [(one, place) for one in get_args(hint)]
    elif kind in (tuple, frozenset, frozendict) and get_args(hint):
        parts = [(one, place.entry()) for one in get_args(hint)]
    elif _is_record(kind) and _is_frozen(kind):
        hints = _field_hints(hint)
        parts = [(hints.get(name, Any), place.field(name)) for name in field_names_of(kind) or ()]
        parts += [(one, place.subclass(one)) for one in type.__subclasses__(kind)]
    elif isinstance(hint, str | ForwardRef):
        raise place.refusal(_cure(hint))
    else:
        raise place.refusal(
            f"{Meaning.APPEND!r} is for items that never change, and a value of {_text(hint)} can be changed. "
            "Keep the items in a dict by id. If they never change, declare them with frozen classes, tuples and plain values. "
            "Or merge the list with a function of (base, earlier, later)"
        )
    for part, within in parts:
        _check_immutable(part, within, seen)


def _cure(hint: Any) -> str:
    """Why a type needs a rule, and the annotation to write."""
    kind, text = _class_of(hint), _text(hint)
    choices = [_class_of(one) for one in _choices(hint) if one is not NoneType]
    if kind is Counter or all(map(_is_number, choices)):
        return (
            f"a number can mean several things. Write Annotated[{text}, quorate.Merge.ADD] to count the changes of both owners, "
            "or use MAXIMUM, MINIMUM, LATEST or a function of (base, earlier, later)"
        )
    if _is_list(hint):
        return (
            f"a list can mean several things. If its items never change, write Annotated[{text}, quorate.Merge.APPEND] to keep "
            "the new items of both owners. Otherwise keep them in a dict by id, or use LATEST or a function of (base, earlier, later)"
        )
    if isinstance(hint, str | ForwardRef):
        return f"its type {text} is not defined yet. Define or import that before the Merge is created"
    if kind in (*_DICTS, *_SETS) or hint is Any or isinstance(hint, TypeVar):
        return f"{text} does not say what it holds. Declare that, or write Annotated[{text}, quorate.Merge.LATEST]"
    return f"there is no rule for {text}. {_as_a_whole(text)}"


def _as_a_whole(hint: Any) -> str:
    return (
        f"Write Annotated[{_text(hint)}, quorate.Merge.LATEST], or use a function of (base, earlier, later)"
    )


def _text(hint: Any) -> str:
    if isinstance(hint, ForwardRef):
        return hint.__forward_arg__
    if isinstance(hint, str):
        return hint
    return repr(hint) if get_origin(hint) else getattr(hint, "__name__", repr(hint))


# -- kinds of types


def _class_of(hint: Any) -> Any:
    return get_origin(hint) or hint


def _is_number(kind: Any) -> bool:
    return (
        isinstance(kind, type) and issubclass(kind, Number | timedelta) and not issubclass(kind, bool | Enum)
    )


def _is_scalar(hint: Any) -> bool:
    return _is_number(hint) or _is_plain(hint)


def _is_typed_dict(kind: Any) -> bool:
    return hasattr(kind, "__required_keys__")


def _is_list(hint: Any) -> bool:
    """A tuple of a fixed length is no list."""
    kind = _class_of(hint)
    return kind in _LISTS and (kind is not tuple or get_args(hint)[1:] == (...,))


def _is_ordered(kind: Any) -> bool:
    if not isinstance(kind, type) or issubclass(kind, abc.Mapping | abc.Set | complex):
        return False
    return any("__lt__" in vars(base) for base in kind.__mro__[:-1])


def _is_record(kind: Any) -> bool:
    """Quorate's own classes, such as `Pid`, have fields too, but those make sense only together."""
    if not isinstance(kind, type) or issubclass(kind, Enum):
        return False
    return field_names_of(kind) is not None and not is_given(kind)


def _is_frozen(kind: Any) -> bool:
    """Whether the fields of a record cannot be assigned."""
    if is_model(kind):
        return bool(kind.model_config.get("frozen"))
    options = getattr(kind, "__dataclass_params__", None) or getattr(kind, "__struct_config__", None)
    return issubclass(kind, tuple) if options is None else bool(options.frozen)


def _is_plain(hint: Any) -> bool:
    """Whether a value can only be replaced, as a string, an enum or a date. It then needs no rule."""
    hint, notes = _unwrapped(hint)
    kind = _class_of(hint)
    if any(isinstance(note, Meaning) or _is_function(note) for note in notes):
        return False
    if isinstance(hint, UnionType):
        return all(map(_is_plain, get_args(hint)))
    if kind in (Literal, type, NoneType, bool, str, bytes):
        return True
    if not isinstance(kind, type) or _is_number(kind) or _is_record(kind):
        return False
    if issubclass(kind, Enum):
        return True
    if issubclass(kind, abc.Collection) and field_names_of(kind) is None:
        return False
    return issubclass(kind, abc.Hashable) and any("__eq__" in vars(base) for base in kind.__mro__[:-1])


# -- annotations


def _unwrapped(hint: Any) -> tuple[Any, list[Any]]:
    """The type behind aliases and qualifiers, and the metadata of `Annotated`, the innermost first."""
    notes: list[Any] = []
    while True:
        origin, arguments = _class_of(hint), get_args(hint)
        if origin is Annotated:
            hint = arguments[0]
            notes = [*arguments[1:], *notes]
        elif origin in _QUALIFIERS and arguments:
            hint = arguments[0]
        elif isinstance(origin, TypeAliasType):
            hint = _substituted(origin.__value__, dict(zip(origin.__type_params__, arguments, strict=False)))
        elif isinstance(hint, NewType):
            hint = hint.__supertype__
        else:
            return NoneType if hint is None else hint, notes


def _choices(hint: Any) -> list[Any]:
    """The members of a union, or else the type itself. A member keeps its metadata."""
    inner = _unwrapped(hint)[0]
    if not isinstance(inner, UnionType):
        return [inner]
    found = []
    for member in get_args(inner):
        found += [member] if _unwrapped(member)[1] else _choices(member)
    return found


def _substituted(hint: Any, given: dict[Any, Any]) -> Any:
    if isinstance(hint, TypeVar):
        return given.get(hint, hint)
    if given and get_origin(hint) is not None and (parameters := getattr(hint, "__parameters__", ())):
        return hint[tuple(given.get(one, one) for one in parameters)]
    return hint


def _field_hints(hint: Any) -> dict[str, Any]:
    """The annotations of a class, with their metadata, and with the arguments of a generic class filled in."""
    kind = _class_of(hint)
    if is_model(kind):
        kind.model_rebuild(raise_errors=False)  # it may name a class that was defined after it
        return {name: field.rebuild_annotation() for name, field in kind.model_fields.items()}
    hints = get_type_hints(kind, include_extras=True, format=Format.FORWARDREF)
    own = annotations_of(kind)
    for base in reversed(vars(kind).get("__orig_bases__", kind.__bases__)):
        if _is_record(_class_of(base)):
            hints |= {name: one for name, one in _field_hints(base).items() if name not in own}
    given = dict(zip(getattr(kind, "__parameters__", ()), get_args(hint), strict=False))
    return {name: _substituted(one, given) for name, one in hints.items()}


# -- defaults


@dataclass(frozen=True, slots=True)
class _Factory:
    """A default that a function creates. `takes_data`: pydantic passes it the values of the other fields."""

    function: Any
    takes_data: bool = False


def _defaults(kind: Any) -> dict[str, Any]:
    """The value or the `_Factory` of each field that has a default."""
    defaults = {}
    for name, field in getattr(kind, "__dataclass_fields__", {}).items():
        has_factory = field.default_factory is not MISSING
        defaults[name] = _Factory(field.default_factory) if has_factory else _default_of(field.default)
    for name, field in getattr(kind, "__pydantic_fields__", {}).items():
        defaults[name] = _default_of(field)
    if not is_model(kind):
        for name, parameter in signature(kind).parameters.items():
            if parameter.default is not parameter.empty and not isinstance(defaults.get(name), _Factory):
                defaults[name] = _default_of(parameter.default)
    names = field_names_of(kind) or ()
    return {name: default for name, default in defaults.items() if name in names and default is not MISSING}


def _default_of(declared: Any) -> Any:
    """Look into a `Field` of pydantic or a `Factory` of msgspec, without importing those libraries."""
    if hasattr(declared, "default_factory_takes_validated_data"):
        if declared.default_factory is not None:
            return _Factory(declared.default_factory, declared.default_factory_takes_validated_data)
        return MISSING if declared.is_required() else declared.default
    if type(declared).__module__ == "msgspec._core" and hasattr(declared, "factory"):
        return _Factory(declared.factory)
    return declared


def _checked_default(kind: type, hint: Any, default: Any, place: _Place) -> Any:
    """Return the value of a default, in a record that both owners may create. Raises `TypeError` if a merge would count it.

    No merge can tell whether an owner's record began with the default, or with a value that was passed to it.
    """
    why = f"both owners may create this {kind.__name__}, and"
    cure = f"Begin from zero or empty, or use a function, as in Annotated[{kind.__name__}, your_function]"
    if isinstance(default, _Factory):
        if default.takes_data:
            raise place.refusal(f"{why} its default depends on other fields, so it may count twice. {cure}")
        default = default.function()
    if _is_counted(hint, default, place):
        raise place.refusal(f"{why} then its default of {default!r} could count once or twice. {cure}")
    return default


def _counting_types(hint: Any, place: _Place) -> list[Any]:
    """The choices of a type whose rule combines the contents of both owners' values. Other rules choose one value."""
    inner, notes = _unwrapped(hint)
    declared = _declared(notes, place)
    if declared in (Meaning.MAXIMUM, Meaning.MINIMUM):
        return [one for one in _choices(inner) if _class_of(one) is Counter]
    if declared is not None:
        return [inner] if declared in (Meaning.ADD, Meaning.APPEND) else []
    if isinstance(inner, UnionType):
        return [one for choice in _choices(inner) for one in _counting_types(choice, place)]
    return [] if _is_plain(inner) else [inner]


def _is_counted(hint: Any, value: Any, place: _Place) -> bool:
    """Whether a merge would take a part of this value for something that its owner has added."""
    for choice in _counting_types(hint, place):
        kind = _class_of(choice)
        if _is_typed_dict(kind):
            hints, parts = _field_hints(choice), value or {}
        elif not _is_record(kind):
            return bool(value)
        elif isinstance(value, kind):
            hints = _field_hints(choice if type(value) is kind else type(value))
            parts = rules.values_of(value)
        else:
            continue
        if any(_is_counted(hints[name], part, place) for name, part in parts.items() if name in hints):
            return True
    return False
