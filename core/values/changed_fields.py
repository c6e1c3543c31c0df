"""Reads the fields of a message type that another version of the program has sent or stored.

It follows the changes that a typed state follows: a field that is renamed with an alias, and a `str` or an `int` that becomes an
enum. It runs no validator, and creates only members of the enums that the fields declare.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from enum import Enum
from functools import lru_cache, partial
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin, get_type_hints

from .annotations import is_given
from .message_types import field_names_of, is_model

Convert = Callable[[Any], Any]

ENUM_VALUES = (str, int)
_COLLECTIONS = (list, tuple, set, frozenset)


class ChangedFields:
    """Those of one class. `enums` converts the fields that declare enums, and `plain` are those that take an enum's value."""

    def __init__(self, kind: Any) -> None:
        self._names = frozenset(field_names_of(kind) or ())
        self._by_alias = {alias: name for name, some in aliases_of(kind).items() for alias in some}
        hints = _hints(kind)
        keeps_values = is_model(kind) and kind.model_config.get("use_enum_values")
        converters = {} if keeps_values else {name: _converter(hint) for name, hint in hints.items()}
        self.enums = [(name, convert) for name, convert in converters.items() if convert is not _same]
        self.plain = [name for name, hint in hints.items() if _is_plain(hint)]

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
    for name, hint in hints.items():
        for described in (
            getattr(kind, "__pydantic_fields__", {}).get(name),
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


def _converter(hint: Any) -> Convert:
    """A function that puts members in the place of their values, wherever `hint` allows only an enum."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is None and isinstance(hint, type) and issubclass(hint, Enum):
        members = {one.value: one for one in hint if stands_for_value(one)}
        return lambda value: members.get(value, value) if type(value) in ENUM_VALUES else value
    if origin is Annotated:
        return _converter(arguments[0])
    if origin in (Union, UnionType):
        choices = [one for one in arguments if one is not NoneType]
        return _converter(choices[0]) if len(choices) == 1 else _same
    inner = [_converter(one) for one in arguments if one is not ...]
    is_container = getattr(origin, "__module__", None) in ("builtins", "collections.abc")
    return partial(_within, inner) if is_container and any(one is not _same for one in inner) else _same


def _within(inner: list[Convert], value: Any) -> Any:
    kind = type(value)
    if kind is dict and len(inner) == 2:
        return {inner[0](key): inner[1](one) for key, one in value.items()}
    if kind in _COLLECTIONS and len(inner) == 1:
        return kind(map(inner[0], value))
    if kind is tuple and len(inner) == len(value):
        return tuple(convert(one) for convert, one in zip(inner, value, strict=True))
    return value


def _same(value: Any) -> Any:
    return value
