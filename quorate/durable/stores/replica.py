"""One node's replica of the rows of `states="voters"`, in SQLite. `journal.py` describes rows and records.

Each function is one transaction. The database itself says how far it is, so a crash between two of them does no harm.

A replica below the floor applies the tail of another one (`tail.py`). If no tail reaches back that far, it begins again with the
first page of another one. It then alternates between storing a page and applying the journal up to the position of that page.
So a copy may take longer than the journal reaches back.

SQLite has no checksums. So each row has one, which is checked when the row is read. The mark has one too, which also covers the
sum of those of the rows. That sum and the structure of the file are checked when it is opened, which finds missing and old rows.
"""

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from sqlite3 import Connection
from typing import NamedTuple, Protocol, TypeVar

from crc32c import crc32c

from quorate.consensus import KeyValue
from quorate.consensus.engines.sql.port import DatabaseProblem
from quorate.consensus.engines.sql.sqlite_connection import (
    SqliteConnection,
    SqliteProblem,
    Work,
    create_private,
)
from quorate.registry.records.keys import sized

from . import tail
from .journal import Progress, after, changes_of, prefix_of

T = TypeVar("T")

FILE = "states.db"
_ROW_REMOVED = "CREATE TRIGGER IF NOT EXISTS row_removed AFTER DELETE ON rows BEGIN UPDATE total SET crcs = crcs - OLD.crc; END"
SCHEMA = f"""
PRAGMA journal_mode = WAL;
PRAGMA synchronous = FULL;
PRAGMA fullfsync = ON;
PRAGMA secure_delete = OFF;
PRAGMA temp_store = MEMORY;  -- for the statement journals of the triggers
PRAGMA recursive_triggers = ON;  -- REPLACE then runs row_removed
BEGIN;
CREATE TABLE IF NOT EXISTS rows (key BLOB PRIMARY KEY, crc INTEGER NOT NULL, value BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS mark (
    cluster BLOB NOT NULL, position INTEGER NOT NULL, whole_at INTEGER NOT NULL, rest BLOB, crc INTEGER NOT NULL
);
CREATE TABLE IF NOT EXISTS total AS SELECT 0 AS crcs;
CREATE TRIGGER IF NOT EXISTS row_added AFTER INSERT ON rows BEGIN UPDATE total SET crcs = crcs + NEW.crc; END;
{_ROW_REMOVED};
{tail.SCHEMA};
COMMIT;
"""
# Rows of the first format have this until `check_page` reads them. It must not be 0 or -1, which an erased sector would yield.
NO_CRC = -0x5A3C96E1
PAGE_ROWS, PAGE_BYTES = 2000, 1024 * 1024
DAMAGE = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR)  # the last: another schema
# Other errors pass, as that of a full disk.
NOT_SYNCED = (sqlite3.SQLITE_IOERR_FSYNC, sqlite3.SQLITE_IOERR_DIR_FSYNC)


class Damaged(sqlite3.DatabaseError):
    """Damage that SQLite itself does not notice."""

    sqlite_errorcode = sqlite3.SQLITE_CORRUPT


class Lost(OSError):
    """The file was deleted or replaced. After a restart, the node copies another replica."""


class Mark(NamedTuple):
    """How far a replica is. Rows from the key `rest` on are not copied yet. No page was of a later position than `whole_at`."""

    cluster: bytes
    position: int = 0
    whole_at: int = 0
    rest: bytes | None = None

    def progress(self) -> Progress:
        return Progress(self.position, self.rest is None and self.position >= self.whole_at)


class Page(NamedTuple):
    """Rows of a whole replica at a position. The next page begins at the key `rest`, if there is one."""

    position: int
    rows: Sequence[tuple[bytes, bytes]]
    rest: bytes | None


class Database(Protocol):
    """An SQLite database that does not block the event loop."""

    async def run(self, work: Work[T]) -> T:
        """Run one transaction, after all earlier ones. It is durable when this returns. Raises `OSError`."""
        ...

    async def close(self) -> None: ...


