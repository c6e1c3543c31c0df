"""`Bulk` for PostgreSQL, on a connection of its own. It leaves nothing outside its transaction, so it works behind a pooler."""

from collections.abc import AsyncGenerator, Awaitable, Sequence
from contextlib import asynccontextmanager
from typing import Any

from quorate.core.host.real import RealClock

from .bulk import PAGE_BYTES, PAGE_ROWS, Bulk, Page, Pages
from .limits import BULK_S, within
from .port import DatabaseProblem, Row, SnapshotId
from .postgres_connector import INCOMPLETE, Connector
from .postgres_schema import DURABLY, quoted

# A cursor is read by rows, not by bytes. So large values are read afterwards, by their place.
CURSORS = f"""
DECLARE fences NO SCROLL CURSOR FOR SELECT owner, fence FROM quorate_fences;
DECLARE parts NO SCROLL CURSOR FOR SELECT
    owner, key, part, CASE WHEN length(value) <= {PAGE_BYTES // PAGE_ROWS} THEN value END, ctid::text, length(value)
FROM quorate_parts
"""
LARGE = "SELECT owner, key, part, value FROM quorate_parts WHERE ctid = ANY ($1::text[]::tid[])"
ADD_FENCES = "INSERT INTO quorate_fences SELECT * FROM unnest($1::bytea[], $2::text[])"
ADD_PARTS = (
    "INSERT INTO quorate_parts SELECT * FROM unnest($1::bytea[], $2::bytea[], $3::bytea[], $4::bytea[])"
)
# The other end of a pipe may be slow. The tables are locked before the snapshot is taken, in the order of `pg_restore --clean`.
BEGIN = """
BEGIN ISOLATION LEVEL {level}; SET LOCAL search_path = {schema}; SET LOCAL statement_timeout = 0;
SET LOCAL idle_in_transaction_session_timeout = 0;
LOCK quorate_parts, quorate_log, quorate_head, quorate_fences IN ACCESS SHARE MODE
"""
COMPLETE = "SELECT WHERE to_regclass('quorate_fences_index') IS NOT NULL AND to_regclass('quorate_parts_index') IS NOT NULL"
SET_SNAPSHOT = f"""
UPDATE quorate_head SET snapshot_n = $1, snapshot_token = $2, snapshot_bytes = $3 WHERE snapshot_n = 0 AND era = $4
RETURNING {DURABLY}
"""


@asynccontextmanager
async def bulk_in(connector: Connector, schema: str, *, writes: bool) -> AsyncGenerator[Bulk]:
    driver = await _done(connector, connector.connect())
    try:
        bulk = PostgresBulk(connector, driver)
        await bulk.begin(schema, "READ COMMITTED" if writes else "REPEATABLE READ READ ONLY")
        yield bulk
    finally:
        driver.terminate()


class PostgresBulk:
    def __init__(self, connector: Connector, driver: Any) -> None:
        self._connector = connector
        self._driver = driver

    async def begin(self, schema: str, level: str) -> None:
        await self._execute(BEGIN.format(level=level, schema=quoted(schema)))
        if not await self._fetch(COMPLETE):
            raise DatabaseProblem(f"the database {self._connector.url.where} {INCOMPLETE}")

    async def rows_from(self, n: int) -> Sequence[Row]:
        query = "SELECT n, era, mark, batch FROM quorate_log WHERE n >= $1 ORDER BY n"
        return [Row(*row) for row in await self._fetch(query, n)]

    async def pages(self) -> Pages:
        await self._execute(CURSORS)
        while fences := await self._fetch(f"FETCH {PAGE_ROWS} FROM fences"):
            yield Page(fences=fences)
        while rows := await self._fetch(f"FETCH {PAGE_ROWS} FROM parts"):
            yield Page(parts=[row[:4] for row in rows if row[3] is not None])
            large = [row[4:] for row in rows if row[3] is None]
            while large:
                places, size_bytes = list[str](), 0
                while large and size_bytes < PAGE_BYTES:
                    place, value_bytes = large.pop()
                    places.append(place)
                    size_bytes += value_bytes
                yield Page(parts=await self._fetch(LARGE, places))

    async def insert(self, page: Page) -> None:
        for statement, rows in ((ADD_FENCES, page.fences), (ADD_PARTS, page.parts)):
            if rows:
                await self._fetch(statement, *zip(*rows, strict=True))

    async def commit(self, era: int, snapshot: SnapshotId) -> bool:
        if is_first := bool(await self._fetch(SET_SNAPSHOT, *snapshot, era)):
            await self._execute("COMMIT")
        return is_first

    async def _execute(self, script: str) -> None:
        await _done(self._connector, self._driver.execute(script))

    async def _fetch(self, statement: str, *arguments: object) -> list[Any]:
        return list(map(tuple, await _done(self._connector, self._driver.fetch(statement, *arguments))))


async def _done(connector: Connector, call: Awaitable[Any]) -> Any:
    try:
        return await within(RealClock(), BULK_S, call)
    except DatabaseProblem:
        raise
    except Exception as error:  # asyncpg's errors have no common base
        raise connector.problem(error, sent=True) from error
