"""Reads the log at start: from the segments to the hard state and the entries.

`read_log` changes nothing on the disk, so a log that is rejected stays as it was found. Once the rest of the recovery
has succeeded, `repair` does the little that a crash may have left to do. The segments are the record of what this
replica has promised. Recovery never guesses about a record that had been synced.
"""

import asyncio
import logging
from dataclasses import dataclass, field

from quorate.consensus.errors import LogCorrupt
from quorate.consensus.raft.types import HardState
from quorate.core import DecodeError, Disk
from quorate.core.goals import reachable

from .log_end import read_log_end
from .records import Kind, Record, unpack_entries, unpack_hard_state
from .segments import (
    ADVICE,
    DIRECTORY,
    Scan,
    SegmentHeader,
    require_synced,
    require_unsynced_tail,
    require_whole,
    scan_of,
    segment_number,
    segment_path,
    valid_records,
)
from .shape import LogShape, require_successor

logger = logging.getLogger(__name__)

CHUNK_BYTES = 1024 * 1024
TURN_BYTES = 128 * 1024  # of records, which are decoded in one turn of the loop


@dataclass(frozen=True, slots=True)
class SealedSegment:
    """A segment that is no longer written. `last_index` is where the log ended when it was sealed."""

    number: int
    last_index: int
    size_bytes: int


@dataclass(slots=True)
class Replayed:
    """The content of the segments. `data[0]` is entry `shape.base + 1`.

    `sizes` holds (last index, bytes) of each entries record. `last_number` is 0 if there is no segment yet. The first
    `last_bytes` bytes of the last segment are valid. `dropped` and `leftovers` are for `repair`.
    """

    hard_state: HardState = field(default_factory=HardState)
    shape: LogShape = field(default_factory=LogShape)
    data: list[bytes] = field(default_factory=list)
    segments: list[SealedSegment] = field(default_factory=list)
    sizes: list[tuple[int, int]] = field(default_factory=list)
    last_number: int = 0
    last_bytes: int = 0
    dropped: int | None = None
    leftovers: list[int] = field(default_factory=list)


async def read_log(disk: Disk, dir_id: bytes, *, must_exist: bool, marks: bool = True) -> Replayed:
    """Read all segments. Raises `LogCorrupt`, `NewerFormat`, `OSError`.

    `must_exist`: this directory has held a log before, so an empty one means that the log was removed. Without `marks`, a log
    that was not closed may end before its last sync.
    """
    numbers = [n for name in disk.list(DIRECTORY) if (n := segment_number(name)) is not None]
    reader = _Reader(disk, dir_id)
    end = read_log_end(disk, dir_id, marks=marks)
    last: Scan | None = None
    if numbers:
        if numbers[-1] < end.number:
            raise _missing(reader, end.number)
        last = await reader.scan(numbers[-1])
        if last.number != end.number and last.header is None:
            # A crash between the creation of a segment and the sync of its header leaves this.
            require_unsynced_tail(last, reader.where(last.number))
            reader.out.dropped = numbers.pop()
            if numbers and numbers[-1] != last.number - 1:
                raise _missing(reader, last.number - 1)
            last = None
    run = _last_run(numbers)
    reader.out.leftovers = numbers[: len(numbers) - len(run)]
    if not run and must_exist:
        raise LogCorrupt(
            f"{disk.describe(DIRECTORY)} holds no usable log, but this node had one. What it has promised to the "
            f"other nodes is lost. {ADVICE}",
            path=disk.describe(DIRECTORY),
        )
    following: Scan | None = None
    for number in run:
        found = following or await reader.scan(number)
        if number == end.number:
            require_synced(found, end.size_bytes, reader.where(number))
        following = None
        if number != run[-1]:
            following = last if last and last.number == number + 1 else await reader.scan(number + 1)
        await reader.replay(found, following)
        await asyncio.sleep(0)
    return reader.out


async def repair(disk: Disk, replayed: Replayed) -> None:
    """Cut off the torn tail and make what was read durable, because it may have been in the kernel's memory only.

    A sync alone would not be enough. If an earlier run ended at a failed sync, the kernel may hold bytes that the disk
    does not have, and consider them written. So the last segment is copied, and the copy replaces it.
    """
    for number in replayed.leftovers:
        disk.remove(segment_path(number))
    if replayed.dropped is not None:
        reachable("storage: a segment without a header is removed")
        logger.warning(
            "removed the empty log segment %s: a crash interrupted its creation. No data is lost",
            disk.describe(segment_path(replayed.dropped)),
        )
        disk.remove(segment_path(replayed.dropped))
    if replayed.last_number:
        await _write_anew(disk, segment_path(replayed.last_number), replayed.last_bytes)
    await disk.sync_dir(DIRECTORY)


