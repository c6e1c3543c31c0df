"""The real disk: files in a data directory, synced by a thread.

`sync` returns only after the operating system has confirmed that the bytes are on the disk.
"""

import asyncio
import builtins
import errno
import logging
import os
import shutil
import sys
import threading
import time
import weakref
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import TypeVar, cast

from quorate.core.runtime.ports import SYNC_LIMIT_S, DirectoryLock, File

from .directory_access import DirectoryAccess
from .file_owners import copy_owner
from .fork_guard import FORK_GUARD
from .hurry import reply_to
from .lifelines import LIFELINES

if sys.platform == "win32":
    import msvcrt
else:
    import fcntl

log = logging.getLogger("quorate.disk")

T = TypeVar("T")
Done = Callable[[Exception | None], object]

SYNC_LOOKS = 10  # checks without any response, spread over `SYNC_LIMIT_S`, after which a disk has failed
CLOSE_LIMIT_S = 1.0  # for which closing a disk may block the loop
TOO_MANY_FILES = (errno.EMFILE, errno.ENFILE)
RESERVE = 5  # descriptors: for a log segment, the record of its end, a snapshot, a directory, and a spare one
DESCRIPTORS_RETRY_S = 1.0
FREE_SPACE_S = 3.0  # between two measurements
OWNER_FILE = "identity"  # belongs to the node's user, even in a directory that belongs to root


def sync_fd(fd: int, whole: bool) -> None:
    """Return when the file's content and size (with `whole`, also its other metadata) are on the disk."""
    if sys.platform == "darwin":
        fcntl.fcntl(fd, fcntl.F_FULLFSYNC)  # on macOS, fsync leaves them in the drive's cache
    elif whole or not hasattr(os, "fdatasync"):
        os.fsync(fd)
    else:
        os.fdatasync(fd)


class FreeSpace:
    """The free space for a directory. A `DiskThread` measures it, because the system call hangs if the disk does."""

    def __init__(self, directory: Path) -> None:
        self.size_bytes: int | None = None
        self._directory = directory
        self._due = 0.0

    def measure_if_due(self) -> None:
        now = time.monotonic()
        if now < self._due:
            return
        self._due = now + FREE_SPACE_S
        try:
            self.size_bytes = shutil.disk_usage(self._directory).free
        except OSError:
            self.size_bytes = None


class DiskThread:
    """The thread that runs a disk's syncs one after the other, in the order of the requests.

    A disk that hangs blocks this thread, but neither the loop nor the exit of the program (it is a daemon thread).
    The callers get an `OSError` after `limit_s`. This time is measured by several checks on the loop, not by one
    timer. So a program that was suspended first processes the disk's earlier responses, instead of failing
    immediately.
    """

    def __init__(self, space: FreeSpace | None = None) -> None:
        self.limit_s = SYNC_LIMIT_S
        self._space = space
        self._jobs: SimpleQueue[Callable[[], object] | None] = SimpleQueue()
        self._thread: threading.Thread | None = None
        self._waiting: dict[int, Done] = {}  # by the number of the request
        self._numbers = count()
        self._timer: asyncio.TimerHandle | None = None
        self._looks = 0  # checks since the last response of the disk
        self._end = weakref.finalize(self, self._jobs.put, None)

    async def run(self, work: Callable[[], object]) -> None:
        """Run `work()` on the thread and wait for it. Raises what it raises, and `OSError` if the disk hangs."""
        await _completion(partial(self.start, work))

    def start(self, work: Callable[[], object], done: Done) -> None:
        """Run `work()` on the thread. In a later turn, the loop calls `done` with what `run` would raise, or with None."""
        loop = asyncio.get_running_loop()
        if self._looks >= SYNC_LOOKS:
            loop.call_soon(done, _no_answer(self.limit_s))
            return
        number = next(self._numbers)
        self._waiting[number] = done
        if self._timer is None:
            self._timer = loop.call_later(self.limit_s / SYNC_LOOKS, self._look, loop)
        reply = reply_to(self._answered)

        def job() -> None:
            error: Exception | None = None
            try:
                work()
            except Exception as raised:  # noqa: BLE001 -- passed to the caller
                error = raised
            try:  # noqa: SIM105 -- `suppress` would hold the interpreter's lock for longer while the loop wakes up
                reply(number, error)
            except RuntimeError:  # the loop is closed, so there is no caller left
                pass

        self.post(job)

    def post(self, job: Callable[[], object]) -> None:
        """Run `job` after all earlier requests, without waiting for it."""
        if self._thread is None:
            self._thread = threading.Thread(
                target=_run_jobs, args=(self._jobs, self._space), name="quorate-disk", daemon=True
            )
            self._thread.start()
        self._jobs.put(job)

    def close(self) -> None:
        """Wait for pending requests, unless the disk hangs, and stop the thread."""
        self._end()
        if self._thread is not None and self._looks < SYNC_LOOKS:
            self._thread.join(CLOSE_LIMIT_S)

    def _answered(self, number: int, error: Exception | None) -> None:
        self._looks = 0
        if (done := self._waiting.pop(number, None)) is not None:
            done(error)

    def _look(self, loop: asyncio.AbstractEventLoop) -> None:
        self._timer = None
        if not self._waiting:
            return
        self._looks += 1
        if self._looks < SYNC_LOOKS:
            self._timer = loop.call_later(self.limit_s / SYNC_LOOKS, self._look, loop)
            return
        waiting, self._waiting = self._waiting, {}
        for done in waiting.values():
            loop.call_soon(done, _no_answer(self.limit_s))


