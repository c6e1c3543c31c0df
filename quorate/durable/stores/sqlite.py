"""States in one SQLite file, for a single node, or for nodes on the same machine. SQLite does not work on a network share.

Concurrent reads share a transaction, and concurrent claims share a commit.
"""

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Coroutine, Sequence
from pathlib import Path
from typing import Any, TypeVar

from quorate.consensus.engines.sql.port import DatabaseProblem
from quorate.consensus.engines.sql.sqlite_connection import MEMORY, SqliteConnection, SqliteProblem, Work
from quorate.consensus.engines.sql.sqlite_place import warn_of_reloader, why_not_local
from quorate.consensus.engines.sql.state_tables import SQLITE_CREATION
from quorate.core import ConfigError
from quorate.core.runtime.background import own_task

from .checked import LOWEST, CheckedStore, must_exist
from .port import KEYS_AT_ONCE, Changes, Fence, StateWrite, stale
from .shared import Shared

T = TypeVar("T")
State = tuple[Fence | None, dict[bytes, bytes]]

READS_AT_ONCE, CLAIMS_AT_ONCE = 16, 120

TABLES = "SELECT name FROM sqlite_master WHERE name IN ('quorate_fences', 'quorate_parts')"
SCHEMA = f"BEGIN IMMEDIATE; {SQLITE_CREATION}; COMMIT;"
# Writes are staged in the connection's memory, which needs no lock. `STORE` then makes them all in one statement.
STAGE = """
PRAGMA temp.auto_vacuum = FULL;
CREATE TEMP TABLE writes (owner BLOB, fence TEXT, since TEXT, stored INTEGER, clears INTEGER);
CREATE TEMP TABLE changes (owner BLOB, key BLOB, part BLOB, value BLOB);
CREATE INDEX temp.changes_by_owner ON changes (owner);
CREATE TEMP TRIGGER unstage AFTER DELETE ON writes BEGIN DELETE FROM changes; END;
CREATE TEMP TRIGGER store AFTER UPDATE ON writes WHEN NEW.stored BEGIN
    INSERT INTO quorate_fences VALUES (NEW.owner, NEW.fence) ON CONFLICT (owner) DO UPDATE SET fence = NEW.fence;
    DELETE FROM quorate_parts WHERE owner = CASE WHEN NEW.clears THEN NEW.owner END;
    DELETE FROM quorate_parts WHERE rowid IN (
        SELECT found.rowid FROM changes CROSS JOIN quorate_parts AS found USING (owner, key, part)
        WHERE changes.owner = NEW.owner AND changes.value IS NULL
    );
    INSERT INTO quorate_parts SELECT * FROM changes WHERE owner = NEW.owner AND value IS NOT NULL
    ON CONFLICT (owner, key, part) DO UPDATE SET value = excluded.value;
END;
"""
STORE = """
UPDATE writes SET clears = :clears, stored = ifnull(
    (SELECT fence BETWEEN writes.since AND writes.fence FROM quorate_fences WHERE owner = writes.owner), :adds
)
"""
# After RAISE(FAIL) in a user's trigger, SQLite commits the first half of a statement. So triggers need an explicit transaction.
STORE_WITHOUT_TRIGGERS = f"""{STORE} WHERE NOT EXISTS (
    SELECT 1 FROM main.sqlite_master WHERE type = 'trigger' AND lower(tbl_name) IN ('quorate_fences', 'quorate_parts')
)"""
STAGED_AT_ONCE = (
    32  # rows. Each statement has to get the GIL back from the event loop, and each length is cached
)


