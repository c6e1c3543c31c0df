"""Replaces the whole log of a data directory with one under another id, for a change of format.

The new log is one segment, which gets its name when it is complete and durable. Its number leaves a gap after the old
segments, so recovery takes those for leftovers, and removes them (`replay.py`). Until then, they stay as they were.
"""

import asyncio
from collections.abc import Iterator

from quorate.consensus.raft.types import EntryBatch, Recovered, TermRun
from quorate.core import Disk

from .log_end import LogEnd, write_log_end
from .records import Framing, Kind, pack_entries
from .segments import DIRECTORY, SegmentHeader, encode_start, scan, segment_number, segment_path
from .snapshots import SnapshotFiles

RECORD_BYTES = 1024 * 1024  # a record ends when its entries reach this size
_START_BYTES = 4096  # more than the preamble and the header of a segment


def is_replaced(disk: Disk, dir_id: bytes) -> bool:
    """Whether the last segment was written under this id. Raises `NewerFormat`, `OSError`."""
    number = _last_number(disk)
    if not number:
        return False
    path = segment_path(number)
    file = disk.open(path)
    try:
        return scan(file.read(0, _START_BYTES), number, dir_id, disk.describe(path)).header is not None
    finally:
        file.close()


async def replace_log(disk: Disk, dir_id: bytes, open_count: int, content: Recovered) -> None:
    """Write the snapshot in place of all others, then the log. Its entries must begin right after the snapshot.

    Everything is durable when this returns. After a crash, the directory may have the new snapshot with the old log.
    Raises `OSError`.
    """
    snapshot = content.snapshot
    index, term = (0, 0) if snapshot is None else (snapshot.meta.index, snapshot.meta.term)
    assert content.entries.first_index == index + 1
    if snapshot is not None:
        await SnapshotFiles(disk).save(snapshot)
    header = SegmentHeader(_last_number(disk) + 2, open_count, content.hard_state, index, term, 0)
    framing, path = Framing.of(dir_id, header.number, open_count), segment_path(header.number)
    temporary = f"{DIRECTORY}/replacement.tmp"
    file = await disk.create(temporary)
    try:
        file.append(encode_start(dir_id, header))
        for batch in _batches(content.entries):
            first, term = batch.first_index, batch.runs[0].term
            file.append(framing.encode(Kind.ENTRIES, file.size(), 0, first, term, pack_entries(batch)))
            await asyncio.sleep(0)
        await file.sync()
        size_bytes = file.size()
    finally:
        file.close()
    disk.rename(temporary, path)
    await disk.sync_dir(DIRECTORY)
    await write_log_end(disk, dir_id, LogEnd(header.number, size_bytes))


def _last_number(disk: Disk) -> int:
    return max((segment_number(name) or 0 for name in disk.list(DIRECTORY)), default=0)


def _batches(entries: EntryBatch) -> Iterator[EntryBatch]:
    """The entries in batches of one term, and of about `RECORD_BYTES` at most."""
    start = end = 0
    for run in entries.runs:
        size_bytes = 0
        for left in reversed(range(run.count)):
            size_bytes += len(entries.data[end])
            end += 1
            if not left or size_bytes >= RECORD_BYTES:
                runs = (TermRun(run.term, end - start),)
                yield EntryBatch(entries.first_index + start, runs, entries.data[start:end])
                start, size_bytes = end, 0