async def _completion(start: Callable[[Done], None]) -> None:
    """Start something that reports its end to a callback, and wait for that. Raises what it reports."""
    answer: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
    start(lambda error: None if answer.done() else answer.set_result(error))
    if (error := await answer) is not None:
        raise error


def _run_jobs(jobs: SimpleQueue[Callable[[], object] | None], space: FreeSpace | None) -> None:
    while True:
        if space is not None:
            space.measure_if_due()
        try:
            job = jobs.get(timeout=None if space is None else FREE_SPACE_S)
        except Empty:
            continue
        if job is None:
            return
        try:
            job()
        except OSError:  # only of jobs without a caller, which close files
            continue


def _no_answer(limit_s: float) -> OSError:
    return OSError(errno.EIO, f"the disk has not answered for {limit_s:.0f} s")


class Descriptors:
    """The file descriptors of one disk. A few are kept in reserve, in case the program uses up all others."""

    def __init__(self) -> None:
        self._reserve: list[int] = []

    def take(self, attempt: Callable[[], T]) -> T:
        """Run `attempt`, which opens a descriptor. If none is left, release one of the reserve and try again."""
        while True:
            try:
                return attempt()
            except OSError as error:
                if error.errno not in TOO_MANY_FILES or not self._reserve:
                    raise
            os.close(self._reserve.pop())

    def close(self, fd: int) -> None:
        """Close a descriptor and refill the reserve."""
        os.close(fd)
        self.fill()

    def fill(self) -> None:
        with suppress(OSError):
            while len(self._reserve) < RESERVE:
                self._reserve.append(os.open(os.devnull, os.O_RDONLY | getattr(os, "O_CLOEXEC", 0)))

    def release(self) -> None:
        """Close the reserve."""
        while self._reserve:
            os.close(self._reserve.pop())


class RealFile:
    """A file opened for reading and appending, as `RealDisk.open` returns it."""

    def __init__(self, fd: int, thread: DiskThread, descriptors: Descriptors) -> None:
        self._fd = fd
        self._thread = thread
        self._descriptors = descriptors
        self._cut = False
        # Syncs requested and done. While they differ, the thread uses the descriptor. Only the loop changes `_asked`,
        # and only the thread changes `_done`.
        self._asked = 0
        self._done = 0

    def size(self) -> int:
        return os.fstat(self._fd).st_size

    def read(self, offset: int, size_bytes: int) -> bytes:
        parts: list[bytes] = []
        while size_bytes > 0:
            if sys.platform == "win32":
                os.lseek(self._fd, offset, os.SEEK_SET)
                part = os.read(self._fd, size_bytes)
            else:
                part = os.pread(self._fd, size_bytes, offset)
            if not part:
                break
            parts.append(part)
            offset += len(part)
            size_bytes -= len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def append(self, data: bytes) -> None:
        written = os.write(self._fd, data)
        if written < len(data):  # the disk is full or a limit was reached; the next write raises the reason
            rest = memoryview(data)[written:]
            while rest:
                rest = rest[os.write(self._fd, rest) :]

    def truncate(self, size_bytes: int) -> None:
        self._cut = True
        os.ftruncate(self._fd, size_bytes)

    async def sync(self) -> None:
        await _completion(self.start_sync)

    plain_sync = sync  # see `sync_starter`

    def start_sync(self, done: Done) -> None:
        """Like `sync`, but without a task: in a later turn, the loop calls `done` with the error, or with None."""
        if self._fd < 0:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        whole, self._cut = self._cut, False
        self._asked += 1
        self._thread.start(partial(self._sync, self._fd, whole), done)

    def close(self) -> None:
        fd, self._fd = self._fd, -1
        if fd < 0:
            return
        if self._asked == self._done:
            self._descriptors.close(fd)
        else:  # a sync whose caller was cancelled still uses it: close it later, so that its number is not reused yet
            self._thread.post(partial(self._descriptors.close, fd))

    def _sync(self, fd: int, whole: bool) -> None:
        try:
            sync_fd(fd, whole)
        finally:
            self._done += 1


