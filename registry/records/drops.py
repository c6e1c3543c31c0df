"""The cluster's record of the states that its nodes have lately dropped. Pure.

A node often drops a state while it stops, so nothing in its memory or its session would outlast the next scrape. This record is
durable, and all nodes share it, so random names of nodes leave no keys behind. It is stored under `DROPS`:

    [VERSION, [[node, creation, the fields of a `Trouble`], ...]]

An entry counts the drops of one class and reason in one run of a node. A node only replaces its own entries, so a repeated write
counts nothing twice. A later release may append fields to an entry.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple

from quorate.consensus import KeyValue
from quorate.core import DecodeError, pack, unpack

from .failures import WINDOW_S
from .troubles import Trouble

VERSION = 1
ENTRIES_LIMIT = 50
NAME_BYTES = 200  # a longer name of an object is left out


class DropEntry(NamedTuple):
    node: str
    creation: int
    trouble: Trouble

    def is_over(self, wall: float) -> bool:
        return wall >= self.trouble.at + WINDOW_S


def own_entries(node: str, creation: int, troubles: Iterable[Trouble]) -> list[DropEntry]:
    return [
        DropEntry(node, creation, one._replace(names=[name for name in one.names if len(name) <= NAME_BYTES]))
        for one in troubles
    ]


def merged(stored: Sequence[DropEntry], own: Sequence[DropEntry], wall: float) -> list[DropEntry]:
    """The next content of the record. If it is full, the latest entry of each reason stays, so that no flood hides another reason."""
    entries = {(one.node, one.creation, one.trouble.of, one.trouble.method): one for one in (*stored, *own)}
    recent = sorted(
        (one for one in entries.values() if not one.is_over(wall)), key=lambda one: -one.trouble.at
    )
    firsts: dict[str, DropEntry] = {}
    others = []
    for one in recent:
        if one.trouble.method in firsts:
            others.append(one)
        else:
            firsts[one.trouble.method] = one
    return [*firsts.values(), *others][:ENTRIES_LIMIT]


def encode_drops(entries: Sequence[DropEntry]) -> bytes:
    return pack([VERSION, [[one.node, one.creation, *one.trouble] for one in entries]])


def decode_drops(item: KeyValue | None) -> list[DropEntry]:
    """A record that cannot be read counts as empty."""
    if item is not None:
        with suppress(DecodeError, TypeError, ValueError):
            version, rows = unpack(item.value)
            if version == VERSION:
                return [
                    DropEntry(node, creation, Trouble(*fields[: len(Trouble._fields)]))
                    for node, creation, *fields in rows
                ]
    return []
