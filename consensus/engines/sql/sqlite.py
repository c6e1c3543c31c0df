"""The log in one SQLite file, for the processes of one machine. The "server" of an era is the file's inode.

Signs are not synced: a loss of power ends all their holders.
"""

import asyncio
import sqlite3
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractAsyncContextManager, closing, suppress
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Any

from quorate.consensus.errors import StoreStopped
from quorate.consensus.lock_files import HAS_LOCKS, NAME_BYTES, LockFiles
from quorate.consensus.store import SessionInfo
from quorate.core import Entropy

from .port import FORMAT, READ_BYTES, READ_ROWS, TRIM_ROWS, DatabaseProblem, Identity, Row, SnapshotId, View
from .sqlite_connection import RESTART, SqliteConnection
from .sqlite_cookie import cookie_beside
from .sqlite_place import warn_of_reloader, why_not_local
from .state_tables import COLUMN, NAMES, SQLITE_CREATION, StateTables

if TYPE_CHECKING:
    from .bulk import Bulk

TABLES = (
    (
        "quorate_head (format INTEGER, cluster BLOB, cookie TEXT, era INTEGER, server TEXT, "
        "snapshot INTEGER, token INTEGER, size INTEGER)"
    ),
    "quorate_log (n INTEGER PRIMARY KEY, era INTEGER NOT NULL, mark INTEGER NOT NULL, batch BLOB NOT NULL)",
    "quorate_signs (session INTEGER PRIMARY KEY, beat INTEGER NOT NULL)",
    "quorate_snapshots (n INTEGER, token INTEGER, part INTEGER, data BLOB NOT NULL, PRIMARY KEY (n, token, part))",
)
EXISTS = "SELECT 1 FROM sqlite_master WHERE name = 'quorate_head'"
ANY_STATE_TABLE = f"SELECT 1 FROM sqlite_master WHERE name IN {NAMES}"
HAS_COLUMN = f"SELECT 1 FROM pragma_table_info('quorate_head') WHERE name = '{COLUMN}'"
CURRENT = "FROM quorate_head WHERE era = ? AND server = ?"
LAST = "SELECT coalesce(max(n), 0) FROM quorate_log"
HEAD = f"SELECT cluster, era, server, ({LAST}), snapshot, token, size FROM quorate_head"
APPEND = f"INSERT INTO quorate_log SELECT NULL, era, ?, ? {CURRENT}"
SIGN = f"INSERT INTO quorate_signs SELECT ?, ? {CURRENT} ON CONFLICT (session) DO UPDATE SET beat = max(beat, excluded.beat)"
SET_SNAPSHOT = (
    "UPDATE quorate_head SET snapshot = ?, token = ?, size = ? WHERE snapshot < ? AND era = ? AND server = ?"
)
IF_CURRENT = f"AND EXISTS (SELECT 1 {CURRENT})"
TRIM = "DELETE FROM {0} WHERE rowid IN (SELECT rowid FROM {0} WHERE n < ? ORDER BY n LIMIT ?) " + IF_CURRENT
TRIM_PARTS = 16


