"""Reads the fields of a message type that another version of the program has sent or stored.

It follows the changes that a typed state follows: a field that is renamed with an alias, and a `str` or an `int` that becomes an
enum. It runs no validator, and creates only members of the enums that the fields declare.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum, IntEnum, StrEnum
from functools import lru_cache, partial
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin, get_type_hints

from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.runtime.signatures import annotations_of

from .annotation_scope import Scope
from .annotations import is_given
from .frozendicts import needs_restoring, restored
from .message_types import field_names_of, is_model

log = SafeLogger("quorate.links")

Convert = Callable[[Any], Any]

ENUM_VALUES = (str, int)
_COLLECTIONS = (list, tuple, set, frozenset)


class ChangedFields:
    """Those of one class. `converters` are for fields that declare frozendicts or enums, and `plain` fields take an enum's value."""

    def __init__(self, kind: Any) -> None:
        self._names = frozenset(field_names_of(kind) or ())
        self._by_alias = {alias: name for name, some in aliases_of(kind).items() for alias in some}
        self.converters = _enum_fields(kind, lambda _, enum: _to_member(enum)) + _frozendict_fields(kind)
        self.plain = [name for name, hint in _hints(kind).items() if _is_plain(hint)]

    def rename(self, body: list[Any]) -> None:
        """Give the fields in the body of a message this class's names. Its fourth member has the sender's `former_names`."""
        fields, theirs = body[1], body[3] if len(body) > 3 and type(body[3]) is dict else {}
        renamed = {}
        for sent in (*self._by_alias, *theirs):
            if sent in fields and sent not in self._names:
                for one in (sent, *theirs.get(sent, ())):
                    if (name := self._by_alias.get(one, one)) in self._names and name not in fields:
                        fields[name], renamed[sent] = fields.pop(sent), name
                        break
        if renamed and len(body) > 2:
            body[2] = [renamed.get(unset, unset) for unset in body[2]]


def maybe_renamed(kind: type, unknown: Sequence[str], missing: Sequence[str]) -> str:
    """Why a value with the fields `unknown`, and without the fields `missing`, is not read. Only its author knows which it is."""
    old, new = unknown[0], missing[0]
    return (
        f"it has the fields {list(unknown)!r:.200}, which {kind.__qualname__} lacks, and lacks {list(missing)!r:.200}. A renamed field "
        f"would read as its default. If you have renamed {old!r:.100} to {new!r}, declare it as `{new}: Annotated[..., pydantic.Field("
        f"validation_alias=pydantic.AliasChoices({new!r}, {old!r:.100}))]`, with its type for the dots, or have a validator pop the old name from "
        f"the dict that it gets. Otherwise, keep declaring {old!r:.100}"
    )


def _frozendict_fields(kind: Any) -> list[tuple[str, Convert]]:
    """A string is resolved alone, in the class that has it, because `_hints` leaves all as strings if one fails."""
    hints = _hints(kind)
    for base in kind.__mro__:
        with suppress(Exception):  # as in `_hints`
            for name in [name for name, hint in hints.items() if isinstance(hint, str)]:
                if name in (own := annotations_of(base)):
                    hints[name] = Scope.of(base).evaluated(own[name])
    return [(name, partial(restored, hint)) for name, hint in hints.items() if needs_restoring(hint)]


def enum_checks(kind: Any) -> list[tuple[str, Convert]]:
    """By field, a function that warns once of a plain value in the place of an enum.

    Only the sender can do that. The receiver takes such a value for one from before the enum, and replaces it.
    """
    warned: set[str] = set()

    def checker(name: str, enum: type[Enum]) -> Convert:
        to_member = _to_member(enum)

        def check(value: Any) -> Any:
            if type(value) is not enum and name not in warned and to_member(value) is not value:
                warned.add(name)
                log.warning(
                    "%(field)s has a plain %(plain)s, which becomes a member of %(enum)s on another node, or after a load. Pass the "
                    "member, or annotate `%(enum)s | %(plain)s` to keep the plain value. This is logged once.",
                    {
                        "field": f"{kind.__qualname__}.{name}",
                        "plain": type(value).__name__,
                        "enum": enum.__name__,
                    },
                )
            return value

        return _same if issubclass(enum, IntEnum | StrEnum) else check  # these behave as their values do

    return _enum_fields(kind, checker)


