"""A connection to the SQLite file of a store, in a thread of its own.

It is no executor's thread, because those refuse work while the interpreter exits, which is when a node drains.
"""

import asyncio
import os
import sqlite3
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Any, TypeVar
from weakref import WeakSet

from .port import DatabaseProblem
from .sqlite_wal import WalHold, close_spares

T = TypeVar("T")
Work = Callable[[sqlite3.Connection], T]

LOOK_S = 0.05  # between calls of `look`
LOCKED_S = 2.0  # for which a statement waits for another writer
RETRY_S = 0.001  # SQLite's own waits grow to 100 ms, and a busy writer would always come first
# On macOS, a plain fsync leaves the data in the drive's cache. Other systems ignore these.
FULL_SYNC = "PRAGMA fullfsync = ON; PRAGMA checkpoint_fullfsync = ON;"
LASTING = (
    sqlite3.SQLITE_CANTOPEN,
    sqlite3.SQLITE_READONLY,
    sqlite3.SQLITE_PERM,
    sqlite3.SQLITE_NOTADB,
    sqlite3.SQLITE_CORRUPT,
    sqlite3.SQLITE_ERROR,
)


class SqliteConnection:
    """`prepare` runs before the file is opened, and `look` regularly while it is open and nothing else runs."""

    def __init__(
        self,
        path: Path,
        *,
        synced: bool,
        prepare: Callable[[], None] = lambda: None,
        look: Work[None] | None = None,
    ) -> None:
        self._path = path
        self._synced = synced
        self._prepare = prepare
        self._look = look
        self._queue: SimpleQueue[tuple[Work[Any] | None, Future[Any]]] | None = None
        self._database: sqlite3.Connection | None = None
        self._wal = WalHold(path)
        self.inode = 0
        self.in_use = threading.Lock()
        _FORKS.add(self)

    async def run(self, work: Work[T]) -> T:
        """Run `work` after all earlier ones, and commit. It is repeated while the file is locked. Raises `DatabaseProblem`."""
        if self._queue is None:
            self._queue = SimpleQueue()
            threading.Thread(
                target=self._serve, args=[self._queue], name="quorate sqlite", daemon=True
            ).start()
        done: Future[T] = Future()
        self._queue.put((work, done))
        return await asyncio.wrap_future(done)

    async def close(self) -> None:
        if self._queue is not None:
            done: Future[None] = Future()
            self._queue.put((None, done))
            self._queue = None
            await asyncio.wrap_future(done)

    def _serve(self, queue: SimpleQueue[tuple[Work[Any] | None, Future[Any]]]) -> None:
        while True:
            try:
                work, done = queue.get(timeout=None if self._look is None else LOOK_S)
            except Empty:
                with self.in_use, suppress(sqlite3.Error):  # the next statement reports it
                    if self._look is not None and self._database is not None:
                        self._look(self._database)
                continue
            wanted = done.set_running_or_notify_cancel()
            if work is None:
                with self.in_use:
                    self.disconnect()
                return done.set_result(None) if wanted else None
            if wanted:
                try:
                    done.set_result(self._carry_out(work))
                except Exception as error:  # noqa: BLE001 -- it is the caller's
                    done.set_exception(error)

    def _carry_out(self, work: Work[T]) -> T:
        until = time.monotonic() + LOCKED_S
        while True:
            try:
                with self.in_use:
                    with self._connected() as database:
                        result = work(database)
                    self._wal.take()
                    self._require_same_file(in_doubt=True)
                return result
            except OSError as error:
                lasting = isinstance(error, PermissionError | FileNotFoundError | NotADirectoryError)
                raise DatabaseProblem(f"{error.strerror}: {error.filename}", lasting=lasting) from error
            except sqlite3.Error as error:
                code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_CORRUPT) & 0xFF
                if code != sqlite3.SQLITE_BUSY:
                    in_doubt = code not in (*LASTING, sqlite3.SQLITE_FULL)
                    raise DatabaseProblem(str(error), in_doubt=in_doubt, lasting=code in LASTING) from error
                if time.monotonic() > until:
                    raise DatabaseProblem(
                        "another process has locked it, and may be paused, or in a long transaction"
                    ) from error
                time.sleep(RETRY_S)

    def _connected(self) -> sqlite3.Connection:
        if self.inode:
            self._require_same_file(in_doubt=False)
        if self._database is None:
            if not self.inode:
                self._prepare()
                self.inode = self._path.stat().st_ino
            address = f"{self._path.as_uri()}?mode=rw"
            self._database = sqlite3.connect(
                address, uri=True, timeout=0, isolation_level=None, check_same_thread=False
            )
            try:
                self._database.execute(f"PRAGMA synchronous = {'FULL' if self._synced else 'NORMAL'}")
                self._database.executescript(FULL_SYNC)
            except sqlite3.Error:
                self.disconnect()
                raise
        return self._database

    def _require_same_file(self, *, in_doubt: bool) -> None:
        with suppress(OSError):
            if self._path.stat().st_ino == self.inode and self._wal.is_intact():
                return
        raise DatabaseProblem(
            "the file, or its -wal or -shm, was deleted, moved or replaced. Stop all of its nodes, and start them again",
            in_doubt=in_doubt,
            lasting=True,
        )

    def disconnect(self) -> None:
        if self._database is not None:
            self._wal.release()
            self._database.close()
            self._database = None
            close_spares()


class _Forks:
    """Closes all connections for a fork. A child would inherit SQLite's record of its locks, but not the locks."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._all = WeakSet[SqliteConnection]()
        os.register_at_fork(before=self._before, after_in_parent=self._after, after_in_child=self._in_child)

    def add(self, connection: SqliteConnection) -> None:
        with self._lock:
            self._all.add(connection)

    def _before(self) -> None:
        self._lock.acquire()
        for connection in self._all:
            connection.in_use.acquire()
            connection.disconnect()

    def _in_child(self) -> None:
        self._after()
        close_spares(forked=True)

    def _after(self) -> None:
        for connection in self._all:
            connection.in_use.release()
        self._lock.release()


_FORKS = _Forks()
