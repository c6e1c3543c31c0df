"""Copies a replica of `states="voters"` to a backup, and back, a page at a time.

Pages of different moments could split a state, or a transfer between two. So the node reads all of them in one transaction, on a
connection of its own. The replica keeps applying the journal meanwhile, and its write-ahead log grows until that transaction ends.
"""

import sqlite3
import threading
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from sqlite3 import Connection

from . import replica
from .replica import Damaged, Database, Mark, Page


class FrozenReplica:
    """The rows of a replica as they were at the first `page`. They are read on the thread of `database`."""

    def __init__(self, database: Database, cluster: bytes, floor: int) -> None:
        self._database = database
        self._cluster = cluster
        self._floor = floor
        self._reader: Connection | None = None
        self._start = b""  # of the next page
        self._crcs = 0  # the sum for the rows that were read
        self._reading = threading.Lock()
        self._closed = False

    async def page(self) -> Page:
        """The next page. Raises `OSError` if the replica is damaged, or not whole and at or above the floor."""
        return await self._database.run(self._read)

    def close(self) -> None:
        """End the transaction: now, or after the page that is being read."""
        self._closed = True
        if self._reading.acquire(blocking=False):
            if self._reader is not None:
                self._reader.close()
            self._reading.release()

    def _read(self, database: Connection) -> Page:
        try:
            with self._reading:
                if self._closed:
                    raise OSError("another backup has begun, or this one took too long")
                self._reader = self._reader or _begin_reading(database)
                return self._next_page(self._reader)
        finally:
            if self._closed:
                self.close()

    def _next_page(self, reader: Connection) -> Page:
        page = replica.read_page(reader, self._cluster, self._floor, b"", self._start)
        if page is None:
            raise OSError("its replica of the states is not current")
        if page.rows:
            query = "SELECT sum(crc) FROM rows WHERE key BETWEEN ? AND ?"
            self._crcs += reader.execute(query, (page.rows[0][0], page.rows[-1][0])).fetchone()[0]
        if page.rest is not None:
            self._start = page.rest
        elif reader.execute("SELECT crcs FROM total").fetchall() != [(self._crcs,)]:
            raise Damaged("the checksum of all rows is wrong")
        return page


def _begin_reading(database: Connection) -> Connection:
    _, _, path = database.execute("PRAGMA database_list").fetchone()
    reader = sqlite3.connect(f"{Path(path).as_uri()}?mode=ro", uri=True, check_same_thread=False)
    reader.execute("BEGIN")
    return reader


async def write_file(path: Path, cluster: bytes, pages: AsyncIterator[Page]) -> None:
    """Write a temporary replica, as the source of `replica.restore_file`. It blocks, and syncs nothing. Raises `OSError`."""
    try:
        with closing(sqlite3.connect(path)) as database:
            database.executescript(f"{replica.SCHEMA} PRAGMA synchronous = OFF;")
            mark = Mark(cluster, rest=b"")
            async for page in pages:
                with database:
                    mark = replica.store_page(database, mark, page)
    except sqlite3.Error as error:
        raise OSError(f"{path}: {error}") from error