async def _write_anew(disk: Disk, path: str, size_bytes: int) -> None:
    """Replace a segment with a copy of its first `size_bytes`, atomically. Raises `OSError`."""
    file, copy = disk.open(path), await disk.create(path + ".tmp")
    try:
        if file.size() > size_bytes:
            reachable("storage: a torn tail is cut off")
            logger.warning(
                "%s: removed the %d bytes after byte %d, an incomplete write that a crash has interrupted. If the disk keeps "
                "what was synced, they had not been acknowledged",
                disk.describe(path),
                file.size() - size_bytes,
                size_bytes,
            )
        for start in range(0, size_bytes, CHUNK_BYTES):
            copy.append(file.read(start, min(CHUNK_BYTES, size_bytes - start)))
            await asyncio.sleep(0)
        await copy.sync()
    finally:
        file.close()
        copy.close()
    disk.rename(path + ".tmp", path)


async def _pace(record: Record) -> None:
    if record.offset // TURN_BYTES != record.end // TURN_BYTES:
        await asyncio.sleep(0)


def _last_run(numbers: list[int]) -> list[int]:
    """The consecutive numbers at the end. The others belong to segments whose removal a crash has undone."""
    first = len(numbers) - 1
    while first > 0 and numbers[first - 1] == numbers[first] - 1:
        first -= 1
    return numbers[max(0, first) :]


class _Reader:
    """The state of a replay."""

    def __init__(self, disk: Disk, dir_id: bytes) -> None:
        self._disk = disk
        self._dir_id = dir_id
        self._begun = False
        self.out = Replayed()

    def where(self, number: int) -> str:
        return self._disk.describe(segment_path(number))

    async def scan(self, number: int) -> Scan:
        file = self._disk.open(segment_path(number))
        try:
            data = file.read(0, file.size())
        finally:
            file.close()
        records: list[Record] = []
        for record in valid_records(data, number, self._dir_id, self.where(number)):
            records.append(record)
            await _pace(record)
        return scan_of(data, number, self._dir_id, records)

    async def replay(self, found: Scan, following: Scan | None) -> None:
        """Apply one segment. `following` is the next one, or None after the last."""
        where = self.where(found.number)
        if following is None:
            require_unsynced_tail(found, where)
        elif following.header is None:
            raise self._corrupt(following.number, following.end, "its header is damaged")
        else:
            require_whole(found, following.header.previous_bytes, where)
        if found.header is None:
            raise self._corrupt(found.number, found.end, "its header is damaged")
        self._begin(found.header)
        for record in found.records:
            try:
                self._apply(record)
            except (ValueError, DecodeError) as error:
                raise self._corrupt(found.number, record.offset, str(error)) from error
            await _pace(record)
        self.out.segments.append(SealedSegment(found.number, self.out.shape.last, found.end))
        self.out.last_number, self.out.last_bytes = found.number, found.end

    def _begin(self, header: SegmentHeader) -> None:
        out = self.out
        if not self._begun:
            self._begun = True
            out.hard_state = header.hard_state
            out.shape = LogShape(header.last_index, header.last_term)
            return
        stands = (out.shape.last, out.shape.last_term, out.hard_state)
        says = (header.last_index, header.last_term, header.hard_state)
        if stands != says:
            begins, ended = (
                f"entry {last} of term {last_term}, with the vote of {state.vote or 'nobody'} in term {state.term}"
                for last, last_term, state in (says, stands)
            )
            raise self._corrupt(
                header.number, 0, f"it begins after {begins}, but the segment before it ends at {ended}"
            )

    def _apply(self, record: Record) -> None:
        out = self.out
        match record.kind:
            case Kind.HARD_STATE:
                state = unpack_hard_state(record.term, record.payload)
                require_successor(out.hard_state, state)
                out.hard_state = state
            case Kind.ENTRIES:
                batch = unpack_entries(record.index, record.payload)
                kept = batch.first_index - 1 - out.shape.base
                out.shape.append(batch.first_index, batch.runs)
                del out.data[max(0, kept) :]
                out.data.extend(batch.data)
                out.sizes.append((batch.last_index, record.end - record.offset))
            case Kind.RESET:
                out.shape.reset(record.index, record.term)
                out.data.clear()
            case Kind.HEADER:
                raise ValueError("the segment contains a second header")

    def _corrupt(self, number: int, offset: int, why: str) -> LogCorrupt:
        where = self.where(number)
        return LogCorrupt(f"{where} is corrupt at byte {offset}: {why}. {ADVICE}", path=where, offset=offset)


def _missing(reader: _Reader, number: int) -> LogCorrupt:
    where = reader.where(number)
    return LogCorrupt(f"{where} is missing, although it had been written. {ADVICE}", path=where)
