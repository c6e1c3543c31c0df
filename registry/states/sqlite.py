"""States in one SQLite file, for a single node, or for nodes on the same machine. SQLite does not work on a network share."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Protocol, TypeVar

from quorate.consensus.engines.sql.sqlite_connection import FULL_SYNC

from .checked import LOWEST, CheckedStore, must_exist
from .port import KEYS_AT_ONCE, Changes, Fence, StateWrite, stale

T = TypeVar("T")

SCHEMA = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = FULL;
CREATE TABLE IF NOT EXISTS quorate_fences (owner BLOB PRIMARY KEY, fence TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS quorate_parts (
    owner BLOB, key BLOB, part BLOB, value BLOB NOT NULL, PRIMARY KEY (owner, key, part)
);
"""
ADD_FENCE = "INSERT OR IGNORE INTO quorate_fences VALUES (:owner, :fence)"
RAISE_FENCE = (
    "UPDATE quorate_fences SET fence = :fence WHERE owner = :owner AND fence BETWEEN :since AND :fence"
)
DAMAGE = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR)  # the last: another schema
NOT_SYNCED = (
    sqlite3.SQLITE_IOERR_FSYNC,
    sqlite3.SQLITE_IOERR_DIR_FSYNC,
)  # other errors pass, as that of a full disk


class Damaged(sqlite3.DatabaseError):
    """Damage that SQLite itself does not notice."""

    sqlite_errorcode = sqlite3.SQLITE_CORRUPT


class Database(Protocol):
    """An SQLite database that does not block the event loop."""

    async def run(self, work: Callable[[sqlite3.Connection], T]) -> T:
        """Run one transaction, after all earlier ones. It is durable when this returns. Raises `OSError`."""
        ...

    async def close(self) -> None: ...


class SqliteFile:
    """A `Database`. The file is created when it is first needed, and used by one thread.

    With `check_replica`, which runs before the first transaction, the file is one of several replicas. It is then never used
    again once it was deleted, was found damaged, or could not be synced.
    """

    def __init__(
        self,
        path: str | Path,
        schema: str,
        *,
        check_replica: Callable[[sqlite3.Connection], None] | None = None,
    ) -> None:
        self._path = Path(path)
        self._schema = schema
        self._one_of_several = check_replica is not None
        self._check = check_replica
        self._thread = ThreadPoolExecutor(1, "quorate-sqlite")
        self._database: sqlite3.Connection | None = None
        self._damage = ""

    async def run(self, work: Callable[[sqlite3.Connection], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._transaction, work)

    async def close(self) -> None:
        if self._check is not None and (database := self._database) is not None:
            with suppress(sqlite3.ProgrammingError):  # the thread has just closed it
                database.interrupt()  # the check of a large file takes long
        await asyncio.get_running_loop().run_in_executor(self._thread, self._disconnect)
        self._thread.shutdown()

    def _transaction(self, work: Callable[[sqlite3.Connection], T]) -> T:
        if self._one_of_several and self._database is not None and not self._path.exists():
            self._damage = "it was deleted"
        if self._damage:
            raise self._unusable()
        try:
            if self._database is None:
                self._database = sqlite3.connect(self._path)
                self._database.executescript(FULL_SYNC + self._schema)
            if self._check is not None:
                self._check(self._database)
                self._check = None
            with self._database:
                return work(self._database)
        except (sqlite3.Error, UnicodeDecodeError) as error:  # the message may quote a damaged schema
            self._disconnect()
            code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_CORRUPT)
            if self._one_of_several and (code & 0xFF in DAMAGE or code in NOT_SYNCED):
                self._damage = str(error)
                raise self._unusable() from error
            raise OSError(f"{self._path}: {error}") from error

    def _unusable(self) -> OSError:
        return OSError(
            f"{self._path}: {self._damage}. If another voter is ready, stop this node, and move {self._path.name}* away"
        )

    def _disconnect(self) -> None:
        if self._database is not None:
            self._database.close()
            self._database = None