def stands_for_value(member: Enum) -> bool:
    """Whether a member may have been a plain value before. The numbers of an ordinary enum shift if they are from `auto`."""
    return type(member._value_) is str or (type(member._value_) is int and isinstance(member, int))


def aliases_of(kind: Any) -> dict[str, list[str]]:
    """By field, the other names under which pydantic finds it."""
    return {name: others for name, others, _ in _aliases(kind)}


# mypy takes a class for unhashable if its instances are.
_remembered: Callable[..., Callable[[Any], Mapping[str, list[str]]]] = lru_cache(maxsize=1000)


@_remembered
def former_names(kind: Any) -> Mapping[str, list[str]]:
    """The `aliases_of` the fields that have `AliasChoices`. The oldest name is the last."""
    return {name: others for name, others, has_choices in _aliases(kind) if has_choices}


def _aliases(kind: Any) -> Iterator[tuple[str, list[str], bool]]:
    hints = _hints(kind)
    fields = getattr(kind, "model_fields" if is_model(kind) else "__pydantic_fields__", {})
    for name, hint in hints.items():
        for described in (
            fields.get(name),
            getattr(getattr(kind, "__dataclass_fields__", {}).get(name), "default", None),
            *getattr(hint, "__metadata__", ()),
        ):
            alias = getattr(described, "validation_alias", None)
            if others := [
                one for one in getattr(alias, "choices", [alias]) if type(one) is str and one not in hints
            ]:
                yield name, others, hasattr(alias, "choices")
                break


def _hints(kind: Any) -> dict[str, Any]:
    """The annotation of each field of a user's class, as far as it can be resolved."""
    if is_given(kind):
        return {}
    if is_model(kind):
        return {name: field.annotation for name, field in kind.model_fields.items()}
    hints = {name: field.type for name, field in getattr(kind, "__dataclass_fields__", {}).items()}
    with suppress(Exception):  # an annotation may be any expression
        hints = get_type_hints(kind, include_extras=True)
    return {name: hints.get(name, Any) for name in field_names_of(kind) or ()}


def _is_plain(hint: Any) -> bool:
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is Literal:
        return all(_is_plain(type(one)) for one in arguments)
    if arguments:
        return all(map(_is_plain, arguments[:1] if origin is Annotated else arguments))
    return hint in (*ENUM_VALUES, float, bool, bytes, NoneType, ...)


def _enum_fields(kind: Any, at_enum: Callable[[str, type[Enum]], Convert]) -> list[tuple[str, Convert]]:
    """The `_converter` of each field that declares enums. `at_enum` also gets the field's name."""
    if is_model(kind) and kind.model_config.get("use_enum_values"):
        return []
    converters = ((name, _converter(hint, partial(at_enum, name))) for name, hint in _hints(kind).items())
    return [(name, convert) for name, convert in converters if convert is not _same]


def _to_member(enum: type[Enum]) -> Convert:
    members = {one.value: one for one in enum if stands_for_value(one)}
    return lambda value: members.get(value, value) if type(value) in ENUM_VALUES else value


def _converter(hint: Any, at_enum: Callable[[type[Enum]], Convert]) -> Convert:
    """A function that applies `at_enum(enum)` to each part of a value for which `hint` allows only that enum."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is None and isinstance(hint, type) and issubclass(hint, Enum):
        return at_enum(hint)
    if origin is Annotated:
        return _converter(arguments[0], at_enum)
    if origin in (Union, UnionType):
        choices = [one for one in arguments if one is not NoneType]
        return _converter(choices[0], at_enum) if len(choices) == 1 else _same
    inner = [_converter(one, at_enum) for one in arguments if one is not ...]
    is_container = getattr(origin, "__module__", None) in ("builtins", "collections.abc")
    return partial(_within, inner) if is_container and any(one is not _same for one in inner) else _same


def _within(inner: list[Convert], value: Any) -> Any:
    kind = type(value)
    if kind in (dict, frozendict) and len(inner) == 2:
        return kind({inner[0](key): inner[1](one) for key, one in value.items()})
    if kind in _COLLECTIONS and len(inner) == 1:
        return kind(map(inner[0], value))
    if kind is tuple and len(inner) == len(value):
        return tuple(convert(one) for convert, one in zip(inner, value, strict=True))
    return value


def _same(value: Any) -> Any:
    return value
