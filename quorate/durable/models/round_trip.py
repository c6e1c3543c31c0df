"""Compares a changed value with what a later load would return, so that a restart never changes what the program sees.

An equal value of the declared type (0 in a `Decimal` field) replaces the one in memory. One object at two places is left to
`sharing.py`. Another default of a `defaultdict` gives a warning. Any other difference fails the message.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Mapping
from datetime import datetime, time
from decimal import Decimal
from enum import Enum
from operator import is_
from typing import Any

from quorate.core.values.partly_set import PartlySet
from quorate.core.values.text import type_and_size

from .records import ATOMS, Shape, assign, attributes, given_in, is_of_sdk, no_field, set_given, shape_of
from .snapshot import Snapshot
from .unstorable import Unstorable

_CONTAINERS = (list, dict, tuple, set, frozenset, deque)


class RoundTrip:
    """The comparisons of one commit. `shares` tells whether an object was found twice, or also in the `unchanged` values."""

    __slots__ = ("_plain", "_seen", "_unchanged", "_warn", "replacements", "shares")

    def __init__(
        self, unchanged: list[Snapshot], plain: Callable[[Any], Any], warn: Callable[[str], None]
    ) -> None:
        self._warn = warn
        self._unchanged = unchanged
        self._seen: set[int] = set()
        self._plain = plain
        self.replacements = 0
        self.shares = False

    def settled(self, value: Any, loaded: Any) -> Any:
        """The object to keep: `value`, mended in place, or else `loaded`. Raises `Unstorable`."""
        kind = type(value)
        shape = shape_of(kind)
        if kind is frozendict:
            return self._frozendict(value, loaded)
        if shape is None and (not isinstance(value, _CONTAINERS) or isinstance(value, Enum)):
            return self._leaf(value, loaded)
        if kind is not type(loaded) and _origin(kind) is not _origin(type(loaded)):
            if is_of_sdk(kind) and isinstance(loaded, kind) and self._plain(value) == self._plain(loaded):
                self.replacements += 1  # as from `BinaryContent` to `BinaryImage`
                return loaded
            raise _other_type(value, loaded)
        while self._unchanged:
            self._seen.update(map(id, self._unchanged.pop().objects()))
        fixed = shape.frozen if shape else isinstance(value, tuple | frozenset)
        shared = not fixed and id(value) in self._seen
        self._seen.add(id(value))
        mend = self._fields(value, loaded, shape) if shape else self._members(value, loaded)
        self.shares |= shared
        if isinstance(value, dict | set | frozenset) and _has_other_keys(value, loaded):
            self.replacements += 1
            if fixed or shared:
                return loaded
            _take_keys(value, loaded)
        if mend and shared:  # the two places declare different types
            return loaded
        if mend and fixed:  # the program may refer to the other members
            if not shape:
                return tuple.__new__(kind, (dict(enumerate(value)) | dict(mend)).values())
            value, mend = loaded, [*attributes(value, shape).items(), *mend]
        for at, one in mend:
            if shape:
                assign(value, shape, at, one)
            else:
                value[at] = one  # pyright: ignore[reportIndexIssue]  # only mutable values are mended
        return value

    def _frozendict(self, value: Any, loaded: Any) -> Any:
        if type(loaded) is not frozendict:  # it is copied whole, because it may be a constant
            if not _is_hashable(value):
                self._warn(
                    "has a frozendict with mutable values where its model declares none. The state gets a copy, so later changes "
                    "to those values are not saved. Assign a dict, or declare a frozendict [advice]"
                )
            return self._leaf(value, loaded)
        mend = dict(self._entries(value, loaded, "[{!r:.100}]"))
        if not mend and not _has_other_keys(value, loaded):
            return value
        self.replacements += 1
        return frozendict({key: mend.get(key, value[key]) for key in loaded})  # pyright: ignore[reportCallIssue]  # its stubs lack this class

    def _fields(self, value: Any, loaded: Any, shape: Shape) -> list[tuple[Any, Any]]:
        if shape.is_model:
            set_given(loaded, given_in(value))  # as a load does, in case `loaded` is kept
        if shape.in_dict and tuple(mine := vars(value)) == shape.names == tuple(theirs := vars(loaded)):
            if all(map(is_, mine.values(), theirs.values(), strict=False)):
                return []
        else:
            mine, theirs = attributes(value, shape), attributes(loaded, shape)
            if shape.derives and (lost := mine.keys() - theirs.keys()):
                raise no_field(value, shape, min(lost))
        return self._entries(mine, theirs, ".{}")

    def _members(self, value: Any, loaded: Any) -> list[tuple[Any, Any]]:
        if isinstance(value, defaultdict):
            if same_default(value, loaded):
                value.default_factory = loaded.default_factory
            else:  # no error, because the program may set it in `take_over`, or never use it again
                self._warn(
                    "has a defaultdict that will be loaded with another default, because its function cannot be stored. Declare its values as "
                    "Annotated[..., pydantic.Field(default_factory=...)], or use a dict with setdefault() [advice]"
                )
        if isinstance(value, dict):
            return self._entries(value, loaded, "[{!r:.100}]")
        if len(value) != len(loaded) or (isinstance(value, set | frozenset) and value != loaded):
            raise _other_value(value, loaded)
        if isinstance(value, deque) and value.maxlen != loaded.maxlen:
            raise Unstorable(
                "a deque would be loaded without its maxlen. Leave that out, and remove old members with popleft()"
            )
        if isinstance(value, set | frozenset) or all(map(is_, value, loaded, strict=False)):
            return []
        return self._entries(dict(enumerate(value)), dict(enumerate(loaded)), "[{}]")

    def _entries(
        self, mine: Mapping[Any, Any], theirs: Mapping[Any, Any], step: str
    ) -> list[tuple[Any, Any]]:
        """The entries to replace."""
        mend = []
        for at, one in mine.items():
            if at not in theirs:
                raise Unstorable(
                    "it would be missing after a load. Use a key that its annotation allows", step.format(at)
                )
            try:
                if one is not theirs[at] and (kept := self.settled(one, theirs[at])) is not one:
                    mend.append((at, kept))
            except Unstorable as error:
                error.within(step.format(at))
                raise
        if len(mine) != len(theirs):
            raise _other_value(mine, theirs)
        return mend

    def _leaf(self, value: Any, loaded: Any) -> Any:
        kind = type(value)
        if kind is not type(loaded):
            if value != loaded:
                raise _other_type(value, loaded)
        elif not self._equal(value, loaded):
            raise _other_value(value, loaded)
        elif value is loaded or kind not in (Decimal, datetime, time) or str(value) == str(loaded):
            return value
        self.replacements += 1
        return loaded

    def _equal(self, value: Any, loaded: Any) -> bool:
        kind: Any = type(value)
        if kind in ATOMS:
            return value is loaded or value == loaded or repr(value) == repr(loaded)  # NaN
        if kind.__eq__ is not object.__eq__ and isinstance(equal := value == loaded, bool):
            return equal
        return bool(self._plain(value) == self._plain(loaded))


def _is_hashable(value: object) -> bool:
    try:
        hash(value)
    except TypeError:
        return False
    return True


def _has_other_keys(value: Any, loaded: Any) -> bool:
    """Whether a load changes the type of a key or a member, as from "red" to that member of a `StrEnum`."""
    kinds = set(map(type, value))
    if tuple in kinds or frozendict in kinds:
        return set(map(repr, value)) != set(map(repr, loaded))
    return kinds != set(map(type, loaded))


def _take_keys(value: Any, loaded: Any) -> None:
    keys = {key: key for key in loaded}
    if isinstance(value, dict):
        entries = list(value.items())
        value.clear()
        for key, one in entries:
            value[keys[key]] = one
    else:
        value.clear()
        value.update(keys)


def same_default(value: Any, loaded: Any) -> bool:
    """Two factories may be the same under other names, as `int` and `lambda: 0` are."""
    mine, theirs = value.default_factory, loaded.default_factory
    if mine is theirs or mine is None:
        return True
    try:
        one, other = mine(), theirs()
    except Exception:  # noqa: BLE001 -- the program's function may raise anything
        return False
    if isinstance(one, defaultdict):
        return isinstance(other, defaultdict) and same_default(one, other)
    return bool(one == other) or (type(one) is type(other) and other != theirs())  # each has a new id


def _origin(kind: type) -> Any:
    if kind is PartlySet:
        return dict
    return getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind


def _other_type(value: object, loaded: object) -> Unstorable:
    mine, theirs = ("dict" if type(one) is PartlySet else type(one).__qualname__ for one in (value, loaded))
    cure = f"Assign a value of the declared type, or declare {mine} in the annotation"
    if shape_of(type(value)) and shape_of(type(loaded)):
        cure = 'Declare a union of the classes, and give each a field that tells them apart, such as kind: Literal["a"] = "a"'
    elif hasattr(value, "model_dump") and isinstance(loaded, dict):
        cure += ". For a dict, assign its model_dump(exclude_unset=True)"
    return Unstorable(f"its type is {mine}, but it would be loaded as {theirs}. {cure}")


def _other_value(value: object, loaded: object) -> Unstorable:
    return Unstorable(
        f"it is {type_and_size(value)}, but would be loaded as another value, {type_and_size(loaded)}. "
        "Validators and __post_init__ run at each load, so "
        "assign a value that they leave as it is. A validator that renames a field must pop the old name from the dict that it gets"
    )