class SqliteStates(CheckedStore):
    """A `StateStore`."""

    name = "sqlite"

    def __init__(self, path: str | Path) -> None:
        self._file = SqliteFile(path, SCHEMA)

    async def fence(self, owner: bytes) -> Fence | None:
        return await self._file.run(lambda database: _fence_of(database, owner))

    async def fences(self) -> dict[bytes, Fence]:
        query = "SELECT owner, fence FROM quorate_fences"
        return await self._file.run(
            lambda database: {owner: Fence.parse(text) for owner, text in database.execute(query)}
        )

    async def read(self, owner: bytes, key: bytes) -> tuple[Fence | None, dict[bytes, bytes]]:
        def read(database: sqlite3.Connection) -> tuple[Fence | None, dict[bytes, bytes]]:
            database.execute("BEGIN")
            query = "SELECT part, value FROM quorate_parts WHERE owner = ? AND key = ?"
            return _fence_of(database, owner), dict(database.execute(query, (owner, key)))

        return await self._file.run(read)

    async def key_pages(self, owner: bytes) -> AsyncIterator[Sequence[bytes]]:
        query = "SELECT DISTINCT key FROM quorate_parts WHERE owner = ? AND key > ? ORDER BY key LIMIT ?"
        keys = [b""]

        def read(database: sqlite3.Connection) -> list[bytes]:
            return [key for (key,) in database.execute(query, (owner, keys[-1], KEYS_AT_ONCE))]

        while True:
            yield (keys := await self._file.run(read))
            if len(keys) < KEYS_AT_ONCE:
                return

    async def write(self, owner: bytes, key: bytes, fence: Fence, changes: Changes, since: Fence) -> None:
        def write(database: sqlite3.Connection) -> None:
            self._raise_fence(database, owner, fence, since, known=must_exist(changes, since))
            _change(database, owner, key, changes)

        await self._file.run(write)

    async def save_all(self, writes: Sequence[StateWrite]) -> Sequence[bool]:
        def write(database: sqlite3.Connection) -> list[bool]:
            stored = []
            for owner, fence, since, states in writes:
                row = {"owner": owner, "fence": fence.text(), "since": since.text()}
                stored.append(raised := bool(database.execute(RAISE_FENCE, row).rowcount))
                for key, changes in states.items() if raised else ():
                    _change(database, owner, key, changes)
            return stored

        return await self._file.run(write)

    async def delete(self, owner: bytes, fence: Fence) -> None:
        def write(database: sqlite3.Connection) -> None:
            self._raise_fence(database, owner, fence, LOWEST, known=False)
            database.execute("DELETE FROM quorate_parts WHERE owner = ?", (owner,))

        await self._file.run(write)

    async def close(self) -> None:
        await self._file.close()

    def _raise_fence(
        self, database: sqlite3.Connection, owner: bytes, fence: Fence, since: Fence, *, known: bool
    ) -> None:
        row = {"owner": owner, "fence": fence.text(), "since": since.text()}
        if not known:
            database.execute(ADD_FENCE, row)
        if not database.execute(RAISE_FENCE, row).rowcount:
            raise stale(self, fence)


def _change(database: sqlite3.Connection, owner: bytes, key: bytes, changes: Changes) -> None:
    if deleted := [(owner, key, part) for part, value in changes.items() if value is None]:
        database.executemany("DELETE FROM quorate_parts WHERE owner = ? AND key = ? AND part = ?", deleted)
    database.executemany(
        "INSERT OR REPLACE INTO quorate_parts VALUES (?, ?, ?, ?)",
        [(owner, key, part, value) for part, value in changes.items() if value is not None],
    )


def _fence_of(database: sqlite3.Connection, owner: bytes) -> Fence | None:
    row = database.execute("SELECT fence FROM quorate_fences WHERE owner = ?", (owner,)).fetchone()
    return None if row is None else Fence.parse(row[0])
