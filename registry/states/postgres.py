"""States in PostgreSQL, in two tables that are created when they are first needed. Needs `quorate[postgres]`."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import asyncpg

from .port import Changes, Fence, stale

CONNECTIONS = 10  # of one node, at most

# Names may be longer than an entry of an index, so their hashes are indexed. The lock keeps nodes that begin together apart.
SCHEMA = """
SELECT pg_advisory_xact_lock(hashtext('quorate_parts'));
CREATE TABLE IF NOT EXISTS quorate_fences (owner bytea NOT NULL, fence text COLLATE "C" NOT NULL);
CREATE UNIQUE INDEX IF NOT EXISTS quorate_fences_index ON quorate_fences (sha256(owner));
CREATE TABLE IF NOT EXISTS quorate_parts (
    owner bytea NOT NULL, key bytea NOT NULL, part bytea NOT NULL, value bytea NOT NULL
);
CREATE UNIQUE INDEX IF NOT EXISTS quorate_parts_index ON quorate_parts (sha256(owner), sha256(key), sha256(part));
"""
ADD_FENCE = "INSERT INTO quorate_fences VALUES ($1, $2) ON CONFLICT DO NOTHING"
RAISE_FENCE = (
    "UPDATE quorate_fences SET fence = $2 WHERE sha256(owner) = sha256($1) AND fence <= $2 RETURNING true"
)
CHANGE = """
WITH changes AS (SELECT * FROM unnest($3::bytea[], $4::bytea[]) AS given (part, value)),
deleted AS (
    DELETE FROM quorate_parts WHERE sha256(owner) = sha256($1) AND sha256(key) = sha256($2)
    AND sha256(part) = ANY (ARRAY(SELECT sha256(part) FROM changes WHERE value IS NULL))
)
INSERT INTO quorate_parts SELECT $1, $2, part, value FROM changes WHERE value IS NOT NULL
ON CONFLICT (sha256(owner), sha256(key), sha256(part)) DO UPDATE SET value = excluded.value
"""
# A node may be paused in a transaction, where it holds the lock on the fence that the next owner needs.
BEGIN = "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = '3s'"


class PostgresStates:
    """A `StateStore`. `url` is as for libpq: `postgresql://user:password@host/database?search_path=schema`."""

    name = "postgres"

    def __init__(self, url: str) -> None:
        self._url = url
        self._pool: Any = None
        self._has_tables = False
        self._connecting = asyncio.Lock()

    async def fence(self, owner: bytes) -> Fence | None:
        async with self._connection() as connection:
            text = await connection.fetchval(
                "SELECT fence FROM quorate_fences WHERE sha256(owner) = sha256($1)", owner
            )
        return None if text is None else Fence.parse(text)

    async def load(self, owner: bytes, key: bytes) -> dict[bytes, bytes]:
        query = "SELECT part, value FROM quorate_parts WHERE sha256(owner) = sha256($1) AND sha256(key) = sha256($2)"
        async with self._connection() as connection:
            return dict(await connection.fetch(query, owner, key))

    async def save(self, owner: bytes, key: bytes, fence: Fence, changes: Changes) -> None:
        async with self._fenced(owner, fence, known=bool(changes)) as connection:
            await connection.execute(CHANGE, owner, key, list(changes), list(changes.values()))

    async def delete(self, owner: bytes, fence: Fence) -> None:
        async with self._fenced(owner, fence, known=False) as connection:
            await connection.execute("DELETE FROM quorate_parts WHERE sha256(owner) = sha256($1)", owner)

    async def close(self) -> None:
        if self._pool is not None:
            self._pool.terminate()  # `close` would wait for a server that does not respond
            self._pool = None

    @asynccontextmanager
    async def _fenced(self, owner: bytes, fence: Fence, *, known: bool) -> AsyncIterator[Any]:
        """A transaction that has raised the fence."""
        async with self._connection() as connection:
            await connection.execute(BEGIN)
            if not known:
                await connection.execute(ADD_FENCE, owner, fence.text())
            if not await connection.fetchval(RAISE_FENCE, owner, fence.text()):
                raise stale(self, fence)
            yield connection
            await connection.execute("COMMIT")

    @asynccontextmanager
    async def _connection(self) -> AsyncIterator[Any]:
        """A connection, which any error closes. A rollback would wait for ever if the server has become silent."""
        async with self._connecting:
            if self._pool is None:
                self._pool = await asyncpg.create_pool(
                    self._url, min_size=0, max_size=CONNECTIONS, reset=_as_it_is
                )
        async with self._pool.acquire() as connection:
            try:
                if not self._has_tables:  # a role that may not create tables can use existing ones
                    if not await connection.fetchval("SELECT to_regclass('quorate_parts_index')"):
                        await connection.execute(SCHEMA)
                    self._has_tables = True
                yield connection
            except BaseException:
                self._has_tables = False
                with suppress(asyncpg.InterfaceError):  # it is closed already
                    connection.terminate()
                raise


async def _as_it_is(connection: object) -> None:
    """Nothing has to be reset when a connection returns to the pool."""
