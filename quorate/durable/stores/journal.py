"""The journal of `states="voters"`: its records in the coordination store, and when they may be deleted. Pure.

    sv/o<owner>            the fence
    sv/j<owner><revision>  one change; the revision is that of the fence which it has replaced, so keys are unique and in order.
                           A suffix orders the records of one write, which may change several states
    sv/f                   the floor: records up to this revision may be gone
    sv/c                   the id of the cluster, so that a backup says which replicas belong to it

All states together are one sorted map of *rows*. The key of a row is `<owner><key><part>`, where owner and key each begin
with their length. A record sets or deletes rows whatever they held. So the rows at revision `r` result from replaying all
records in `(floor, r]` on rows that were each read at any revision in `[floor, r]`. Reads and copies rely on that.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from quorate.consensus import VALUE_LIMIT_BYTES, KeyValue
from quorate.core import TooLarge, pack, unpack
from quorate.registry.records.keys import ON_VOTERS, sized

from .port import Changes, Erasure

FENCES, RECORDS, FLOOR = ON_VOTERS + b"o", ON_VOTERS + b"j", ON_VOTERS + b"f"
CLUSTER = ON_VOTERS + b"c"
LIMIT_BYTES = 64 * 1024 * 1024
RECORD_BYTES = 8 * 1024  # added to the size of each record, which also limits their number


class Progress(NamedTuple):
    """A replica has applied the journal up to `position`. If it is not `whole`, it is still copying rows."""

    position: int
    whole: bool

    def is_current(self, floor: int) -> bool:
        """Whether the replica and the journal together have every change."""
        return self.whole and self.position >= floor


def encode_record(prefix: bytes, changes: Changes | None) -> bytes:
    """A record that changes rows with this prefix, or deletes all of them (None). Raises `TooLarge`."""
    data = sized(prefix) + pack(None if changes is None else [x for pair in changes.items() for x in pair])
    if len(data) > VALUE_LIMIT_BYTES:
        cure = "Empty its outbox first" if isinstance(changes, Erasure) else "Change less in one message"
        raise TooLarge(
            f"a change of {len(data)} bytes is over the limit of {VALUE_LIMIT_BYTES} for states on the voters; nothing was "
            f"stored. {cure}",
            size_bytes=len(data),
            limit_bytes=VALUE_LIMIT_BYTES,
        )
    return data


def records_of(prefix: bytes, changes: Changes) -> list[bytes]:
    """The records that change one state. An erasure lists what it keeps, unless that is too much. Raises `TooLarge`."""
    if isinstance(changes, Erasure):
        with suppress(TooLarge):
            return [encode_record(prefix, one) for one in (None, changes.kept) if one != {}]
    return [encode_record(prefix, changes)]


def prefix_of(record: bytes) -> bytes:
    return record[2 : 2 + int.from_bytes(record[:2], "big")]


def changes_of(record: bytes) -> Changes | None:
    flat = unpack(record[2 + len(prefix_of(record)) :], members_limit=VALUE_LIMIT_BYTES)
    return None if flat is None else dict(zip(flat[::2], flat[1::2], strict=True))


def floor_in(item: KeyValue | None) -> int:
    return 0 if item is None else int(item.value)


def after(revision: int, records: Sequence[KeyValue]) -> list[KeyValue]:
    """The later records, oldest first. Those of one revision keep their order, which is that of their keys."""
    return sorted((one for one in records if one.mod_revision > revision), key=lambda one: one.mod_revision)


def size_bytes(records: Sequence[KeyValue]) -> int:
    return sum(len(one.value) for one in records) + RECORD_BYTES * len(records)


def next_floor(
    floor: int, records: Sequence[KeyValue], voters: Sequence[str], replicas: Mapping[str, Progress | None]
) -> int:
    """How far the floor may be raised. `replicas` are all nodes with the log; None for those that have not replied.

    It never passes what a majority of the voters have in whole replicas. It passes another replica, which then depends
    on the others, only as far as is needed to keep the journal half empty.
    """
    held = sorted(one.position if (one := replicas.get(name)) and one.whole else 0 for name in voters)
    safe = held[(len(held) - 1) // 2] if held else 0
    wanted = min((one.position if one else 0 for one in replicas.values()), default=0)
    room_bytes = LIMIT_BYTES // 2
    for record in reversed(after(floor, records)):
        room_bytes -= len(record.value) + RECORD_BYTES
        if room_bytes < 0:
            wanted = max(wanted, record.mod_revision)
            break
    return max(floor, min(safe, wanted))
