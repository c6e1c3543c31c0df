"""What one version of a program exports, and which of its classes and types were renamed since an earlier version. Pure.

A name counts as renamed if a deploy takes it away, and brings exactly one that is like it. Classes are alike if they have the
same code. Types are alike if they have the same fields; one that keeps its class name may also gain fields.
One that takes the place of the other in an annotation may gain or lose fields. A field also counts under its aliases.
A declaration is an earlier version of a program only if the program still has all of its classes, loops and named jobs.
"""

import inspect
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from hashlib import blake2b
from types import CodeType
from typing import Any, cast

from quorate.core import DecodeError, Exports, pack, unpack
from quorate.core.values.changed_fields import aliases_of
from quorate.core.values.exports import LIBRARY, class_part, python_path, runs_as
from quorate.core.values.message_types import field_names_of
from quorate.registry.description import NO_SINGLETON, description_of

VERSION = 1
UNNAMED, NAMED, FUNCTION = "class", "named", "function"
Pair = tuple[str, str]


@dataclass(frozen=True, slots=True)
class Declaration:
    """By exported name: the sort and a digest of the code of each singleton class, and the sort and the fields of each type.

    A loop or a job is among the `classes`, under the `repr` of its singleton's name, with its exported name for a digest.
    The entry of a job without a given name is empty.
    `places` is from `Exports.places_of`. `aliases` has the field that each alias of a type stands for, and is not stored.
    """

    classes: Mapping[str, Sequence[str]]
    types: Mapping[str, Sequence[str]]
    places: Mapping[str, Sequence[str]] = field(default_factory=dict)
    aliases: Mapping[str, Mapping[str, str]] = field(default_factory=dict, compare=False)

    @classmethod
    def of(cls, exports: Exports) -> "Declaration":
        classes: dict[str, Sequence[str]] = {}
        types: dict[str, Sequence[str]] = {}
        for kind in sorted(exports.exported, key=exports.name_of):
            if not isinstance(kind, type) or kind.__module__.startswith(LIBRARY):
                continue
            if (given := given_name(kind)) is not None:
                classes[repr(given)] = [FUNCTION, exports.name_of(kind)] if given != python_path(kind) else []
            elif description_of(kind) is not NO_SINGLETON:
                name = exports.name_of(kind)
                is_named = name != python_path(kind) or description_of(kind).is_named
                classes[name] = [NAMED if is_named else UNNAMED, _code_of(kind)]
            elif runs_as(kind) is None:
                types[exports.name_of(kind)] = ["registered"] if exports.registration(kind) else _shape(kind)
        for name, kind in exports.declared_types().items():
            if not kind.__module__.startswith(LIBRARY):
                types[name] = _shape(kind)
        kinds = {name: one for name in sorted(types) if (one := exports.class_named(name))}
        places = {name: some for name, one in kinds.items() if (some := exports.places_of(one))}
        aliases = {
            name: {alias: present for present, some in aliases_of(one).items() for alias in some}
            for name, one in kinds.items()
        }
        return cls(classes, dict(sorted(types.items())), places, aliases)

    def read_by(self, name: str, shape: Sequence[str]) -> set[str]:
        """The fields of another type's shape, under the names that the type `name` has for them."""
        return {self.aliases.get(name, {}).get(one, one) for one in shape[1:]}

    def key(self) -> bytes:
        """Versions that differ only in code have one key, so frequent deploys do not displace other programs."""
        names = Declaration(dict.fromkeys(self.classes, ()), self.types)
        return blake2b(names.encode(), digest_size=16).digest()

    def encode(self) -> bytes:
        tables = [self.classes, self.types, *([self.places] if self.places else [])]
        return pack([VERSION, *([[name, *parts] for name, parts in some.items()] for some in tables)])

    @classmethod
    def decode(cls, data: bytes) -> "Declaration":
        """Raises `DecodeError`."""
        match unpack(data):
            case [int(version), [*classes], [*types], *more] if version == VERSION:
                tables: list[Any] = [
                    {name: parts for name, *parts in some} for some in (classes, types, *more[:1])
                ]
                return cls(*tables)
        raise DecodeError("the exports were recorded by a later version of Quorate")


def given_name(kind: object) -> object:
    """The name of the singleton that a loop, a job or a pool declares. None for any other class."""
    return description_of(kind).only_one


def _code_of(kind: type) -> str:
    """A digest of the methods and constants of a class and its bases. Another version of Python may give another one."""
    members = [
        (_unless_class(name), _outline(member))
        for base in kind.__mro__[:-1]
        if not base.__module__.startswith(LIBRARY)
        for name, member in vars(base).items()
        if inspect.isfunction(member) or not name.startswith(("__", "_quorate", "state_types"))
    ]
    return blake2b(ascii(members).encode(), digest_size=16).hexdigest()


def _outline(part: object) -> object:
    """Code or a constant, without line numbers and the names of classes."""
    if inspect.isfunction(part) or isinstance(part, staticmethod | classmethod):
        part = getattr(inspect.unwrap(cast(Any, part)), "__code__", None)
    if isinstance(part, CodeType):
        return part.co_code, _outline(part.co_consts), list(map(_unless_class, part.co_names))
    if isinstance(part, tuple):
        return list(map(_outline, part))
    return part if isinstance(part, str | bytes | int | float) else None


