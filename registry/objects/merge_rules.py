"""The rules of a three-way merge: how the changes of two owners to one value are combined.

`base` is the value that both owners began with, `earlier` is that of the owner that was cut off, and `later` is that of the
living owner. Any of them may be `ABSENT`, as for a key that a dict lacks. A rule changes no argument, but its result may share
parts with `earlier` and `later`. `merge_types.py` chooses the rules for a type.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Hashable, Iterable, Mapping
from copy import deepcopy
from dataclasses import dataclass, field, is_dataclass
from enum import Enum
from types import NoneType
from typing import Any, Protocol

from quorate.core.values.message_types import (
    create_dataclass,
    create_model,
    field_names_of,
    is_model,
    skips_init,
    why_not_whole,
)

ABSENT: Any = sentinel("ABSENT")

_ATOMS = frozenset({NoneType, int, str, bytes, object, sentinel})


class Rule(Protocol):
    def __call__(self, base: Any, earlier: Any, later: Any, /) -> Any:
        """Merge a value that both owners have changed. At most one of the three is `ABSENT`."""


def merged(rule: Rule, base: Any, earlier: Any, later: Any) -> Any:
    """Merge a value. If only one owner has changed it, that change stays, whatever the rule is."""
    unchanged = _content(base)
    if _content(earlier) == unchanged:
        return later
    if _content(later) == unchanged:
        return earlier
    if earlier is ABSENT and later is ABSENT:
        return ABSENT
    return rule(base, earlier, later)


def latest(base: Any, earlier: Any, later: Any) -> Any:
    return later


def maximum(base: Any, earlier: Any, later: Any) -> Any:
    return later if _is_deleted(earlier, later) else max(later, earlier)


def minimum(base: Any, earlier: Any, later: Any) -> Any:
    return later if _is_deleted(earlier, later) else min(later, earlier)


def add(base: Any, earlier: Any, later: Any) -> Any:
    """An absent number counts as zero."""
    if base is ABSENT:
        return later + earlier
    if _is_deleted(earlier, later):
        return _present(earlier, later) - base
    return later + (earlier - base)


def append(base: Any, earlier: Any, later: Any) -> Any:
    """The items that neither owner has removed, then the earlier owner's new items, then the later owner's.

    Equal items are counted, wherever they are, so an item that an owner has moved is not new.
    """
    sample = _present(earlier, later)
    before = [_content(item) for item in _or(base, ())]
    old_earlier, new_earlier = _old_and_new(_or(earlier, ()), before)
    old_later, new_later = _old_and_new(_or(later, ()), before)
    if [_content(item) for item in old_later] == before:
        kept = old_earlier
    else:  # the later owner's order stays. Of equal items the last ones stay, as when a list is trimmed
        kept, _ = _old_and_new(reversed(old_later), map(_content, old_earlier))
        kept.reverse()
    items = [*kept, *new_earlier, *new_later]
    result = deque(items, sample.maxlen) if isinstance(sample, deque) else type(sample)(items)
    return _unless_emptied(result, earlier, later)


def _old_and_new(items: Iterable[Any], known: Iterable[Hashable]) -> tuple[list[Any], list[Any]]:
    """Split items into those whose content is `known`, and the others. Each known content stands for one item."""
    unmatched = Counter(known)
    old: list[Any] = []
    new: list[Any] = []
    for item in items:
        content = _content(item)
        if unmatched[content]:
            unmatched[content] -= 1
            old.append(item)
        else:
            new.append(item)
    return old, new


def members(base: Any, earlier: Any, later: Any) -> Any:
    """A set with the additions and removals of both owners."""
    before, one, other = (set(_or(each, ())) for each in (base, earlier, later))
    added = (other | one) - before
    kept = before & one & other
    return _unless_emptied(type(_present(earlier, later))(kept | added), earlier, later)


@dataclass(frozen=True, slots=True)
class ByFunction:
    """The user's function. It gets None for an absent base, and is not asked about a deletion."""

    function: Callable[[Any, Any, Any], Any]

    def __call__(self, base: Any, earlier: Any, later: Any) -> Any:
        if _is_deleted(earlier, later):
            return later
        return self.function(deepcopy(_or(base, None)), earlier, later)


@dataclass(frozen=True, slots=True)
class OrNone:
    """An optional value. Setting it to None is a deletion."""

    rule: Rule

    def __call__(self, base: Any, earlier: Any, later: Any) -> Any:
        result = merged(self.rule, *(ABSENT if one is None else one for one in (base, earlier, later)))
        if result is ABSENT and later is not ABSENT:
            return None
        return result


