"""Where the log ends, as recorded outside of its last segment.

    record 44 | marks, each: synced bytes of the segment 8 | CRC32C 4

A segment that was cut off or emptied looks like one whose end was never synced, and a missing one looks like one that
was never begun. So a separate file says how much of the log must be there.

The record has the number of the last segment, and after a clean shutdown its length. The whole file is replaced, durably,
when a segment is begun and when the log is closed. In between, a mark is appended after each sync of the segment, before
anything is confirmed. Marks are not synced, because that would double the time of a write.

A mark never claims more than is durable. So a missing or torn mark is skipped, and never stops a node.

A kill loses no mark. A loss of power, or a crash of the kernel, loses those that the kernel had not written back (on
Linux, of about the last 30 s). If the segment *also* loses its end, those writes are taken for unconfirmed ones.
"""

from collections.abc import Callable
from dataclasses import dataclass

from crc32c import crc32c

from quorate.consensus.errors import LogCorrupt
from quorate.core import Disk

from .datadir import replace_file
from .records import HEAD_BYTES, Framing, Kind
from .segments import ADVICE

PATH = "log-end"
MARK_BYTES = 12


@dataclass(frozen=True, slots=True)
class LogEnd:
    """`number` is that of the last segment, 0 if none is known. At least `size_bytes` of it were synced."""

    number: int = 0
    size_bytes: int = 0


async def write_log_end(
    disk: Disk, dir_id: bytes, end: LogEnd, synced: Callable[[], object] = lambda: None
) -> None:
    """Write the record, as `replace_file` does. Raises `OSError`."""
    await replace_file(disk, PATH, encode_log_end(dir_id, end), synced)


def read_log_end(disk: Disk, dir_id: bytes, *, marks: bool = True) -> LogEnd:
    """Read the record and the last valid mark. Returns `LogEnd()` if the record is missing or damaged. Raises `OSError`."""
    if not disk.exists(PATH):
        return LogEnd()
    file = disk.open(PATH)
    try:
        end = decode_log_end(dir_id, file.read(0, HEAD_BYTES))
        framing = Framing.of(dir_id, end.number, 0)
        for offset in reversed(range(HEAD_BYTES, file.size() if marks else 0, MARK_BYTES)):
            mark = file.read(offset, MARK_BYTES)
            size_bytes = int.from_bytes(mark[:8], "little")
            if size_bytes > end.size_bytes and mark == encode_mark(framing, size_bytes):
                return LogEnd(end.number, size_bytes)
        return end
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


def encode_mark(framing: Framing, size_bytes: int) -> bytes:
    """The mark for the first `size_bytes` of a segment. It verifies only for that segment of that directory."""
    data = size_bytes.to_bytes(8, "little")
    return data + crc32c(data, framing.seed).to_bytes(4, "little")


def decode_log_end(dir_id: bytes, data: bytes) -> LogEnd:
    record = Framing.of(dir_id, 0, 0).decode(data, 0)
    return LogEnd(record.index, record.term) if record is not None and record.kind == Kind.END else LogEnd()
