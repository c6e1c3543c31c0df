"""A guarded connection to an SQLite file, for the log, the states and the voters' replica.

* A transaction counts only if the files still have their names after it (`sqlite_hold.py`). Once they have not, the connection
  is lost for good.
* In a file that processes share, each write should be one statement. SQLite runs that without the GIL, so a blocked interpreter
  holds no lock. A process that the operating system pauses inside the statement does hold it, and the error names that process.

The connection has a thread of its own. It is no executor's, because those refuse work while the interpreter exits, which is when
a node drains.
"""

import asyncio
import os
import sqlite3
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import closing, suppress
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Any, TypeVar
from weakref import WeakSet

from quorate.core.host.debugging import unseen_by_debuggers
from quorate.core.host.file_owners import chown_advice, copy_owner
from quorate.core.host.hurry import result_of
from quorate.core.host.patches import at_every_fork

from .port import DatabaseProblem
from .sqlite_hold import FileHold, close_spares
from .sqlite_place import require_one_name

T = TypeVar("T")
Work = Callable[[sqlite3.Connection], T]

LOOK_S = 0.05  # between calls of `look`
IDLE_S = 0.5  # between checks of the files, without `look`
LOCKED_S = 2.0  # for which a statement waits for another writer
RETRY_S = 0.001  # SQLite's own waits grow to 100 ms, and a busy writer would always come first
WAL_BYTES = 4 << 20  # above which the -wal is copied into the file
RESTART = "Stop all of its nodes, and start them again"
SHARING = (
    "This user must be allowed to write the file and its folder. To share them between users, stop the nodes, and give both a "
    "common group: the file with mode 0660, and the folder with 2770"
)
MEMORY = Path(":memory:")
SETTINGS = f"""
PRAGMA fullfsync = ON;  -- on macOS, a plain fsync leaves the data in the drive's cache
PRAGMA checkpoint_fullfsync = ON;
PRAGMA temp_store = MEMORY;  -- a container may have no temporary folder
PRAGMA wal_autocheckpoint = 0;  -- see `_checkpoint`
PRAGMA journal_size_limit = {WAL_BYTES};
"""
LASTING = (
    sqlite3.SQLITE_CANTOPEN,
    sqlite3.SQLITE_READONLY,
    sqlite3.SQLITE_PERM,
    sqlite3.SQLITE_NOTADB,
    sqlite3.SQLITE_CORRUPT,
    sqlite3.SQLITE_ERROR,
)

_CREATING = threading.Lock()  # closing the new file would release the locks that another thread has on it


class SqliteProblem(DatabaseProblem):
    """An error of SQLite itself, with its extended result `code`."""

    def __init__(self, text: str, code: int = sqlite3.SQLITE_CORRUPT) -> None:
        kind = code & 0xFF
        super().__init__(text, in_doubt=kind not in (*LASTING, sqlite3.SQLITE_FULL), lasting=kind in LASTING)
        self.code = code


class _Occupied(DatabaseProblem):
    """Another process is in the way, and nothing has happened."""


def create_private(path: Path) -> None:
    """Create the file for its owner alone, unless it exists. SQLite gives its -wal and -shm the same mode and owner.

    Root creates it for the owner of the folder, who could replace it anyway.
    """
    with _CREATING, suppress(FileExistsError):
        descriptor = os.open(path, os.O_CREAT | os.O_EXCL, 0o600)
        copy_owner(path.parent, descriptor)
        os.close(descriptor)


