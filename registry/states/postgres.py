"""States in PostgreSQL, in two tables that are created when they are first needed. Needs `quorate[postgres]`."""

import asyncio
import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from functools import lru_cache
from hashlib import sha256
from typing import Any

import asyncpg

from quorate.consensus.engines.sql.postgres_connector import Connector
from quorate.consensus.engines.sql.postgres_schema import DURABLY, entrance, find, quoted
from quorate.consensus.engines.sql.postgres_url import read_url

from .checked import LOWEST, CheckedStore, must_exist
from .port import KEYS_AT_ONCE, Changes, Fence, StateWrite, stale

log = logging.getLogger("quorate.registry")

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
# Logical replication needs primary keys, and an index of hashes cannot be one. So each table gets a column for that alone. Earlier
# versions go on working, because it comes last and has a default.
PRIMARY_KEY = "ADD id uuid PRIMARY KEY DEFAULT gen_random_uuid()"
TABLES = """
SELECT relname FROM pg_class WHERE relname IN ('quorate_fences', 'quorate_parts')
AND relnamespace = (SELECT oid FROM pg_namespace WHERE nspname = $1)
"""
WITHOUT_IDENTITY = f"""{TABLES} AND relreplident = 'd'
AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = pg_class.oid AND indisprimary)
"""
REWRITE_BYTES = 32 * 1024 * 1024  # of a table with its indexes; all writes wait while it is rewritten
# One statement, so a paused node holds no lock. It locks in the order of a write. A table is not rewritten if it is large, or if
# it may have subscribers, which would stop at an unknown column. Its whole rows identify it then.
MIGRATION = f"""
DO $$ DECLARE one name; BEGIN
    SET LOCAL lock_timeout = '2s';
    LOCK quorate_fences, quorate_parts;
    FOREACH one IN ARRAY ARRAY({WITHOUT_IDENTITY.replace("$1", "current_schema()")}) LOOP
        IF pg_total_relation_size(one::regclass) > {REWRITE_BYTES} OR pg_relation_size(one::regclass) > 0 AND EXISTS (
            SELECT FROM pg_publication_tables WHERE tablename = one AND schemaname = ANY (current_schemas(false))
        ) THEN
            EXECUTE format('ALTER TABLE %I REPLICA IDENTITY FULL', one);
        ELSE
            EXECUTE format('ALTER TABLE %I {PRIMARY_KEY}', one);
        END IF;
    END LOOP;
END $$
"""
WITH_FULL_IDENTITY = f"{TABLES} AND relname = ANY ($2::text[]) AND relreplident = 'f'"
ADD_FENCE = "INSERT INTO quorate_fences VALUES ($1, $2) ON CONFLICT DO NOTHING"
RAISE_FENCE = """
UPDATE quorate_fences SET fence = $2 WHERE sha256(owner) = sha256($1) AND fence BETWEEN $3 AND $2 RETURNING true
"""
# One statement has one snapshot, of one server. The row without a part has the fence. It locks in the order of a write.
READ = """
SELECT NULL, convert_to(fence, 'UTF8') FROM {schema}.quorate_fences WHERE sha256(owner) = sha256($1)
UNION ALL SELECT part, value FROM {schema}.quorate_parts WHERE sha256(owner) = sha256($1) AND sha256(key) = sha256($2)
"""
# One step in the index for each key, however many parts it has. $2 is the hash of the last key that was listed.
KEYS = """
WITH RECURSIVE found (key) AS (
    (SELECT key FROM {schema}.quorate_parts WHERE sha256(owner) = sha256($1) AND sha256(key) > $2 ORDER BY sha256(key) LIMIT 1)
    UNION ALL SELECT (
        SELECT next.key FROM {schema}.quorate_parts AS next
        WHERE sha256(owner) = sha256($1) AND sha256(next.key) > sha256(found.key) ORDER BY sha256(next.key) LIMIT 1
    ) FROM found WHERE key IS NOT NULL
)
SELECT ARRAY(SELECT key FROM found WHERE key IS NOT NULL LIMIT $3)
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
# The owners are $1 to $3, and each change names its owner by its place there. A fence that another transaction has locked is left out,
# so two batches cannot deadlock. So is one that has changed since the snapshot, which has another ctid. A locked part cannot be left
# out like that, so it fails the statement after a short wait. That limit is set before the owners are read, and so before any row is locked.
# The look-ups are subqueries, because a join could hash all rows. So are the arrays: if the server knew their sizes, it would plan each
# small batch anew.
SAVE_ALL = f"""
WITH locked AS MATERIALIZED (
    SELECT * FROM unnest(
        (SELECT $1::bytea[] FROM set_config('lock_timeout', '50ms', true)), (SELECT $2::text[]), (SELECT $3::text[])
    ) WITH ORDINALITY AS given (owner, fence, since, place), LATERAL (
        SELECT ctid AS found FROM {{schema}}.quorate_fences WHERE owner = given.owner AND sha256(owner) = sha256(given.owner)
        AND (fence BETWEEN given.since AND given.fence) IS TRUE FOR UPDATE SKIP LOCKED
    ) AS stored
), raised AS (
    UPDATE {{schema}}.quorate_fences SET fence = locked.fence FROM locked WHERE ctid = found RETURNING place, locked.owner
), changes AS (
    SELECT owner, key, part, value FROM raised JOIN unnest(
        (SELECT $4::bigint[]), (SELECT $5::bytea[]), (SELECT $6::bytea[]), (SELECT $7::bytea[])
    ) AS given (place, key, part, value) USING (place)
), written AS (
    INSERT INTO {{schema}}.quorate_parts SELECT * FROM changes WHERE value IS NOT NULL
    ON CONFLICT (sha256(owner), sha256(key), sha256(part)) DO UPDATE SET value = excluded.value
) {{deletions}}
SELECT ARRAY(SELECT place FROM raised), {DURABLY}
"""
DELETIONS = """, deleted AS (
    DELETE FROM {schema}.quorate_parts WHERE ctid = ANY (ARRAY(
        SELECT (
            SELECT ctid FROM {schema}.quorate_parts WHERE key = changes.key AND part = changes.part
            AND sha256(owner) = sha256(changes.owner) AND sha256(key) = sha256(changes.key) AND sha256(part) = sha256(changes.part)
        ) FROM changes WHERE value IS NULL
    ))
)"""
# A node may be paused in a transaction, where it holds the lock on the fence that the next owner needs.
BEGIN = f"""
BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = '3s'; SELECT {DURABLY}
"""


class PostgresStates(CheckedStore):
    """A `StateStore`. `url` is as for libpq: `postgresql://user:password@host/database?schema=name`."""

    name = "postgres"

    def __init__(self, url: str) -> None:
        self._connector = Connector(read_url(url))
        self._schema = ""  # quoted; each transaction names it, because a pooler keeps no search path
        self._pool: Any = None
        self._has_tables = False
        self._migrated = False  # or it was tried
        self._connecting = asyncio.Lock()

    async def fence(self, owner: bytes) -> Fence | None:
        async with self._connection() as connection:
            text = await connection.fetchval(
                f"SELECT fence FROM {self._schema}.quorate_fences WHERE sha256(owner) = sha256($1)", owner
            )
        return None if text is None else Fence.parse(text)

    async def fences(self) -> dict[bytes, Fence]:
        async with self._connection() as connection:
            rows = await connection.fetch(f"SELECT owner, fence FROM {self._schema}.quorate_fences")
        return {owner: Fence.parse(text) for owner, text in rows}

    async def read(self, owner: bytes, key: bytes) -> tuple[Fence | None, dict[bytes, bytes]]:
        async with self._connection() as connection:
            parts = dict(await connection.fetch(READ.format(schema=self._schema), owner, key))
        text = parts.pop(None, None)
        return None if text is None else Fence.parse(text.decode()), parts

    async def key_pages(self, owner: bytes) -> AsyncIterator[Sequence[bytes]]:
        after = b""
        while True:
            async with self._connection() as connection:
                keys = await connection.fetchval(KEYS.format(schema=self._schema), owner, after, KEYS_AT_ONCE)
            yield keys
            if len(keys) < KEYS_AT_ONCE:
                return
            after = sha256(keys[-1]).digest()

    async def write(self, owner: bytes, key: bytes, fence: Fence, changes: Changes, since: Fence) -> None:
        async with self._fenced(owner, fence, since, known=must_exist(changes, since)) as connection:
            await connection.execute(CHANGE, owner, key, list(changes), list(changes.values()))

    async def save_all(self, writes: Sequence[StateWrite]) -> Sequence[bool]:
        fences = [(write.owner, write.fence.text(), write.since.text()) for write in writes]
        changes = [
            (place, key, part, value)
            for place, write in enumerate(writes, 1)
            for key, own in write.states.items()
            for part, value in own.items()
        ]
        columns = *zip(*fences, strict=True), *zip(*changes, strict=True)
        async with self._connection() as connection:
            statement = _save_all(self._schema, deletes=None in columns[-1])
            try:
                raised = set(await connection.fetchval(statement, *columns))
            except (asyncpg.LockNotAvailableError, asyncpg.SerializationError, asyncpg.DeadlockDetectedError):
                raised = set()  # a part is locked, or the default isolation level is above that of `write`
        return [place in raised for place in range(1, len(writes) + 1)]

    async def delete(self, owner: bytes, fence: Fence) -> None:
        async with self._fenced(owner, fence, LOWEST, known=False) as connection:
            await connection.execute("DELETE FROM quorate_parts WHERE sha256(owner) = sha256($1)", owner)

    async def close(self) -> None:
        if self._pool is not None:
            self._pool.terminate()  # `close` would wait for a server that does not respond
            self._pool = None

    @asynccontextmanager
    async def _fenced(self, owner: bytes, fence: Fence, since: Fence, *, known: bool) -> AsyncIterator[Any]:
        """A transaction that has raised the fence."""
        async with self._connection() as connection:
            await connection.execute(f"{BEGIN}; SET LOCAL search_path = {self._schema}")
            if not known:
                await connection.execute(ADD_FENCE, owner, fence.text())
            if not await connection.fetchval(RAISE_FENCE, owner, fence.text(), since.text()):
                raise stale(self, fence)
            yield connection
            await connection.execute("COMMIT")

    @asynccontextmanager
    async def _connection(self) -> AsyncIterator[Any]:
        """A connection, which any error closes. A rollback would wait for ever if the server has become silent."""
        async with self._connecting:
            if self._pool is None:
                self._pool = await asyncpg.create_pool(
                    connect=self._connect, min_size=0, max_size=CONNECTIONS, reset=_as_it_is
                )
        async with self._pool.acquire() as connection:
            try:
                if not self._has_tables:
                    await self._find_tables(connection)
                    self._has_tables = True
                yield connection
            except BaseException:
                self._has_tables = False
                with suppress(asyncpg.InterfaceError):  # it is closed already
                    connection.terminate()
                raise

    async def _connect(self, *_: object, **__: object) -> Any:
        try:
            return await self._connector.connect()
        except (OSError, ValueError, asyncpg.PostgresError, asyncpg.TargetServerAttributeNotMatched) as error:
            raise ConnectionError(self._connector.problem(error).args[0]) from None

    async def _find_tables(self, connection: Any) -> None:
        schema, exists = await find(connection, self._connector.url.schemas, "quorate_parts_index")
        self._schema = quoted(schema)
        if not exists:  # a role that may not create tables can use existing ones
            await connection.execute(entrance(schema) + SCHEMA)
            self._migrated = False
        if not self._migrated and (tables := await connection.fetch(WITHOUT_IDENTITY, schema)):
            self._migrated = True
            await _add_primary_keys(connection, schema, [name for (name,) in tables])


@lru_cache
def _save_all(schema: str, *, deletes: bool) -> str:
    return SAVE_ALL.format(schema=schema, deletions=DELETIONS.format(schema=schema) if deletes else "")


async def _add_primary_keys(connection: Any, schema: str, tables: list[str]) -> None:
    """The store works without them, so a refusal is only logged."""
    try:
        await connection.execute(f"SET LOCAL search_path = {quoted(schema)}; {MIGRATION}")
    except asyncpg.PostgresError as error:
        why = f"{error}. States work without it, but not with logical replication. The next start tries again"
    else:
        tables = [name for (name,) in await connection.fetch(WITH_FULL_IDENTITY, schema, tables)]
        why = "it is large or published. It has REPLICA IDENTITY FULL instead, with which replication works, but slowly"
    for table in tables:
        log.warning(
            "the table %s did not get a primary key: %s. To add the key, which makes all writes wait, run as its owner: "
            "ALTER TABLE %s %s, REPLICA IDENTITY DEFAULT",
            *(table, why, f"{quoted(schema)}.{table}", PRIMARY_KEY),
        )


async def _as_it_is(connection: object) -> None:
    """Nothing has to be reset when a connection returns to the pool."""
