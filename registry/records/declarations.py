"""What one version of a program exports, as the store records it. Pure.

These records tell which classes the cluster has met, which of them have a given name, and what one program has had side by side.
Two things that one version has are never one thing under two names.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from hashlib import blake2b
from typing import Any

from quorate.core import DecodeError, Exports, pack, unpack
from quorate.core.values.exports import LIBRARY, python_path, runs_as
from quorate.core.values.message_types import field_names_of
from quorate.registry.description import NO_SINGLETON, description_of

VERSION = 1
UNNAMED, NAMED, FUNCTION = "class", "named", "function"
Pair = tuple[str, str]


@dataclass(frozen=True, slots=True)
class Declaration:
    """By exported name: the sort of each singleton class, and the sort and the fields of each type.

    A loop or a job is among the `classes`, under the `repr` of its singleton's name, with its exported name after the sort.
    The entry of a job without a given name is empty. A class has its own name there, because Quorate 0.7.0 takes two classes
    with equal entries for one.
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
                is_named = given != python_path(kind) or description_of(kind).is_named
                classes[repr(given)] = [FUNCTION, exports.name_of(kind)] if is_named else []
            elif description_of(kind) is not NO_SINGLETON:
                name = exports.name_of(kind)
                is_named = name != python_path(kind) or description_of(kind).is_named
                classes[name] = [NAMED if is_named else UNNAMED, name]
            elif runs_as(kind) is None:
                types[exports.name_of(kind)] = ["registered"] if exports.registration(kind) else _shape(kind)
        for name, kind in exports.declared_types().items():
            if not kind.__module__.startswith(LIBRARY):
                types[name] = _shape(kind)
        return cls(classes, dict(sorted(types.items())))

    def unnamed(self) -> list[str]:
        """The classes that the cluster knows by their Python paths."""
        return [name for name, parts in self.classes.items() if parts and parts[0] == UNNAMED]

    def unnamed_jobs(self) -> list[str]:
        """The `repr` of the name of each job without `name=`."""
        return [name for name, parts in self.classes.items() if not parts]

    def key(self) -> bytes:
        """Versions that differ only in code have one key, so frequent deploys do not displace other programs."""
        names = Declaration(dict.fromkeys(self.classes, ()), self.types)
        return blake2b(names.encode(), digest_size=16).digest()

    def encode(self) -> bytes:
        tables = self.classes, self.types
        return pack([VERSION, *([[name, *parts] for name, parts in some.items()] for some in tables)])

    @classmethod
    def decode(cls, data: bytes) -> "Declaration":
        """Raises `DecodeError`."""
        match unpack(data):
            case [int(version), [*classes], [*types], *_] if version == VERSION:
                tables: list[Any] = [{name: parts for name, *parts in some} for some in (classes, types)]
                return cls(*tables)
        raise DecodeError("the exports were recorded by a later version of Quorate")


def given_name(kind: object) -> object:
    """The name of the singleton that a loop, a job or a pool declares. None for any other class."""
    return description_of(kind).only_one


def _shape(kind: type) -> list[str]:
    if issubclass(kind, Enum):
        return ["enum", *sorted(kind.__members__)]
    return ["error"] if issubclass(kind, Exception) else ["fields", *sorted(field_names_of(kind) or ())]


def synonyms(pairs: Iterable[Pair]) -> dict[str, list[str]]:
    """For each name, all that renames connect it with, itself included."""
    groups: dict[str, list[str]] = {}
    for pair in pairs:
        group = sorted({one for name in pair for one in groups.get(name, [name])})
        groups.update(dict.fromkeys(group, group))
    return groups
