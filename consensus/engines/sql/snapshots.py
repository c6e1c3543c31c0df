"""Snapshots in the database, and the compaction of the log.

Part 0 has the era and the mark of the snapshot's row, the number of the other parts, and their checksum. These hold the bytes
of `state/snapshot.py`. The snapshot before the last one stays, with the rows after it, for nodes that are still reading.
"""

import asyncio
from typing import NamedTuple

import crc32c

from quorate.consensus.engines.client.applier import restore
from quorate.consensus.state.machine import StoreMachine
from quorate.consensus.state.snapshot import StateSnapshot
from quorate.consensus.transport import seal, unseal
from quorate.core import Clock, DecodeError, Entropy

from .limits import BULK_S, within
from .log_copy import LogCopy
from .port import DatabaseProblem, LogDatabase, SnapshotId
from .rows import damaged

PART_BYTES = 256 * 1024  # a part ends with the chunk that reaches this size


class Captured(NamedTuple):
    """A `LogCopy` at one moment."""

    state: StateSnapshot
    n: int
    era: int
    mark: int
    revision: int


def capture(copy: LogCopy) -> Captured:
    return Captured(copy.machine.capture(), copy.n, copy.era, copy.mark, copy.machine.revision)


async def save(database: LogDatabase, clock: Clock, entropy: Entropy, captured: Captured) -> SnapshotId:
    """Write the parts of a snapshot, which counts once it is recorded in the head. Raises `DatabaseProblem`."""
    parts, checksum = [b""], 0
    for chunk in captured.state.chunks():
        if len(parts[-1]) >= PART_BYTES:
            parts.append(b"")
        parts[-1] += chunk
        checksum = crc32c.crc32c(chunk, checksum)
        await asyncio.sleep(0)
    snapshot = SnapshotId(captured.n, int.from_bytes(entropy.token(7), "big"), sum(map(len, parts)))
    for number, data in enumerate([seal((captured.era, captured.mark, len(parts), checksum)), *parts]):
        await within(clock, BULK_S, database.put_part(snapshot, number, data))
    return snapshot


async def load(database: LogDatabase, clock: Clock, snapshot: SnapshotId) -> LogCopy:
    """The state of a snapshot; an empty one for `NO_SNAPSHOT`. Raises `DatabaseProblem` and `StoreStopped`."""

    async def part(number: int) -> bytes:
        data = await within(clock, BULK_S, database.get_part(snapshot, number))
        if data is None:
            raise DatabaseProblem(
                f"part {number} of the snapshot at row {snapshot.n} is gone. If this lasts, restore the tables from a backup"
            )
        return data

    if not snapshot.n:
        return LogCopy(clock)
    machine, parts, found = StoreMachine(), list[bytes](), 0
    try:
        header = unseal(await part(0))
        assert isinstance(header, list)
        era, mark, count, checksum = header
        for number in range(1, count + 1):
            parts.append(await part(number))
            found = crc32c.crc32c(parts[-1], found)
        if found != checksum:
            raise ValueError("it does not match its checksum")
        await restore(machine, b"".join(parts))
    except (DecodeError, ValueError) as error:
        raise damaged(f"the snapshot at row {snapshot.n} cannot be read ({error})") from error
    return LogCopy(clock, machine, snapshot.n, era, mark)


async def compact(
    database: LogDatabase, clock: Clock, entropy: Entropy, captured: Captured, before: SnapshotId
) -> None:
    """Replace the snapshot `before`, and delete what precedes that. Raises `DatabaseProblem`."""
    snapshot = await save(database, clock, entropy, captured)
    living = [one.info.id for one in captured.state.sessions]
    more = await within(clock, BULK_S, database.set_snapshot(captured.era, snapshot))
    while more:
        more = await within(clock, BULK_S, database.trim(captured.era, before.n, captured.revision, living))