class SqliteConnection:
    """`path` is resolved, or `MEMORY`. The file is created when it is first needed, unless `prepare` raises before that.

    `set_up` runs whenever the file was opened, which is also after each fork. `look` runs regularly while nothing else runs,
    and once more if the files are `lost` meanwhile.

    With `leased`, the user acts on what it has read earlier. If the files are lost, new processes then wait until `close`.
    """

    def __init__(
        self,
        path: Path,
        *,
        synced: bool,
        leased: bool = False,
        prepare: Callable[[], None] = lambda: None,
        set_up: Work[None] = lambda database: None,
        look: Work[None] | None = None,
    ) -> None:
        self._path = path
        self._synced = synced
        self._leased = leased
        self._prepare = prepare
        self._set_up = set_up
        self._look = look
        self._queue: SimpleQueue[tuple[Work[Any] | None, Future[Any]]] | None = None
        self._database: sqlite3.Connection | None = None
        self._hold = FileHold(path)
        self._changes = 0  # of rows, at the last look at the size of the -wal
        self.lost = ""  # what has happened to the files
        self.in_use = threading.Lock()
        if path != MEMORY:
            _FORKS.add(self)

    @property
    def inode(self) -> int:
        return self._hold.inode

    async def run(self, work: Work[T]) -> T:
        """Run `work` after all earlier ones, and commit. It is repeated while the file is locked. Raises `DatabaseProblem`."""
        if self._queue is None:
            self._queue = SimpleQueue()
            thread = threading.Thread(
                target=self._serve, args=[self._queue], name="quorate sqlite", daemon=True
            )
            unseen_by_debuggers(thread).start()  # it may hold the file's lock, and it renews the session
        done: Future[T] = Future()
        self._queue.put((work, done))
        result: T = await result_of(done)
        return result

    async def close(self) -> None:
        if self._queue is not None:
            done: Future[None] = Future()
            self._queue.put((None, done))
            self._queue = None
            await asyncio.wrap_future(done)

    def interrupt(self) -> None:
        """Make the statement that runs now fail."""
        if (database := self._database) is not None:
            with suppress(sqlite3.ProgrammingError):  # the thread has just closed it
                database.interrupt()

    def _serve(self, queue: SimpleQueue[tuple[Work[Any] | None, Future[Any]]]) -> None:
        while True:
            try:
                work, done = queue.get(timeout=IDLE_S if self._look is None else LOOK_S)
            except Empty:
                self._aside(self._idle)
                continue
            wanted = done.set_running_or_notify_cancel()
            if work is None:
                with self.in_use:
                    self.disconnect()
                    self._hold.release()
                return done.set_result(None) if wanted else None
            if wanted:
                try:
                    done.set_result(self._carry_out(work))
                except Exception as error:  # noqa: BLE001 -- it is the caller's
                    done.set_exception(error)
                self._aside(self._checkpoint)

    def _aside(self, work: Callable[[], None]) -> None:
        """Run work for which no caller waits. If its problem lasts, the next statement reports it."""
        with self.in_use, suppress(sqlite3.Error, UnicodeDecodeError, OSError):
            work()

    def _idle(self) -> None:
        database = self._database
        self._check_files()
        if self._look is not None and database is not None:
            self._look(database)

    def _carry_out(self, work: Work[T]) -> T:
        until = time.monotonic() + LOCKED_S
        while True:
            try:
                with self.in_use:
                    return self._attempt(work)
            except _Occupied as problem:
                if time.monotonic() > until:
                    raise DatabaseProblem(str(problem)) from None
                time.sleep(RETRY_S)
            except OSError as error:
                if error.errno is None:  # it is not from the operating system
                    raise
                lasting = isinstance(error, PermissionError | FileNotFoundError | NotADirectoryError)
                text = f"{error.strerror}: {error.filename or self._path}"
                if isinstance(error, PermissionError):
                    text += f". {self._cure_for_denial()}"
                raise DatabaseProblem(text, in_doubt=self._database is not None, lasting=lasting) from error

    def _cure_for_denial(self) -> str:
        for suffix in ("", "-wal", "-shm", "-nodes"):
            if advice := chown_advice(Path(f"{self._path}{suffix}")):
                return f"{advice}. {SHARING}"
        return SHARING

    def _attempt(self, work: Work[T]) -> T:
        # A write may begin the -wal anew, and a change of the file would then pass for a checkpoint.
        if self._database is None or self._hold.is_modified():
            self._require_same_files()
        try:
            with self._database or self._connect() as database:
                result = work(database)
        except (sqlite3.Error, UnicodeDecodeError) as error:  # the message may quote a damaged schema
            self._require_same_files(in_doubt=True)
            code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_CORRUPT)
            if code & 0xFF != sqlite3.SQLITE_BUSY:
                raise SqliteProblem(str(error), code) from error
            which = f" (pid {writer})" if (writer := self._hold.writer()) else ""
            raise _Occupied(
                f"another process has locked it{which}, and may be paused, or in a long transaction. If this lasts, end that "
                "process"
            ) from error
        self._hold.take_wal()
        self._require_same_files(in_doubt=True)
        return result

    def _connect(self) -> sqlite3.Connection:
        if self._path != MEMORY:
            self._take_hold()
        self._database = database = self._open()
        try:
            database.executescript(f"PRAGMA synchronous = {'FULL' if self._synced else 'NORMAL'}; {SETTINGS}")
            self._hold.take_wal()
            self._set_up(database)
        except Exception:
            self.disconnect()
            raise
        return database

    def _open(self) -> sqlite3.Connection:
        address = str(MEMORY) if self._path == MEMORY else f"{self._path.as_uri()}?mode=rw"
        return sqlite3.connect(address, uri=True, timeout=0, isolation_level=None, check_same_thread=False)

    def _take_hold(self) -> None:
        if self._hold.is_contested():
            raise _Occupied(
                "it was deleted or replaced, and nodes that have used the earlier file still run. Stop or restart them"
            )
        if not self.inode:
            self._prepare()
            require_one_name(self._path)
            create_private(self._path)
        self._hold.take()
        if self._hold.has_foreign_wal():
            name = self._path.name
            raise SqliteProblem(
                f"{name}-wal belongs to an earlier file, and would corrupt this one. If you have restored a backup, delete "
                f"{name}-wal and {name}-shm"
            )

    def _checkpoint(self) -> None:
        """After a write, copy a long -wal into the file.

        Before 3.51.3, SQLite loses commits if another connection resets the -wal while a checkpoint begins
        (https://sqlite.org/wal.html#walresetbug). A reader excludes that. If it uses the -wal, that cannot be reset. If it does
        not, the checkpoint cannot write to the file.

        It waits for nobody, but keeps writers out while it runs. Otherwise busy ones would never let it reach the end.
        """
        if (database := self._database) is None:
            return
        before, self._changes = self._changes, database.total_changes
        if self._changes != before and (self._hold.wal_bytes > WAL_BYTES or self._hold.needs_checkpoint()):
            with closing(self._open()) as reader:
                reader.executescript("BEGIN; PRAGMA schema_version")
                database.execute("PRAGMA main.wal_checkpoint(FULL)").fetchall()
            self._check_files()

    def _require_same_files(self, *, in_doubt: bool = False) -> None:
        self._check_files()
        if self.lost:
            raise DatabaseProblem(
                f"{self.lost}. {RESTART}", in_doubt=in_doubt, lasting=True, needs_restart=True
            )

    def _check_files(self) -> None:
        if self.lost or not (why := self._hold.why_lost()):
            return
        self.lost, database, self._database = why, self._database, None
        self._hold.keep_others_out()
        if database is not None:
            # If the file was parted from its -wal, the latest writes would otherwise end with this connection.
            with closing(database), suppress(sqlite3.Error, UnicodeDecodeError, OSError):
                if self._hold.may_checkpoint():
                    database.execute(f"PRAGMA busy_timeout = {LOCKED_S * 1000:.0f}").fetchall()
                    database.execute("PRAGMA main.wal_checkpoint(FULL)").fetchall()
            with suppress(OSError):
                self._hold.set_wal_aside()
        if not self._leased:
            self._hold.release()

    def disconnect(self) -> None:
        if self._database is not None:
            with suppress(OSError):
                self._check_files()
        if self._database is not None:
            self._hold.release_wal()
            self._database.close()
            self._database = None
            close_spares()

    def abandon(self) -> None:
        """For a forked child, which has neither the thread nor a right to the locks."""
        self._queue = None
        self._hold.abandon()


class _Forks:
    """Closes all connections for a fork. A child would inherit SQLite's record of its locks, but not the locks."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._all = WeakSet[SqliteConnection]()
        at_every_fork(before=self._before, after_in_parent=self._after, after_in_child=self._in_child)

    def add(self, connection: SqliteConnection) -> None:
        with self._lock:
            self._all.add(connection)

    def _before(self) -> None:
        self._lock.acquire()
        for connection in self._all:
            connection.in_use.acquire()
            connection.disconnect()

    def _in_child(self) -> None:
        for connection in self._all:
            connection.abandon()
        self._after()
        close_spares(forked=True)

    def _after(self) -> None:
        for connection in self._all:
            connection.in_use.release()
        self._lock.release()


_FORKS = _Forks()