class ReplicaFile:
    """A `Database` that is checked before its first use. It is never used again once it was damaged, or could not be synced."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._connection = SqliteConnection(path, synced=True, set_up=self._set_up)
        self._checked = False
        self._damage = ""

    async def run(self, work: Work[T]) -> T:
        def transaction(database: Connection) -> T:
            database.execute("BEGIN")
            return work(database)

        self._require_undamaged()
        try:
            result = await self._connection.run(transaction)
        except DatabaseProblem as problem:
            if isinstance(problem, SqliteProblem) and (
                problem.code & 0xFF in DAMAGE or problem.code in NOT_SYNCED
            ):
                self._damage = self._damage or str(problem)
            self._require_undamaged()
            raise OSError(f"{self._path}: {problem}") from problem
        self._require_undamaged()  # an earlier transaction may have failed meanwhile
        return result

    async def close(self) -> None:
        if not self._checked:
            self._connection.interrupt()  # the check of a large file takes long
        await self._connection.close()

    def _set_up(self, database: Connection) -> None:
        database.executescript(SCHEMA)
        if not self._checked:
            _prepare(database)
            self._checked = True

    def _require_undamaged(self) -> None:
        if why := self._damage or self._connection.lost:
            raise (Lost if self._connection.lost else OSError)(
                f"{self._path}: {why}. If another voter is ready, stop this node, and move {self._path.name}* away"
            )


def open_file(path: str | Path) -> ReplicaFile:
    return ReplicaFile(Path(path).resolve())


def _prepare(database: Connection) -> None:
    if _is_first_format(database):
        _check_types(database)
        _add_checksums(database)
    check(database)


def _is_first_format(database: Connection) -> bool:
    return [name for _, name, *_ in database.execute("PRAGMA table_info(rows)")] == ["key", "value"]


def _add_checksums(database: Connection) -> None:
    """Upgrade a file of the first format. `check_page` adds the rows' checksums later, which needs less disk space."""
    with database:
        database.execute("BEGIN")
        marks = database.execute("SELECT * FROM mark").fetchall()
        for table in ("rows", "mark"):
            database.execute(f"ALTER TABLE {table} ADD crc INTEGER NOT NULL DEFAULT {NO_CRC}")
        database.execute("UPDATE total SET crcs = ? * (SELECT count(*) FROM rows)", (NO_CRC,))
        for mark in marks:
            write_mark(database, Mark(*mark))


def check(database: Connection) -> None:
    """Raise `Damaged` if the structure is broken, or rows are missing or old. Reads the whole file, without holding the GIL."""
    _check_structure(database)
    sums = database.execute("SELECT crcs = (SELECT ifnull(sum(crc), 0) FROM rows) FROM total")
    if sums.fetchall() != [(True,)]:
        raise Damaged("the checksum of all rows is wrong")


def _check_structure(database: Connection) -> None:
    (problem,) = database.execute("PRAGMA integrity_check(1)").fetchone()
    if problem != "ok":
        raise Damaged(f"its structure is damaged ({problem.splitlines()[-1]})")


def _check_types(database: Connection) -> None:
    """Raise `Damaged` if a field has the wrong type. In a file with checksums, those reveal it."""
    query = """
        SELECT 1 FROM mark WHERE typeof(position) != 'integer' OR typeof(whole_at) != 'integer'
        UNION ALL SELECT 1 FROM rows WHERE typeof(key) != 'blob' OR typeof(value) != 'blob' LIMIT 1
    """
    if database.execute(query).fetchall():
        raise Damaged("a field has the wrong type")


def read_mark(database: Connection, cluster: bytes | None) -> Mark:
    """Raises `OSError` if the replica is not of this cluster, whose revisions would mean something else. None: any cluster."""
    row = database.execute("SELECT cluster, position, whole_at, rest, crc FROM mark").fetchone()
    mark = Mark(cluster or b"") if row is None else Mark(*row[:-1])
    if row is not None and row[-1] != _mark_crc(database, mark):
        raise Damaged("the checksum of its position is wrong")
    if cluster not in (None, mark.cluster):
        raise OSError(f"{FILE} belongs to another cluster. Stop this node, and move {FILE}* away")
    return mark


def read_progress(database: Connection, cluster: bytes) -> Progress:
    return read_mark(database, cluster).progress()