def sync_starter(file: File) -> Callable[[Done], None] | None:
    """The `start_sync` of a file, if that does all that its `sync` does. A user's wrapper, subclass or patch may do more."""
    plain_sync = vars(type(file)).get("plain_sync")
    if plain_sync is not None and getattr(file.sync, "__func__", None) is plain_sync:
        return cast("RealFile", file).start_sync
    return None


class RealDirectoryLock:
    """An advisory lock on the file `lock`. The operating system releases it when the process and its guards have ended."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._had_name = os.fstat(fd).st_nlink > 0  # some file systems do not count names
        self._process = os.getpid()
        FORK_GUARD.add(fd)
        LIFELINES.add(fd)

    def deleted(self) -> bool:
        """Whether the file has been deleted since, alone or with its directory."""
        return self._fd >= 0 and self._had_name and os.fstat(self._fd).st_nlink == 0

    def release(self) -> None:
        fd, self._fd = self._fd, -1
        if fd >= 0:
            LIFELINES.discard(fd)
            if sys.platform != "win32" and self._process == os.getpid():
                with suppress(OSError):  # the guard of another node in this process may have a copy
                    fcntl.flock(fd, fcntl.LOCK_UN)
            os.close(fd)


class RealDisk:
    """Files below `root`, which is created with mode 0700 on first use. Files have mode 0600.

    All syncs run on one separate thread, in the order of the requests, so that the loop never waits for the disk.
    """

    def __init__(self, root: str | Path) -> None:
        self._root = Path(root)
        self._access = DirectoryAccess(self._root)
        self._space = FreeSpace(self._root)
        self._thread = DiskThread(self._space)
        self._descriptors = Descriptors()
        self._outer: list[Path] = []
        self._lock: RealDirectoryLock | None = None

    def describe(self, path: str = "") -> str:
        return str(self._root / path)

    def wait_longer(self, extra_s: float) -> None:
        self._thread.limit_s = SYNC_LIMIT_S + extra_s

    def open(self, path: str, *, create: bool = False) -> File:
        flags = os.O_RDWR | os.O_APPEND | (os.O_CREAT if create else 0)
        try:
            fd = self._descriptors.take(partial(self._open, path, flags))
        except OSError as error:
            if error.errno != errno.EROFS or create:
                raise
            fd = self._descriptors.take(partial(self._open, path, os.O_RDONLY))  # can still be read
        return RealFile(fd, self._thread, self._descriptors)

    async def create(self, path: str) -> File:
        while True:
            try:
                file = self.open(path, create=True)
                break
            except OSError as error:
                await self._wait_for_descriptors(error)
        if file.size():
            file.truncate(0)
        return file

    def exists(self, path: str) -> bool:
        return self._at(path).exists()

    def list(self, path: str = "") -> builtins.list[str]:
        try:
            return sorted(self._descriptors.take(partial(os.listdir, self._at(path))))
        except FileNotFoundError:
            return []

    def make_dir(self, path: str = "") -> None:
        missing = self._at(path)
        made: list[Path] = []
        while not missing.is_dir():
            made.append(missing)
            missing = missing.parent
        for directory in reversed(made):
            directory.mkdir(mode=0o700, exist_ok=True)
            if directory == self._root or directory in self._root.parents:
                self._outer.append(directory.parent)
        self._access.check_path(path)

    def rename(self, source: str, target: str) -> None:
        os.replace(self._at(source), self._at(target))
        self._access.forget(source)
        self._access.forget(target)

    def remove(self, path: str) -> None:
        os.unlink(self._at(path))

    async def sync_dir(self, path: str = "") -> None:
        """See `Disk.sync_dir`. If this object created the root directory, that is made durable too."""
        if sys.platform == "win32":  # cannot sync directories, but its file systems journal such changes
            return
        directories = [*self._outer, self._at(path)]
        while True:
            try:
                await self._thread.run(partial(self._sync_directories, directories))
                break
            except OSError as error:
                await self._wait_for_descriptors(error)
        self._outer.clear()

    def lock(self) -> DirectoryLock:
        """See `Disk.lock`. `BlockingIOError.strerror` names the process that holds the lock, if it is known.

        Raises `PermissionError` if another user could have changed the log: see `directory_access.py`.
        """
        self.make_dir()
        self._access.check_all()
        self._descriptors.fill()
        fd = self._open("lock", os.O_RDWR | os.O_CREAT)
        try:
            if sys.platform == "win32":
                os.lseek(fd, 1 << 30, os.SEEK_SET)  # beyond the text, so that other processes can read it
                msvcrt.locking(fd, msvcrt.LK_NBLCK, 1)
            else:
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except (BlockingIOError, PermissionError) as error:
            os.lseek(fd, 0, os.SEEK_SET)
            holder = os.read(fd, 64).decode("ascii", "replace").strip() or "unknown"
            os.close(fd)
            raise BlockingIOError(errno.EWOULDBLOCK, f"held by process {holder}") from error
        except BaseException:
            os.close(fd)
            raise
        with suppress(OSError):  # the disk is full. The number is only for messages
            os.ftruncate(fd, 0)
            os.lseek(fd, 0, os.SEEK_SET)
            os.write(fd, b"%d\n" % os.getpid())
        if self._access.is_exposed:
            log.warning(
                "all users may write to %s. They cannot change the node's files, but could delete them. If other users can "
                "reach that directory, give it to the node's user with `chown`, and then run `chmod o-w` on it",
                self._root,
            )
        self._lock = RealDirectoryLock(fd)
        return self._lock

    def deleted(self) -> bool:
        return self._lock is not None and self._lock.deleted()

    def free_bytes(self) -> int | None:
        return self._space.size_bytes

    def close(self) -> None:
        """Wait for pending syncs, unless the disk hangs, and stop the thread. Close the files first."""
        self._thread.close()
        self._descriptors.release()

    def _sync_directories(self, directories: Sequence[Path]) -> None:
        for directory in directories:
            fd = self._descriptors.take(partial(os.open, directory, os.O_RDONLY))
            try:
                sync_fd(fd, True)
            finally:
                self._descriptors.close(fd)

    async def _wait_for_descriptors(self, error: OSError) -> None:
        """Wait before another attempt, if `error` means that too many files are open. Otherwise raise it."""
        if error.errno not in TOO_MANY_FILES:
            raise error
        log.warning(
            "%s: %s. Writing is paused until files are closed. Raise the limit (`ulimit -n`), or find out what keeps "
            "so many files open.",
            self._root,
            error.strerror,
        )
        await asyncio.sleep(DESCRIPTORS_RETRY_S)

    def _open(self, path: str, flags: int) -> int:
        fd = _open_own(self._at(path), flags)
        try:
            self._access.check_opened(path, fd)
            if flags & os.O_CREAT and not self._access.is_exposed:  # there, anyone could add the model
                copy_owner(self._root / OWNER_FILE, fd)
        except BaseException:
            os.close(fd)
            raise
        return fd

    def _at(self, path: str) -> Path:
        if path.startswith("/") or ".." in path.split("/"):
            raise ValueError(f"{path!r} is outside the data directory; use a path relative to it")
        self._access.check_path(path)
        return self._root / path


def _open_own(path: Path, flags: int) -> int:
    """Open a file of the data directory. Raises `OSError` for a symbolic link, which could point to any other file."""
    for name in ("O_CLOEXEC", "O_NOFOLLOW", "O_BINARY"):
        flags |= getattr(os, name, 0)
    try:
        return os.open(path, flags, 0o600)
    except OSError as error:
        if error.errno == errno.ELOOP:
            raise OSError(errno.ELOOP, f"{path} is a symbolic link; it must be a regular file") from error
        raise
