"""One segment of the log: its file name, its beginning, and how to judge what a crash left of it. Pure.

    preamble 16 (magic, format version, CRC) | header record | records …

A record is written once and never changed. A segment is sealed (synced completely) before the next one gets its header,
and that header says how long it was. So only the last segment can hold anything unsynced.

Torn writes and damage. If the last segment is invalid from some point on, there are two cases. Either a crash left this
of writes that were never confirmed, and it must be cut off. Or it had been synced and has changed since, and the node
must stop. The evidence for the second case is a valid record after that point whose `durable` field says that the point
had been synced. Such a record is appended after every sync. The kernel has it when `sync` returns. It reaches the disk
with the next sync, at a clean shutdown, or within the half minute of the kernel's own write-back.

A segment that is truncated or lost takes that evidence with it. So a second file also says how far the last segment was
synced: see `log_end.py`. Damage is taken for a torn write only if both kinds of evidence are gone. That takes two
faults: the damage, and either a loss of power soon after the sync or damage to the second file.

Synced records are never cut off while there is evidence for them.
"""

import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from crc32c import crc32c

from quorate.consensus.errors import LogCorrupt, NewerFormat
from quorate.consensus.raft.types import HardState
from quorate.core import DecodeError, pack

from .records import MAGIC, Framing, Kind, Record, unpack

DIRECTORY = "log"
FORMAT = 1

_PREAMBLE = struct.Struct("<8sHxxI")
_PREAMBLE_MAGIC = b"quorlog\n"
PREAMBLE_BYTES = _PREAMBLE.size

ADVICE = (
    "Nothing was changed. A node heals a damaged log itself if a majority of the voters answers at its start, so start them "
    "first. Move the directory away only if that does not help, and keep it. If a majority of the voters is intact, start the node with "
    "an empty one: the leader fills it, and the node votes again. That loses the states that were parked on this node, unless "
    "you copy parked/ into the new directory first. Replace one directory at a time. Never restore an old copy: it lacks what "
    "the node has promised since. Without such a majority, as in a cluster of one node, empty directories lose all "
    "singletons and their states: use `quorate recover` on the intact directories, or restore a backup."
)


@dataclass(frozen=True, slots=True)
class SegmentHeader:
    """The state of the log when the segment began, so that the segments before it can be dropped.

    `last_index` and `last_term` are those of the last entry before it. `previous_bytes` is the length of the previous
    segment, 0 for the first.
    """

    number: int
    open_count: int
    hard_state: HardState
    last_index: int
    last_term: int
    previous_bytes: int


@dataclass(frozen=True, slots=True)
class Scan:
    """The content of a segment. `header` is None if it does not verify.

    `end` is where the valid records end. If it is below `size`, something is wrong there. `evidence` is the largest
    `durable` of the valid records after that point. If it is above `end`, the invalid part had been synced.
    """

    number: int
    size: int
    header: SegmentHeader | None
    records: tuple[Record, ...]
    end: int
    evidence: int


def segment_path(number: int) -> str:
    """Relative to the data directory."""
    return f"{DIRECTORY}/{number:016d}.log"


def segment_number(name: str) -> int | None:
    """The number in a file name; None for other files."""
    stem, dot, suffix = name.partition(".")
    return int(stem) if dot and suffix == "log" and len(stem) == 16 and stem.isdecimal() else None


def encode_start(dir_id: bytes, header: SegmentHeader) -> bytes:
    """Preamble and header record."""
    preamble = _PREAMBLE.pack(_PREAMBLE_MAGIC, FORMAT, 0)[:-4]
    framing = Framing.of(dir_id, header.number, header.open_count)
    state = header.hard_state
    payload = pack([state.term, state.vote, header.number, header.previous_bytes])
    record = framing.encode(Kind.HEADER, PREAMBLE_BYTES, 0, header.last_index, header.last_term, payload)
    return preamble + crc32c(preamble).to_bytes(4, "little") + record


def scan(data: bytes, number: int, dir_id: bytes, where: str) -> Scan:
    """Read a segment without judging it. Raises `NewerFormat`."""
    return scan_of(data, number, dir_id, list(valid_records(data, number, dir_id, where)))