class SqliteLog:
    """A `LogDatabase`. The folder beside the file has a lock for each node.

    Once the file is gone, `read` and `append` raise `StoreStopped`.
    """

    engine = "sqlite"
    proves_deaths = HAS_LOCKS
    detects_restores = False  # nothing shows that the file was overwritten with its backup
    notifies = False  # it only looks every 50 ms

    def __init__(self, path: str | Path) -> None:
        self._path = Path(path).expanduser().resolve()
        self.where = f"sqlite://{self._path}"
        self.locks = LockFiles(Path(f"{self._path}-nodes"), shared=True)
        self._log = SqliteConnection(
            self._path, synced=True, leased=True, prepare=self._prepare, look=self._look
        )
        self._signs = SqliteConnection(self._path, synced=False, prepare=self._require_file)
        self.state_tables = StateTables()
        self._founds = False
        self._changed: Callable[[], object] | None = None
        self._last = 0  # the row that this node has heard of

    @property
    def path(self) -> Path:
        return self._path

    async def own_host(self) -> str:
        return "127.0.0.1"

    async def open(self, proposed: Identity | None) -> Identity:
        def work(database: sqlite3.Connection) -> Identity:
            exists = database.execute(EXISTS).fetchall()
            if not exists and proposed is None:
                raise _no_store()
            database.execute("PRAGMA journal_mode = WAL").fetchall()
            if not exists and proposed is not None:
                self._found(database, proposed)
            version, cluster, cookie = _head(database, "SELECT format, cluster, cookie FROM quorate_head")
            if version > FORMAT:
                raise DatabaseProblem(
                    f"it has format {version}, but this version of quorate reads {FORMAT}: upgrade it",
                    lasting=True,
                )
            found, has_column = Identity(cluster, cookie), bool(database.execute(HAS_COLUMN).fetchall())
            self.state_tables.opened(self.where, has_column=has_column, is_founder=found == proposed)
            return found

        self._founds = proposed is not None
        return await self._log.run(work)

    def private_cookie(self, entropy: Entropy) -> bytes:
        return cookie_beside(self._path, entropy)

    async def attend(self, holder: str, creation: int, changed: Callable[[], None]) -> None:
        loop = asyncio.get_running_loop()
        name = sha256(f"{holder}/{creation}".encode()).digest()[:NAME_BYTES]  # where the other nodes look
        await self._log.run(lambda database: self.locks.hold(name, self._path))
        warn_of_reloader(self._path)
        self._changed = lambda: loop.call_soon_threadsafe(changed)

    async def read(self, after: int, sessions: Sequence[SessionInfo]) -> View:
        def work(database: sqlite3.Connection) -> View:
            database.execute("BEGIN")
            cluster, era, server, self._last, *snapshot = _head(database, HEAD)
            asked = _numbers([one.id for one in sessions])
            beats = f"SELECT session, beat FROM quorate_signs WHERE session IN ({asked})"
            return View(
                cluster,
                era,
                server == str(self._log.inode),
                time.time_ns() // 1000,
                self._last,
                SnapshotId(*snapshot),
                database.execute("SELECT era, mark FROM quorate_log WHERE n = ?", [after]).fetchone(),
                _rows_after(database, after),
                dict(database.execute(beats)),
            )

        self._stop_if_lost()
        return await self._log.run(work)

    async def append(self, era: int, mark: int, batch: bytes) -> int | None:
        def work(database: sqlite3.Connection) -> int | None:
            done = database.execute(APPEND, [mark, batch, era, str(self._log.inode)])
            return done.lastrowid if done.rowcount else None

        self._stop_if_lost()
        return await self._log.run(work)

    async def sign(self, era: int, session: int, beat: int) -> bool:
        return await _changes(self._signs, SIGN, session, beat, era)

    async def begin_era(self, before: int, era: int) -> None:
        statement = "UPDATE quorate_head SET era = ?, server = ? WHERE era = ?"
        await self._log.run(
            lambda database: database.execute(statement, [era, str(self._log.inode), before]).close()
        )

    async def put_part(self, snapshot: SnapshotId, part: int, data: bytes) -> None:
        statement = "INSERT OR REPLACE INTO quorate_snapshots VALUES (?, ?, ?, ?)"
        await self._log.run(lambda database: database.execute(statement, [*snapshot[:2], part, data]).close())

    async def get_part(self, snapshot: SnapshotId, part: int) -> bytes | None:
        query = "SELECT data FROM quorate_snapshots WHERE n = ? AND token = ? AND part = ?"
        rows = await self._log.run(lambda database: database.execute(query, [*snapshot[:2], part]).fetchall())
        return bytes(rows[0][0]) if rows else None

    async def set_snapshot(self, era: int, snapshot: SnapshotId) -> bool:
        return await _changes(self._log, SET_SNAPSHOT, *snapshot, snapshot.n, era)

    async def trim(self, era: int, below: int, revision: int, living: Collection[int]) -> bool:
        def work(database: sqlite3.Connection) -> bool:
            current = era, str(self._log.inode)
            database.execute(
                f"DELETE FROM quorate_signs WHERE session <= ? AND session NOT IN ({_numbers(living)}) {IF_CURRENT}",
                [revision, *current],
            )
            return any(
                database.execute(TRIM.format(table), [below, limit, *current]).rowcount == limit
                for table, limit in (("quorate_log", TRIM_ROWS), ("quorate_snapshots", TRIM_PARTS))
            )

        return await self._log.run(work)

    def bulk(self, *, writes: bool) -> "AbstractAsyncContextManager[Bulk]":
        from .bulk_sqlite import bulk_in

        return bulk_in(self._path, writes=writes)

    async def close(self) -> None:
        self._changed = None
        await self._signs.close()
        await self._log.close()
        self.locks.release()

    def _stop_if_lost(self) -> None:
        """End the node's session before its lease does. If the folder is gone too, no lock keeps a new cluster waiting."""
        if self._log.lost:
            raise StoreStopped(f"the store in {self.where} cannot be used: {self._log.lost}. {RESTART}")

    def _prepare(self) -> None:
        if why := why_not_local(self._path):
            raise DatabaseProblem(why, lasting=True)
        if not self._founds:
            self._require_file()

    def _require_file(self) -> None:
        if not self._path.exists():
            raise _no_store()

    def _found(self, database: sqlite3.Connection, identity: Identity) -> None:
        database.execute("BEGIN IMMEDIATE")
        if not database.execute(EXISTS).fetchall():
            if self.locks.any_held():
                raise DatabaseProblem(
                    "its tables are gone, but nodes that have used them still run. Stop or restart those nodes"
                )
            for table in TABLES:
                database.execute(f"CREATE TABLE {table}")
            era, server = time.time_ns() // 1000, str(self._log.inode)
            database.execute(
                "INSERT INTO quorate_head VALUES (?, ?, ?, ?, ?, 0, 0, 0)", [FORMAT, *identity, era, server]
            )
            database.execute(APPEND, [0, b"", era, server])
            if self.state_tables.are_wanted and not database.execute(ANY_STATE_TABLE).fetchall():
                for statement in SQLITE_CREATION.split(";"):
                    database.execute(statement)
                database.execute(f"ALTER TABLE quorate_head ADD {COLUMN} INTEGER DEFAULT 1")

    def _look(self, database: sqlite3.Connection) -> None:
        """Report new rows and lost files."""
        changed = self._changed
        if changed is not None and (self._log.lost or database.execute(LAST).fetchall()[0][0] != self._last):
            with suppress(RuntimeError):  # the loop was closed
                changed()


