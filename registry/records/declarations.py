"""What one version of a program exports, and which of its types were renamed since an earlier version. Pure.

A type counts as renamed if one deploy takes its name away, and brings exactly one type that is like it. That is one with the
same class name in another module, or else one with the same fields. Two names that any version has together are two types.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum

from quorate.core import DecodeError, Exports, pack, unpack
from quorate.core.values.exports import LIBRARY, class_part, runs_as
from quorate.core.values.message_types import field_names_of

VERSION = 1
Pair = tuple[str, str]


@dataclass(frozen=True, slots=True)
class Declaration:
    """By exported name: the public methods of each singleton class, and the sort and the fields of each type.

    A loop or a job is among the `classes`, under the `repr` of its singleton's name.
    """

    classes: Mapping[str, Sequence[str]]
    types: Mapping[str, Sequence[str]]

    @classmethod
    def of(cls, exports: Exports) -> "Declaration":
        classes: dict[str, Sequence[str]] = {}
        types: dict[str, Sequence[str]] = {}
        for kind in sorted(exports.exported, key=exports.name_of):
            if not isinstance(kind, type) or kind.__module__.startswith(LIBRARY):
                continue
            if (given := given_name(kind)) is not None:
                classes[repr(given)] = []
            elif hasattr(kind, "_quorate_jobs"):
                classes[exports.name_of(kind)] = methods_of(kind)
            elif runs_as(kind) is None:
                types[exports.name_of(kind)] = ["registered"] if exports.registration(kind) else _shape(kind)
        return cls(classes, types)

    def encode(self) -> bytes:
        return pack(
            [
                VERSION,
                *([[name, *parts] for name, parts in some.items()] for some in (self.classes, self.types)),
            ]
        )

    @classmethod
    def decode(cls, data: bytes) -> "Declaration":
        """Raises `DecodeError`."""
        match unpack(data):
            case [int(version), [*classes], [*types], *_] if version == VERSION:
                return cls(*({name: parts for name, *parts in some} for some in (classes, types)))
        raise DecodeError("the exports were recorded by a later version of Quorate")


def given_name(kind: object) -> object:
    """The name of the singleton that a loop, a job or a pool declares. None for any other class."""
    return getattr(kind, "_quorate_only_one", None)


def methods_of(kind: type) -> list[str]:
    return sorted({name.partition(" ")[0] for name in vars(kind)["_quorate_methods"]} & set(dir(kind)))


def _shape(kind: type) -> list[str]:
    if issubclass(kind, Enum):
        return ["enum", *sorted(kind.__members__)]
    return ["error"] if issubclass(kind, Exception) else ["fields", *sorted(field_names_of(kind) or ())]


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
            pairs.append((former, name))
            del gone[former], new[name]
        for former, name in _matches(gone, new, lambda _, shape: tuple(shape)):
            replaced = all(former in one.types or name in one.types for one in earlier[number:])
            if replaced and len(gone[former]) > 1:
                pairs.append((former, name))
    return [
        pair for pair in dict.fromkeys(pairs) if not any(set(pair) <= one.types.keys() for one in earlier)
    ]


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