def write_mark(database: Connection, mark: Mark) -> Mark:
    database.execute("DELETE FROM mark")
    database.execute("INSERT INTO mark VALUES (?, ?, ?, ?, ?)", (*mark, _mark_crc(database, mark)))
    return mark


def apply(database: Connection, cluster: bytes, floor: int, journal: Sequence[KeyValue]) -> Mark:
    """Apply what is new in the journal, which must have all records above `floor` up to some revision."""
    mark = read_mark(database, cluster)
    if mark.position < floor:
        return mark
    records = after(mark.position, journal)
    if mark.rest is not None:  # the next page must not be older than this replica
        records = [one for one in records if one.mod_revision <= mark.whole_at]
    for record in records:
        prefix, changes = prefix_of(record.value), changes_of(record.value)
        if changes is None:
            database.execute("DELETE FROM rows WHERE key >= ? AND key < ?", (prefix, _end(prefix)))
        for part, value in (changes or {}).items():
            if value is None:
                database.execute("DELETE FROM rows WHERE key = ?", (prefix + part,))
            else:
                _write_rows(database, [(prefix + part, value)])
    if not records:
        return mark
    tail.keep(database, cluster, mark.position, records)
    return write_mark(database, mark._replace(position=records[-1].mod_revision))


def read_page(database: Connection, cluster: bytes, floor: int, prefix: bytes, start: bytes) -> Page | None:
    """The first rows with a prefix, from the key `start` on. None unless the replica is whole, and at or above `floor`."""
    progress = read_progress(database, cluster)
    if not progress.is_current(floor):
        return None
    rows: list[tuple[bytes, bytes]] = []
    page_bytes = 0
    for key, value in _read_rows(database, max(prefix, start), _end(prefix)):
        if len(rows) >= PAGE_ROWS or page_bytes >= PAGE_BYTES:
            return Page(progress.position, rows, key)
        rows.append((key, value))
        page_bytes += len(key) + len(value)
    return Page(progress.position, rows, None)


def read_keys(database: Connection, cluster: bytes, floor: int, prefix: bytes, start: bytes) -> Page | None:
    """Like `read_page` for the prefix of an owner, but with one row for each state: its key, and no value."""
    progress = read_progress(database, cluster)
    if not progress.is_current(floor):
        return None
    query = "SELECT key FROM rows WHERE key >= ? AND key < ? ORDER BY key LIMIT ?"
    rows = database.execute(query, (max(prefix, start), _end(prefix), PAGE_ROWS)).fetchall()
    keys = list(dict.fromkeys(prefix_of(row[len(prefix) :]) for (row,) in rows))
    rest = _end(prefix + sized(keys[-1])) if len(rows) == PAGE_ROWS else None
    return Page(progress.position, [(key, b"") for key in keys], rest)


def check_page(database: Connection, cluster: bytes, start: bytes) -> Page | None:
    """Read a page, which verifies its checksums, and add those that are missing. None unless the replica is whole."""
    page = read_page(database, cluster, 0, b"", start)
    if page is None:
        return None
    query = "SELECT key, value FROM rows WHERE key >= ? AND key < ? AND crc = ?"
    old = database.execute(query, (start, page.rest or _end(b""), NO_CRC))
    if crcs := [(_row_crc(key, value), key) for key, value in old]:
        mark = read_mark(database, cluster)
        database.executemany("UPDATE rows SET crc = ? WHERE key = ?", crcs)
        database.execute("UPDATE total SET crcs = crcs + ?", (sum(crc - NO_CRC for crc, _ in crcs),))
        write_mark(database, mark)
    return page


def store_page(database: Connection, mark: Mark, page: Page) -> Mark:
    """Store the page that begins at `mark.rest`. With the first one, the replica begins again."""
    assert mark.rest is not None and page.position >= mark.position
    if mark.rest == b"":
        _delete_all_rows(database)
        mark = mark._replace(position=page.position)
    _write_rows(database, page.rows)
    return write_mark(database, mark._replace(whole_at=max(mark.whole_at, page.position), rest=page.rest))