def valid_records(data: bytes, number: int, dir_id: bytes, where: str) -> Iterator[Record]:
    """The header's record, and those that follow it, up to the first that does not verify. Raises `NewerFormat`."""
    framing = Framing.of(dir_id, number, 0)
    record = framing.decode(data, PREAMBLE_BYTES) if _preamble_holds(data, where) else None
    if (header := _read_header(record, number)) is not None:
        while record is not None and record.open_count == header.open_count:
            yield record
            record = framing.decode(data, record.end)


def scan_of(data: bytes, number: int, dir_id: bytes, valid: Sequence[Record]) -> Scan:
    """The result of `scan`, for a caller that has collected the `valid_records` itself."""
    header, end = (_read_header(valid[0], number), valid[-1].end) if valid else (None, 0)
    evidence = 0
    if end < len(data):
        framing = Framing.of(dir_id, number, 0)
        evidence = _evidence_behind(data, end, framing, header.open_count if header else None)
    return Scan(number, len(data), header, tuple(valid[1:]), end, evidence)


def require_whole(found: Scan, expected_bytes: int, where: str) -> None:
    """Check that a sealed segment is complete, and as long as the next one says. Raises `LogCorrupt`."""
    if found.header is None or found.end != found.size or found.size != expected_bytes:
        offset = min(found.end, expected_bytes)
        raise LogCorrupt(
            f"{where} is corrupt at byte {offset}: it was synced completely, with {expected_bytes} "
            f"bytes, but is no longer valid. {ADVICE}",
            path=where,
            offset=offset,
        )


def require_synced(found: Scan, synced_bytes: int, where: str) -> None:
    """Check that a segment has its header, and the bytes that are known to have been synced. Raises `LogCorrupt`."""
    if found.header is not None and found.end >= synced_bytes:
        return
    why = (
        f"its first {synced_bytes} bytes were synced, but some are missing or damaged"
        if synced_bytes
        else "its header is damaged"
    )
    raise LogCorrupt(f"{where} is corrupt at byte {found.end}: {why}. {ADVICE}", path=where, offset=found.end)


def require_unsynced_tail(found: Scan, where: str) -> None:
    """Check that the invalid end of the last segment had not been synced. Raises `LogCorrupt`."""
    if found.evidence > found.end:
        raise LogCorrupt(
            f"{where} is corrupt at byte {found.end}: a later record says that the first {found.evidence} bytes "
            f"were synced, but some are damaged. {ADVICE}",
            path=where,
            offset=found.end,
        )


def _preamble_holds(data: bytes, where: str) -> bool:
    if len(data) < PREAMBLE_BYTES:
        return False
    magic, version, crc = _PREAMBLE.unpack_from(data)
    if magic != _PREAMBLE_MAGIC or crc != crc32c(data[: PREAMBLE_BYTES - 4]):
        return False
    if version > FORMAT:
        raise NewerFormat(
            f"{where} is in format {version} of a newer version of quorate. This version reads format {FORMAT}. Start "
            f"the node with the newer version"
        )
    return bool(version == FORMAT)


def _read_header(record: Record | None, number: int) -> SegmentHeader | None:
    if record is None or record.kind != Kind.HEADER:
        return None
    match unpack(record.payload):
        case [int(term), str() | None as vote, int(own), int(previous_bytes)] if own == number:
            state = HardState(term, vote)
            return SegmentHeader(number, record.open_count, state, record.index, record.term, previous_bytes)
    raise DecodeError("a segment header record must hold a header")


def _evidence_behind(data: bytes, start: int, framing: Framing, open_count: int | None) -> int:
    """The largest `durable` of any valid record after `start`. Unsynced writes may have survived in any order."""
    evidence = 0
    at = data.find(MAGIC, start)
    while at >= 0:
        record = framing.decode(data, at)
        if record is not None and open_count in (None, record.open_count):
            evidence = max(evidence, record.durable)
            at = data.find(MAGIC, record.end)
        else:
            at = data.find(MAGIC, at + 1)
    return evidence