class SqliteStates(CheckedStore):
    """A `StateStore`."""

    name = "sqlite"

    def __init__(self, path: str | Path) -> None:
        self._path = MEMORY if Path(path) == MEMORY else Path(path).resolve()
        if self._path != MEMORY and (why := why_not_local(self._path)):
            raise ConfigError(f"{self._path} cannot keep states: {why}")
        self.where = f"sqlite://{self._path}"
        self._file = SqliteConnection(self._path, synced=True, set_up=self._set_up)
        self._used = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._states = Shared(self._start, self._read_all, READS_AT_ONCE)
        self._claims = Shared(self._start, self._claim_all, CLAIMS_AT_ONCE)

    async def fence(self, owner: bytes) -> Fence | None:
        return (await self._states.ask((owner, None)))[0]

    async def fences(self) -> dict[bytes, Fence]:
        query = "SELECT owner, fence FROM quorate_fences"
        return await self._run(
            lambda database: {owner: Fence.parse(text) for owner, text in database.execute(query)}
        )

    async def read(self, owner: bytes, key: bytes) -> State:
        return await self._states.ask((owner, key))

    async def key_pages(self, owner: bytes) -> AsyncIterator[Sequence[bytes]]:
        query = "SELECT DISTINCT key FROM quorate_parts WHERE owner = ? AND key > ? ORDER BY key LIMIT ?"
        keys = [b""]

        def read(database: sqlite3.Connection) -> list[bytes]:
            return [key for (key,) in database.execute(query, (owner, keys[-1], KEYS_AT_ONCE))]

        while True:
            yield (keys := await self._run(read))
            if len(keys) < KEYS_AT_ONCE:
                return

    async def write(self, owner: bytes, key: bytes, fence: Fence, changes: Changes, since: Fence) -> None:
        write = StateWrite(owner, fence, since, {key: changes})
        adds = not must_exist(changes, since)
        if adds and await self._claims.ask(write):
            return
        if not all(await self._store([write], adds=adds)):
            raise stale(self, fence)

    async def save_all(self, writes: Sequence[StateWrite]) -> Sequence[bool]:
        try:
            return await self._store(writes)
        except SqliteProblem as problem:
            if not _refuses_row(problem):
                raise
            return [False] * len(writes)

    def why_row_refused(self, error: Exception) -> str | None:
        return str(error.__cause__) if isinstance(error, SqliteProblem) and _refuses_row(error) else None

    async def delete(self, owner: bytes, fence: Fence) -> None:
        if not all(await self._store([StateWrite(owner, fence, LOWEST, {})], adds=True, clears=True)):
            raise stale(self, fence)

    async def close(self) -> None:
        self._states.close()
        self._claims.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._file.close()

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.add(task := own_task(work, name="quorate sqlite"))
        task.add_done_callback(self._tasks.discard)

    async def _read_all(self, asked: Sequence[tuple[bytes, bytes | None]]) -> list[State]:
        """Without a key, only the fence is read."""

        def read(database: sqlite3.Connection) -> list[State]:
            database.execute("BEGIN")
            query = "SELECT part, value FROM quorate_parts WHERE owner = ? AND key = ?"
            return [
                (
                    _fence_of(database, owner),
                    {} if key is None else dict(database.execute(query, (owner, key))),
                )
                for owner, key in asked
            ]

        return await self._run(read)

    async def _claim_all(self, claims: Sequence[StateWrite]) -> list[bool]:
        """A statement can have only one write of each owner."""
        chosen = {claim.owner: claim for claim in claims}
        stored = dict(zip(chosen, await self._store([*chosen.values()], adds=True), strict=True))
        return [chosen[claim.owner] is claim and stored[claim.owner] for claim in claims]

    async def _store(
        self, writes: Sequence[StateWrite], *, adds: bool = False, clears: bool = False
    ) -> list[bool]:
        """Returns which writes were stored. With `adds`, owners may be new. With `clears`, their states are deleted."""
        staged_in: sqlite3.Connection | None = None

        def store(database: sqlite3.Connection) -> list[bool]:
            nonlocal staged_in
            if database is not staged_in:  # this is repeated while another process writes
                _stage(database, writes)
                staged_in = database
            options = {"adds": adds, "clears": clears}
            if not database.execute(STORE_WITHOUT_TRIGGERS, options).rowcount:
                database.execute("BEGIN IMMEDIATE")
                database.execute(STORE, options)
            refused = {owner for (owner,) in database.execute("SELECT owner FROM writes WHERE NOT stored")}
            return [one.owner not in refused for one in writes]

        return await self._run(store)

    async def _run(self, work: Work[T]) -> T:
        try:
            return await self._file.run(work)
        except DatabaseProblem as problem:
            problem.args = (f"{self._path}: {problem}",)
            raise

    def _set_up(self, database: sqlite3.Connection) -> None:
        """Tables are made only at the first use. Later, an empty one would pass for that of a restore in progress."""
        database.execute("PRAGMA journal_mode = WAL").fetchall()
        tables = [name for (name,) in database.execute(TABLES)]
        if len(tables) < 2:
            if self._used or any(
                database.execute(f"SELECT 1 FROM {one} LIMIT 1").fetchall() for one in tables
            ):
                raise DatabaseProblem(
                    "the table quorate_fences or quorate_parts is missing. Unless a restore is in progress, restore a backup"
                )
            database.executescript(SCHEMA)
        database.executescript(STAGE)
        if not self._used and self._path != MEMORY:
            self._used = True
            warn_of_reloader(self._path)


def _refuses_row(problem: SqliteProblem) -> bool:
    # A function in an index or a trigger fails with the same code as a missing table.
    if problem.code == sqlite3.SQLITE_ERROR:
        return not str(problem.__cause__).startswith("no such")
    return problem.code & 0xFF in (sqlite3.SQLITE_CONSTRAINT, sqlite3.SQLITE_TOOBIG, sqlite3.SQLITE_MISMATCH)


def _stage(database: sqlite3.Connection, writes: Sequence[StateWrite]) -> None:
    fences = [(one.owner, one.fence.text(), one.since.text()) for one in writes]
    changes = [
        (one.owner, key, *change)
        for one in writes
        for key, state in one.states.items()
        for change in state.items()
    ]
    database.execute("DELETE FROM writes")
    _insert(database, "writes (owner, fence, since)", fences)
    _insert(database, "changes", changes)


def _insert(database: sqlite3.Connection, table: str, rows: Sequence[Sequence[object]]) -> None:
    for start in range(0, len(rows), STAGED_AT_ONCE):
        some = rows[start : start + STAGED_AT_ONCE]
        places = ", ".join([f"({', '.join('?' * len(some[0]))})"] * len(some))
        database.execute(f"INSERT INTO {table} VALUES {places}", [value for row in some for value in row])


def _fence_of(database: sqlite3.Connection, owner: bytes) -> Fence | None:
    row = database.execute("SELECT fence FROM quorate_fences WHERE owner = ?", (owner,)).fetchone()
    return None if row is None else Fence.parse(row[0])