@dataclass(frozen=True, slots=True)
class ByKey:
    """A dict. The later owner's keys come first."""

    rule: Rule

    def __call__(self, base: Any, earlier: Any, later: Any) -> Any:
        entries = _merged_entries(lambda key: self.rule, _or(base, {}), _or(earlier, {}), _or(later, {}))
        sample = _present(earlier, later)
        if isinstance(sample, defaultdict):
            result = defaultdict(sample.default_factory, entries)
        else:
            result = type(sample)(entries)
        return _unless_emptied(result, earlier, later)


@dataclass(frozen=True, slots=True)
class ByItem:
    """A `TypedDict`, with the rule of each key."""

    rules: Mapping[str, Rule]

    def __call__(self, base: Any, earlier: Any, later: Any) -> Any:
        if _is_deleted(earlier, later):
            return later
        return _merged_entries(lambda key: self.rules.get(key, latest), _or(base, {}), earlier, later)


@dataclass(frozen=True, slots=True)
class Fields:
    """The rules of a class's fields. If both owners have created an instance, they began with the `defaults`."""

    rules: Mapping[str, Rule]
    defaults: Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class ByField:
    """Instances of classes with fields. `fields_of` returns None for a class whose instances are merged as a whole."""

    fields_of: Callable[[type], Fields | None]

    def __call__(self, base: Any, earlier: Any, later: Any) -> Any:
        kind = type(later)
        if type(earlier) is not kind or (fields := self.fields_of(kind)) is None:
            return later
        before = values_of(base) if type(base) is kind else fields.defaults
        values = _merged_entries(fields.rules.__getitem__, before, values_of(earlier), values_of(later))
        if is_model(kind):
            given = earlier.model_fields_set | later.model_fields_set
            return create_model(kind, values, [name for name in values if name not in given])
        names = tuple(fields.rules)
        if is_dataclass(kind) and (skips_init(kind, names) or why_not_whole(kind, names)):
            return create_dataclass(kind, **values)
        return kind(**values)


@dataclass(slots=True)
class Recursive:
    """Stands for the rule of a type within that same type. `rule` is set once it is known."""

    rule: Rule = latest

    def __call__(self, base: Any, earlier: Any, later: Any) -> Any:
        return self.rule(base, earlier, later)


def _merged_entries(
    rule_of: Callable[[Any], Rule],
    base: Mapping[Any, Any],
    earlier: Mapping[Any, Any],
    later: Mapping[Any, Any],
) -> dict[Any, Any]:
    entries = {}
    for key in {**later, **earlier}:
        value = merged(rule_of(key), base.get(key, ABSENT), earlier.get(key, ABSENT), later.get(key, ABSENT))
        if value is not ABSENT:
            entries[key] = value
    return entries


def _is_deleted(earlier: Any, later: Any) -> bool:
    return earlier is ABSENT or later is ABSENT


def _or(value: Any, instead: Any) -> Any:
    return instead if value is ABSENT else value


def _present(earlier: Any, later: Any) -> Any:
    return _or(later, earlier)


def _unless_emptied(container: Any, earlier: Any, later: Any) -> Any:
    """A container that one owner has deleted comes back only for what the other has put into it."""
    return ABSENT if not container and _is_deleted(earlier, later) else container


def values_of(record: Any) -> dict[str, Any]:
    names = field_names_of(type(record)) or ()
    return {name: getattr(record, name) for name in names if hasattr(record, name)}


@dataclass(frozen=True, slots=True)
class _Unhashable:
    value: object = field(hash=False)


def _content(value: Any) -> Hashable:
    """A key that is equal for values with the same content.

    `==` would hide a change in a field with `compare=False`, or from 1 to True. It would see one in each NaN, and in each
    instance of a class without `__eq__`.
    """
    kind: Any = type(value)
    if kind in _ATOMS:
        return value  # type: ignore[no-any-return]  # these are hashable
    if isinstance(value, bool | type | Enum):
        return kind, value
    if field_names_of(kind) is not None:
        extra = value.model_extra if is_model(kind) else None
        return kind, _content(values_of(value)), _content(extra)
    if isinstance(value, dict | frozendict):
        return dict, frozenset([(key, _content(part)) for key, part in value.items()])
    if isinstance(value, list | tuple | deque):
        return list, tuple(map(_content, value))
    if isinstance(value, set | frozenset):
        return set, frozenset(value)
    if kind.__eq__ is object.__eq__:
        return kind, _content(value.__reduce_ex__(2)[1:3])  # what `deepcopy` takes
    if value != value:  # noqa: PLR0124 -- a NaN of any type
        return kind, "NaN"
    return value if isinstance(value, Hashable) else _Unhashable(value)
