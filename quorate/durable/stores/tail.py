"""The tail of a replica: the last records that it has applied. With them, another replica below the floor catches up.

The journal is short, because each node holds it in memory. Without a tail, a restart under load would mean a copy of all rows.
Records that all replicas have applied are forgotten, so a tail is long only while one of them is away.

The tail is only a shortcut, so it may have gaps, as after a copy.
Each row names the revision before it, and its checksum covers the cluster. Reading ends at a gap, or at a row that is not intact.

This is format 1. Another format has to change what the checksum covers, so that each version takes the other's rows for a gap.
"""

from collections.abc import Sequence
from itertools import groupby
from sqlite3 import Connection

from crc32c import crc32c

from quorate.consensus import KeyValue
from quorate.core import pack, unpack

SCHEMA = """
CREATE TABLE IF NOT EXISTS tail (
    revision INTEGER PRIMARY KEY, previous INTEGER NOT NULL, end_bytes INTEGER NOT NULL, crc INTEGER NOT NULL, records BLOB NOT NULL
)"""
LIMIT_BYTES = 64 * 1024 * 1024
ROW_BYTES = 32  # added to the size of the records of each revision
PAGE_RECORDS, PAGE_BYTES = 2000, 1024 * 1024

Records = Sequence[tuple[int, bytes]]  # each with its revision, oldest first


def keep(database: Connection, cluster: bytes, position: int, records: Sequence[KeyValue]) -> None:
    """Add the records that follow `position`, and delete the oldest beyond the limit."""
    database.execute("DELETE FROM tail WHERE revision > ?", (position,))  # from before a restore
    last = database.execute("SELECT CAST(end_bytes AS INTEGER) FROM tail ORDER BY revision DESC LIMIT 1")
    end_bytes = max((size or 0 for (size,) in last), default=0)
    rows = []
    for revision, together in groupby(records, lambda one: one.mod_revision):
        data = pack([one.value for one in together])
        end_bytes += len(data) + ROW_BYTES
        rows.append((revision, position, end_bytes, _crc(cluster, position, revision, data), data))
        position = revision
    database.executemany("INSERT INTO tail VALUES (?, ?, ?, ?, ?)", rows)
    oldest = "SELECT revision FROM tail WHERE end_bytes > ? ORDER BY revision LIMIT 1"
    database.execute(f"DELETE FROM tail WHERE revision < ({oldest})", (end_bytes - LIMIT_BYTES,))


def forget(database: Connection, position: int) -> None:
    """All replicas have applied the records up to `position`."""
    database.execute("DELETE FROM tail WHERE revision <= ?", (position,))


def read(database: Connection, cluster: bytes, position: int) -> Records:
    """A page of the records that follow `position`. It is empty if the tail lacks the first of them."""
    found: list[tuple[int, bytes]] = []
    page_bytes = 0
    query = (
        "SELECT revision, previous, crc, CAST(records AS BLOB) FROM tail WHERE revision > ? ORDER BY revision"
    )
    for revision, previous, crc, data in database.execute(query, (position,)):
        if previous != position or not data or crc != _crc(cluster, previous, revision, data):
            break
        found += [(revision, record) for record in unpack(data)]
        position, page_bytes = revision, page_bytes + len(data)
        if len(found) >= PAGE_RECORDS or page_bytes >= PAGE_BYTES:
            break
    return found


def as_journal(records: Records) -> list[KeyValue]:
    return [KeyValue(b"", record, revision, revision, 1) for revision, record in records]


def _crc(cluster: bytes, previous: int, revision: int, data: bytes) -> int:
    return crc32c(data, crc32c(b"%d %d %s" % (previous, revision, cluster)))
