"""States in PostgreSQL, in two tables that are created when they are first needed. Needs `quorate[postgres]`."""

import asyncio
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
RAISE_FENCE = """
INSERT INTO quorate_fences VALUES ($1, $2) ON CONFLICT (sha256(owner))
DO UPDATE SET fence = excluded.fence WHERE quorate_fences.fence <= excluded.fence RETURNING true
"""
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
BEGIN = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = '3s'"


class PostgresStates:
    """A `StateStore`. `url` is as for libpq: `postgresql://user:password@host/database?search_path=schema`."""

    name = "postgres"

    def __init__(self, url: str) -> None:
        self._url = url
        self._pool: Any = None
        self._connecting = asyncio.Lock()

    async def fence(self, owner: bytes) -> Fence | None:
        query = "SELECT fence FROM quorate_fences WHERE sha256(owner) = sha256($1)"
        text = await (await self._connected()).fetchval(query, owner)
        return None if text is None else Fence.parse(text)

    async def load(self, owner: bytes, key: bytes) -> dict[bytes, bytes]:
        query = "SELECT part, value FROM quorate_parts WHERE sha256(owner) = sha256($1) AND sha256(key) = sha256($2)"
        return dict(await (await self._connected()).fetch(query, owner, key))

    async def save(self, owner: bytes, key: bytes, fence: Fence, changes: Changes) -> None:
        await self._write(owner, fence, CHANGE, key, list(changes), list(changes.values()))

    async def delete(self, owner: bytes, fence: Fence) -> None:
        await self._write(owner, fence, "DELETE FROM quorate_parts WHERE sha256(owner) = sha256($1)")

    async def close(self) -> None:
        if self._pool is not None:
            self._pool.terminate()  # `close` would wait for a server that does not respond
            self._pool = None

    async def _write(self, owner: bytes, fence: Fence, statement: str, *arguments: object) -> None:
        async with (await self._connected()).acquire() as connection, connection.transaction():
            await connection.execute(BEGIN)
            if not await connection.fetchval(RAISE_FENCE, owner, fence.text()):
                raise stale(self, fence)
            await connection.execute(statement, owner, *arguments)

    async def _connected(self) -> Any:
        async with self._connecting:
            if self._pool is None:
                pool = await asyncpg.create_pool(self._url, min_size=0, max_size=CONNECTIONS)
                try:
                    if not await pool.fetchval("SELECT to_regclass('quorate_parts_index')"):
                        await pool.execute(SCHEMA)  # a role that may not create tables can use existing ones
                except BaseException:
                    pool.terminate()
                    raise
                self._pool = pool
        return self._pool
