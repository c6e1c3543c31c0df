"""Where the log ends, as recorded outside of its last segment.

A segment that was cut off or emptied looks like one whose end was never synced, and a missing one looks like one that
was never begun. So the number of the last segment is kept in a separate file, after a clean shutdown together with its
length. The record is replaced when a segment is begun and when the log is closed, never for a write. So after a crash,
it cannot distinguish a tail that was lost later from one that was never synced.
"""

from collections.abc import Callable
from dataclasses import dataclass

from quorate.consensus.errors import LogCorrupt
from quorate.core import Disk

from .datadir import replace_file
from .records import Framing, Kind
from .segments import ADVICE

PATH = "log-end"


@dataclass(frozen=True, slots=True)
class LogEnd:
    """`number` is that of the last segment, 0 if none is known. `size_bytes` is 0 unless the log was closed."""

    number: int = 0
    size_bytes: int = 0


async def write_log_end(
    disk: Disk, dir_id: bytes, end: LogEnd, synced: Callable[[], object] = lambda: None
) -> None:
    """Write the record, as `replace_file` does. Raises `OSError`."""
    await replace_file(disk, PATH, encode_log_end(dir_id, end), synced)


def read_log_end(disk: Disk, dir_id: bytes) -> LogEnd:
    """Read the record. Returns an empty one if the file is missing or damaged. Raises `OSError`."""
    if not disk.exists(PATH):
        return LogEnd()
    file = disk.open(PATH)
    try:
        return decode_log_end(dir_id, file.read(0, file.size()))
    finally:
        file.close()


def require_log_end(disk: Disk, dir_id: bytes) -> None:
    """Check that a directory that has held a log has the record. No crash removes it. Raises `LogCorrupt`, `OSError`."""
    if not read_log_end(disk, dir_id).number:
        where = disk.describe(PATH)
        raise LogCorrupt(
            f"{where} is missing or damaged, so it is not known whether the log is complete. {ADVICE} If no other node has "
            "the data, `quorate recover` makes a new cluster from what is left here.",
            path=where,
        )


def encode_log_end(dir_id: bytes, end: LogEnd) -> bytes:
    """Encoded like a record of the log, in a segment 0 that does not exist."""
    return Framing.of(dir_id, 0, 0).encode(Kind.END, 0, 0, end.number, end.size_bytes)


def decode_log_end(dir_id: bytes, data: bytes) -> LogEnd:
    record = Framing.of(dir_id, 0, 0).decode(data, 0)
    return LogEnd(record.index, record.term) if record is not None and record.kind == Kind.END else LogEnd()
