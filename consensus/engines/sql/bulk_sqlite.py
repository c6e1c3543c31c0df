"""`Bulk` for SQLite. It runs on the command's own thread, one page at a time."""

import asyncio
import sqlite3
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, closing
from pathlib import Path

from .bulk import PAGE_BYTES, PAGE_ROWS, Bulk, Page, Pages
from .port import DatabaseProblem, Row, SnapshotId
from .sqlite_connection import LOCKED_S, SETTINGS


@asynccontextmanager
async def bulk_in(path: Path, *, writes: bool) -> AsyncGenerator[Bulk]:
    address = f"{path.as_uri()}?mode=rw"
    try:
        with closing(sqlite3.connect(address, uri=True, timeout=LOCKED_S, isolation_level=None)) as database:
            database.executescript(f"PRAGMA synchronous = FULL; {SETTINGS}")
            database.execute("BEGIN IMMEDIATE" if writes else "BEGIN")
            yield SqliteBulk(database)
    except sqlite3.Error as error:
        raise DatabaseProblem(f"sqlite://{path} cannot be used: {error}") from error


class SqliteBulk:
    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database

    async def rows_from(self, n: int) -> Sequence[Row]:
        query = "SELECT n, era, mark, batch FROM quorate_log WHERE n >= ? ORDER BY n"
        return [Row(*row) for row in self._database.execute(query, [n])]

    async def pages(self) -> Pages:
        fences = self._database.execute("SELECT owner, fence FROM quorate_fences")
        while some := fences.fetchmany(PAGE_ROWS):
            yield Page(fences=some)
        parts, size_bytes = list[tuple[bytes, bytes, bytes, bytes]](), 0
        for row in self._database.execute("SELECT owner, key, part, value FROM quorate_parts"):
            parts.append(row)
            size_bytes += sum(map(len, row))
            if size_bytes >= PAGE_BYTES or len(parts) >= PAGE_ROWS:
                yield Page(parts=parts)
                parts, size_bytes = [], 0
                await asyncio.sleep(0)  # for Ctrl-C
        yield Page(parts=parts)

    async def insert(self, page: Page) -> None:
        self._database.executemany("INSERT INTO quorate_fences VALUES (?, ?)", page.fences)
        self._database.executemany("INSERT INTO quorate_parts VALUES (?, ?, ?, ?)", page.parts)

    async def commit(self, era: int, snapshot: SnapshotId) -> bool:
        statement = "UPDATE quorate_head SET snapshot = ?, token = ?, size = ? WHERE snapshot = 0 AND era = ?"
        if is_first := self._database.execute(statement, [*snapshot, era]).rowcount > 0:
            self._database.commit()
        return is_first