async def _changes(connection: SqliteConnection, statement: str, *values: int) -> bool:
    """Run a statement whose last parameter is the server. Returns whether it has changed a row."""
    return await connection.run(
        lambda database: database.execute(statement, [*values, str(connection.inode)]).rowcount > 0
    )


def _head(database: sqlite3.Connection, query: str) -> list[Any]:
    rows = database.execute(query).fetchall()
    if len(rows) != 1:
        raise DatabaseProblem(
            "the table quorate_head is damaged: restore the file from a backup", lasting=True
        )
    return list(rows[0])


def _rows_after(database: sqlite3.Connection, after: int) -> list[Row]:
    query = "SELECT n, era, mark, batch FROM quorate_log WHERE n > ? ORDER BY n LIMIT ?"
    rows, size_bytes = list[Row](), 0
    with closing(database.execute(query, [after, READ_ROWS])) as found:
        while size_bytes < READ_BYTES and (row := found.fetchone()) is not None:
            rows.append(Row(*row))
            size_bytes += len(rows[-1].batch)
    return rows


def _numbers(numbers: Collection[int]) -> str:
    return ", ".join(f"{number:d}" for number in numbers)


def _no_store() -> DatabaseProblem:
    return DatabaseProblem(
        "no node has made a store there. Check the path, or start a node first", lasting=True
    )