def _unless_class(name: str) -> str:
    return "" if name.lstrip("_")[:1].isupper() and not name.isupper() else name


def _shape(kind: type) -> list[str]:
    if issubclass(kind, Enum):
        return ["enum", *sorted(kind.__members__)]
    return ["error"] if issubclass(kind, Exception) else ["fields", *sorted(field_names_of(kind) or ())]


def renamed_classes(before: Declaration, present: Declaration, claimed: Collection[str]) -> list[Pair] | None:
    """Former and present names, or None if `before` is another program. `claimed` names have a class already."""
    gone = {
        name: parts
        for name, parts in before.classes.items()
        if parts and name not in present.classes and name not in claimed
    }
    if any(parts[0] != UNNAMED for parts in gone.values()):
        return None
    new = {name: parts for name, parts in present.classes.items() if parts and name not in before.classes}
    pairs = _take_alike(gone, new, lambda name, parts: (class_part(name), parts[-1]))
    pairs += _take_alike(gone, new, lambda _, parts: parts[-1])
    return None if gone else pairs


def renamed_types(
    earlier: Sequence[Declaration], present: Declaration, claimed: Collection[str]
) -> list[Pair]:
    """Former and present names. `earlier` are versions of the same program, in order. `claimed` names have a type already."""
    pairs: list[Pair] = []
    for number, before in enumerate(earlier):
        gone = {
            name: shape for name, shape in before.types.items() if name not in claimed and class_part(name)
        }
        new = {name: shape for name, shape in present.types.items() if name not in before.types}
        for former, name in _matches(gone, new, lambda name, shape: (class_part(name), shape[0])):
            if present.read_by(name, gone[former]) <= set(new[name][1:]):
                pairs.append((former, name))
                del gone[former], new[name]
        nested = _take_alike(gone, new, lambda name, shape: (name.rpartition(".")[2], *shape))
        placed = _in_place(before, present, gone, new)
        for former, name in placed:
            del gone[former], new[name]
        for former, name in nested + placed + _matches(gone, new, lambda _, shape: tuple(shape)):
            replaced = all(former in one.types or name in one.types for one in earlier[number:])
            if replaced and len(before.types[former]) > 1:
                pairs.append((former, name))
    return [
        pair for pair in dict.fromkeys(pairs) if not any(set(pair) <= one.types.keys() for one in earlier)
    ]


def _in_place(
    before: Declaration, present: Declaration, gone: Collection[str], new: Collection[str]
) -> list[Pair]:
    """The pairs in which one type, and no other, replaces the other in an annotation, and only gains or only loses fields."""
    pairs: list[Pair] = []
    theirs, ours = _alone_in(before), _alone_in(present)
    for former, name in sorted({(theirs[place], ours[place]) for place in theirs.keys() & ours.keys()}):
        if former in gone and name in new and before.types[former][0] == present.types[name][0]:
            had, has = present.read_by(name, before.types[former]), set(present.types[name][1:])
            if had and has and (had <= has or has <= had):
                pairs.append((former, name))
    counts = Counter(name for pair in pairs for name in pair)
    return [(former, name) for former, name in pairs if counts[former] == counts[name] == 1]


def _alone_in(version: Declaration) -> dict[str, str]:
    """By place, its only type. Among the members of a union, it is the class that gives a value its meaning.

    Each place also counts without its class, which the same deploy may rename.
    """
    found: dict[str, set[str]] = {}
    for name, places in version.places.items():
        for place in (*places, *(one.partition(":")[2] for one in places)):
            found.setdefault(place, set()).add(name)
    return {place: names.pop() for place, names in found.items() if len(names) == 1}


def _take_alike(
    gone: dict[str, Sequence[str]],
    new: dict[str, Sequence[str]],
    likeness: Callable[[str, Sequence[str]], Hashable],
) -> list[Pair]:
    """Remove and return the `_matches`."""
    pairs = _matches(gone, new, likeness)
    for former, name in pairs:
        del gone[former], new[name]
    return pairs


def _matches(
    gone: Mapping[str, Sequence[str]],
    new: Mapping[str, Sequence[str]],
    likeness: Callable[[str, Sequence[str]], Hashable],
) -> list[Pair]:
    """The pairs that are alike, and unlike all others."""
    alike: dict[Hashable, tuple[list[str], list[str]]] = {}
    for side, types in enumerate((gone, new)):
        for name, shape in types.items():
            alike.setdefault(likeness(name, shape), ([], []))[side].append(name)
    return [(former[0], names[0]) for former, names in alike.values() if len(former) == len(names) == 1]


def synonyms(pairs: Iterable[Pair]) -> dict[str, list[str]]:
    """For each name, all that renames connect it with, itself included."""
    groups: dict[str, list[str]] = {}
    for pair in pairs:
        group = sorted({one for name in pair for one in groups.get(name, [name])})
        groups.update(dict.fromkeys(group, group))
    return groups