def check_file(path: Path, cluster: bytes, floor: int) -> None:
    """Raise `OSError` unless the file is a current, undamaged replica. It blocks, as does `restore_file`."""
    try:
        with closing(_read_only(path)) as database:
            if _is_first_format(database):
                mark = Mark(*database.execute("SELECT * FROM mark").fetchone() or [b""])  # pyright: ignore[reportArgumentType]  # the other fields have defaults
                _check_structure(database)
                _check_types(database)
            else:
                mark = read_mark(database, None)
                check(database)
                for _ in _read_rows(database, b"", _end(b"")):
                    pass
    except (sqlite3.Error, UnicodeDecodeError) as error:
        raise OSError(f"{path}: {error}") from error
    if mark.cluster != cluster:
        raise OSError(f"{path} belongs to another cluster")
    if not mark.progress().is_current(floor):
        raise OSError(f"{path} is incomplete, or older than the store")


def owners_with(path: Path, key: bytes) -> list[bytes]:
    """The owners that have a state with this key, in a file that has passed `check_file`."""
    first = "SELECT key FROM rows WHERE key >= ? AND key < ? ORDER BY key LIMIT 1"
    found, start = list[bytes](), b""
    with closing(_read_only(path)) as database:
        while row := database.execute(first, (start, _end(b""))).fetchone():
            owner = prefix_of(row[0])
            state, start = sized(owner) + sized(key), _end(sized(owner))
            if database.execute(first, (state, _end(state))).fetchone():
                found.append(owner)
    return found


def restore_file(source: Path, target: Path, floor: int, journal: Sequence[KeyValue], mark: Mark) -> None:
    """Copy a current replica for a new cluster, apply the old journal to it, and give it this mark. Raises `OSError`."""
    create_private(target)
    try:
        with closing(_read_only(source)) as old, closing(sqlite3.connect(target)) as new:
            old.backup(new)
            new.executescript(SCHEMA)
            _prepare(new)
            with new:  # until this commits, the copy is of the old cluster, so no node uses it
                if not apply(new, read_mark(new, None).cluster, floor, journal).progress().is_current(floor):
                    raise OSError(f"{source} has changed")
                new.execute("DELETE FROM tail")
                write_mark(new, mark)
    except sqlite3.Error as error:
        raise OSError(f"cannot copy {source} to {target}: {error}") from error


def _read_rows(database: Connection, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
    query = "SELECT key, crc, value FROM rows WHERE key >= ? AND key < ? ORDER BY key"
    for key, crc, value in database.execute(query, (start, end)):
        if not (
            isinstance(key, bytes) and isinstance(value, bytes) and crc in (NO_CRC, _row_crc(key, value))
        ):
            raise Damaged("the checksum of a row is wrong")
        yield key, value


def _write_rows(database: Connection, rows: Iterable[tuple[bytes, bytes]]) -> None:
    with_crcs = ((key, _row_crc(key, value), value) for key, value in rows)
    database.executemany("INSERT OR REPLACE INTO rows (key, crc, value) VALUES (?, ?, ?)", with_crcs)


def _delete_all_rows(database: Connection) -> None:
    """With the trigger, SQLite would delete them one by one, and write most of the file to its log."""
    database.execute("UPDATE total SET crcs = 0")  # first, because it begins the transaction
    database.execute("DROP TRIGGER row_removed")
    database.execute("DELETE FROM rows")
    database.execute(_ROW_REMOVED)


def _row_crc(key: bytes, value: bytes) -> int:
    return crc32c(value, crc32c(key, len(key)))


def _mark_crc(database: Connection, mark: Mark) -> int:
    return crc32c(repr((*mark, *database.execute("SELECT crcs FROM total"))).encode())


def _read_only(path: Path) -> Connection:
    """Without a write-ahead log, no node uses the file, and it can be read on a read-only disk."""
    mode = "mode=ro" if path.with_name(f"{path.name}-wal").exists() else "mode=ro&immutable=1"
    return sqlite3.connect(f"{path.absolute().as_uri()}?{mode}", uri=True)


def _end(prefix: bytes) -> bytes:
    """The first key above all with this prefix. No key begins with 0xff, because no owner is that long."""
    head = prefix.rstrip(b"\xff")
    return head[:-1] + bytes([head[-1] + 1]) if head else b"\xff"
