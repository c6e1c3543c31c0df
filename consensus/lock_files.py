"""Proves the death of a node to the other nodes of its machine, which then close its session without waiting for the lease.

1. A node locks a file of its own. The kernel frees the lock when the node's process and its guards have ended (`lifelines.py`).
2. Only then does it open sessions. Their nonces end with its *life*: the name of the file, and a fingerprint of it.
3. A `Witness` that gets the lock, and afterwards finds that fingerprint, has the proof.

The fingerprint covers the kernel's boot, the mount, the inode and the time of its last write. No other file can get that inode
while the node has it open. So a file that is missing, changed, replaced, copied, or seen through another kernel or overlay proves
nothing. Nor does a node that closes, whose threads may still run: it deletes its file first. Without a proof, the session expires.

During outside work (`lifelines.py`) the node changes its own file. It restores the file one lease after that work, because a fork
has a copy of the lease, and cancelled work may still be cleaning up. A `shared` file is never suspended: SQLite promises an
immediate takeover.
"""

import logging
import os
import stat
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from hashlib import sha256
from itertools import islice
from pathlib import Path

from quorate.core import Clock, QuorateError, Timer, sleep
from quorate.core.host.file_owners import copy_owner
from quorate.core.host.fork_guard import FORK_GUARD
from quorate.core.host.lifelines import LIFELINES, PROOFS
from quorate.core.runtime.background import BackgroundTasks

if sys.platform != "win32":
    import fcntl

log = logging.getLogger("quorate.consensus")

HAS_LOCKS = sys.platform != "win32"
NAME_BYTES = 12  # at the beginning of a life
PRINT_BYTES = 12  # the rest
LOOK_S = 0.05
SOON_S = 0.003  # after a hint. A dying process may close its connections before its lock
RETRY_S = 0.25
REVIEW_S = 1.0  # between a node's looks at its own file
STALE_S = 120.0  # for which a free file is kept, since another cluster may still need its proof
SWEPT = 1000  # files at each start
FREE = ".free"  # ends the name of an empty file, whose age says since when a lock is known to be free
_OTHERS_WRITE = stat.S_IWGRP | stat.S_IWOTH


class LockFiles:
    """A folder of lock files, as one node uses it. Its `life` is b"" unless it holds a lock that can prove its death.

    Only this user may write to the folder, unless it is `shared` among the users of a database, who can end any session anyway.
    """

    def __init__(self, folder: Path, *, shared: bool = False) -> None:
        self._folder = folder
        self._shared = shared
        self._boot = _boot()
        self._own: tuple[str, int, int] | None = None  # the name, the descriptor and the process
        self.life = b""
        self._mutex = threading.RLock()  # for changes of the own file
        self._written_ns = 0
        self._work: dict[Callable[[], bool], bool] = {}  # outside work, by the check whether it runs
        self._has_worked = False  # since the last review
        self._resume_at: float | None = None  # None unless the proof is suspended
        self._warns = True

    def hold(self, name: bytes, database: Path | None = None) -> None:
        """Lock this node's file, and remove stale ones. Blocks only if the folder is `shared`. Raises `OSError`.

        The file and a new folder are made for the users of the `database`, whichever of them comes first.
        """
        if self._own is not None or not HAS_LOCKS:
            return
        mode = 0o600 if database is None else database.stat().st_mode
        with suppress(FileExistsError):
            self._folder.mkdir(0o777 if self._shared else 0o700)
            if database is not None:
                _share_folder(self._folder, database)
        self._checked_folder()
        flags = os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW
        descriptor = os.open(self._folder / name.hex(), flags, mode & 0o644)
        FORK_GUARD.add(descriptor)
        if database is not None:
            copy_owner(database, descriptor)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | (0 if self._shared else fcntl.LOCK_NB))
        except OSError:
            os.close(descriptor)
            raise
        LIFELINES.add(descriptor)
        self._own = name.hex(), descriptor, os.getpid()
        with suppress(OSError):
            if self._boot and self._is_held(name.hex()):  # some file systems only pretend to lock
                file = os.fstat(descriptor)
                self.life, self._written_ns = name + self._fingerprint(file), file.st_mtime_ns
                if not self._shared:
                    PROOFS.add(self._suspend)
            self._sweep()

    def release(self) -> None:
        if self._own is not None:
            (name, descriptor, process), self._own, self.life = self._own, None, b""
            LIFELINES.discard(descriptor)
            PROOFS.discard(self._suspend)
            with suppress(OSError):
                if process == os.getpid():
                    self._remove(name)
                    with self._mutex:
                        os.ftruncate(descriptor, 1)  # spoils the fingerprint, even if the folder was moved
                os.close(descriptor)

    def _suspend(self, runs: Callable[[], bool]) -> Callable[[], object]:
        with self._mutex:
            self._work[runs] = self._has_worked = True
            if (own := self._own) is not None and self._resume_at is None:
                self._resume_at = 0.0
                try:
                    os.ftruncate(own[1], 1)
                except OSError:
                    self._remove(own[0])
        return lambda: self._work.pop(runs, None)

    def review(self, now: float, lease_s: float) -> None:
        """Call this regularly. It ends a suspension of the proof, and warns if the file is lost."""
        if (own := self._own) is None or self._suspend not in PROOFS:
            return
        name, descriptor, _ = own
        with self._mutex, suppress(OSError):
            if self._has_worked:
                self._resume_at, self._has_worked = now + lease_s, self._works()
            elif self._resume_at is not None and now > self._resume_at:
                self._resume_at = None
                os.ftruncate(descriptor, 0)
                os.utime(descriptor, ns=(self._written_ns, self._written_ns))
            file = os.lstat(self._folder / name)
            if self._resume_at is not None or self._fingerprint(file) == self.life[NAME_BYTES:]:
                return
        if self._warns:
            self._warns = False
            log.warning(
                "the lock file %s was deleted or changed. If this node dies, others take over only when its session has expired. "
                "Keep cleaners away from that folder (with systemd, set RemoveIPC=no in logind.conf), and restart the node",
                self._folder / name,
            )

    def _works(self) -> bool:
        """Forget the work that has ended, and return whether any is left."""
        for runs in self._work.copy():
            if not runs():
                self._work.pop(runs, None)
        return bool(self._work)

    def is_here(self, life: bytes) -> bool:
        """Whether the folder has a file for this life."""
        return bool(life) and os.path.lexists(f"{self._folder}/{life[:NAME_BYTES].hex()}")

    def has_ended(self, life: bytes) -> bool:
        """Whether the death is proven."""
        try:
            free = self._if_free(life[:NAME_BYTES].hex()) if life and HAS_LOCKS else None
            return free is not None and self._fingerprint(free) == life[NAME_BYTES:]
        except OSError:
            return False

    def has_parent_ended(self) -> bool:
        """In a forked child: whether the node's own lock is free."""
        try:
            return bool(self.life) and self._if_free(self.life[:NAME_BYTES].hex()) is not None
        except OSError:  # a witness removes the file, unless the fork has suspended it
            return self._shared

    def any_held(self) -> bool:
        """Raises `OSError`."""
        return HAS_LOCKS and self._folder.is_dir() and any(map(self._is_held, os.listdir(self._folder)))

    def forget(self, life: bytes) -> None:
        """Remove the file of a node that has no session, if it has ended."""
        if self.has_ended(life):
            self._remove(life[:NAME_BYTES].hex())

    def _is_held(self, name: str) -> bool:
        try:
            return self._if_free(name) is None
        except OSError:
            return False

    def _if_free(self, name: str) -> os.stat_result | None:
        """The file as it is after its lock was found free; None if that is held. Raises `OSError`."""
        descriptor = os.open(f"{self._folder}/{name}", os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
            return os.fstat(descriptor)
        except BlockingIOError:
            return None
        finally:
            os.close(descriptor)

    def _fingerprint(self, file: os.stat_result) -> bytes:
        """Raises `OSError` if the file can prove nothing. On an overlay, only a folder is sure to show the mount's device."""
        if file.st_mode & _OTHERS_WRITE or not (self._shared or file.st_uid == os.geteuid()):
            raise PermissionError("another user can write to the lock file")
        place = self._boot, self._checked_folder().st_dev, file.st_dev, file.st_ino
        state = file.st_mtime_ns, file.st_mode, file.st_nlink, file.st_size
        return sha256(repr((place, state)).encode()).digest()[:PRINT_BYTES]

    def _checked_folder(self) -> os.stat_result:
        found = os.stat(self._folder, follow_symlinks=self._shared)
        is_private = found.st_uid == os.geteuid() and not found.st_mode & _OTHERS_WRITE
        if not (stat.S_ISDIR(found.st_mode) and (self._shared or is_private)):
            raise PermissionError(f"{self._folder} is not a folder to which only this user can write")
        return found

    def _sweep(self) -> None:
        """Remove the files of deaths that no node has witnessed. Young files are left alone: they may not be locked yet."""
        with os.scandir(self._folder) as entries:
            for entry in islice(entries, SWEPT):
                with suppress(OSError):
                    name = entry.name.removesuffix(FREE)
                    if len(name) != 2 * NAME_BYTES or time.time() - entry.stat().st_mtime < STALE_S:
                        continue
                    if name == entry.name:
                        if self._if_free(name) is not None:
                            Path(entry.path + FREE).touch(0o600, exist_ok=False)
                    elif not self._is_held(name):
                        self._remove(name)

    def _remove(self, name: str) -> None:
        for one in (name, name + FREE):
            with suppress(OSError):
                (self._folder / one).unlink()


def _share_folder(folder: Path, database: Path) -> None:
    """Open a new folder to the owner of the database, and to a group that may write to the database."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        copy_owner(database, descriptor)
        found = os.fstat(descriptor)
        model = database.stat()
        if model.st_mode & stat.S_IWGRP and found.st_gid == model.st_gid:
            with suppress(OSError):  # some file systems keep no modes
                os.fchmod(descriptor, found.st_mode | stat.S_IRWXG)
    finally:
        os.close(descriptor)


def machine_folder() -> Path:
    """The folder for all clusters of this user, except those on SQLite."""
    return Path("/dev/shm" if sys.platform == "linux" else "/tmp", f"quorate-{os.geteuid()}")


def held_on_machine() -> LockFiles | None:
    """Lock a new file in the `machine_folder`. None if that cannot be used."""
    if not HAS_LOCKS:
        return None
    locks = LockFiles(folder := machine_folder())
    try:
        if sys.platform == "linux":
            _require_memory(folder if folder.exists() else folder.parent)
        locks.hold(os.urandom(NAME_BYTES))
    except OSError as error:
        log.info("no lock file (%s). If this node dies, others take over when its session has expired", error)
        return None
    return locks


def _require_memory(folder: Path) -> None:
    """A network file system may free the lock of a process that lives. Raises `OSError`."""
    device = folder.stat().st_dev
    number = b"%d:%d" % (os.major(device), os.minor(device))
    mounts = Path("/proc/self/mountinfo").read_bytes().splitlines()
    if not any(b" - tmpfs " in line and line.split()[2] == number for line in mounts):
        raise OSError(f"{folder} is not on a tmpfs")


def _boot() -> str:
    """Identifies the running kernel; "" if nothing does."""
    with suppress(OSError):
        if sys.platform == "linux":
            return Path("/proc/sys/kernel/random/boot_id").read_bytes().hex()
        if HAS_LOCKS:
            import psutil

            return repr(psutil.boot_time())
    return ""


class Witness:
    """Watches the other nodes of this machine, and calls `close(session)` for a dead one until its session is gone.

    `lives()` returns the lives of all sessions, oldest first. Each look tries two locks, however many nodes there are: that of the
    node before this one in a ring, and another one in turn, whose own witness may be paused.
    It also has the node's own file reviewed. `lease_s()` returns the lifetime of the node's session.
    """

    def __init__(
        self,
        locks: LockFiles,
        clock: Clock,
        tasks: BackgroundTasks,
        lives: Callable[[], Mapping[int, bytes]],
        close: Callable[[int], Awaitable[object]],
        lease_s: Callable[[], float],
    ) -> None:
        self._lease_s = lease_s
        self.locks = locks
        self._clock = clock
        self._tasks = tasks
        self._read_lives = lives
        self._close = close
        self._is_here: dict[bytes, bool] = {}
        self._ring: list[tuple[int, bytes]] = []  # the other sessions of this machine, from the next one on
        self._closing: set[int] = set()
        self._turn = 0
        self._hinted = self._stopped = False
        self._timer: Timer | None = None
        self._next_review = clock.call_later(REVIEW_S, self._review)
        self.hint()

    def hint(self) -> None:
        """The sessions have changed, or a link has broken. Look at all locks soon."""
        if not (self._hinted or self._stopped):
            if self._timer is not None:
                self._timer.cancel()
            self._hinted, self._timer = True, self._clock.call_later(SOON_S, self._look)

    def stop(self) -> None:
        self._stopped = True
        self._next_review.cancel()
        if self._timer is not None:
            self._timer.cancel()
        self._tasks.cancel()

    async def stopped(self) -> None:
        await self._tasks.close()

    def _review(self) -> None:
        self._next_review = self._clock.call_later(REVIEW_S, self._review)
        self.locks.review(self._clock.monotonic(), self._lease_s())

    def _look(self) -> None:
        if self._hinted:
            self._hinted = False
            self._find_ring()
            watched = self._ring
        else:
            self._turn = (self._turn + 1) % max(1, len(self._ring) - 1)
            watched = [self._ring[-1], self._ring[self._turn]][: len(self._ring)]
        self._timer = self._clock.call_later(LOOK_S, self._look) if self._ring else None
        for session, life in watched:
            if session not in self._closing and self.locks.has_ended(life):
                self._closing.add(session)
                self._tasks.start(self._report(session))

    def _find_ring(self) -> None:
        lives, known, own = self._read_lives(), self._is_here, self.locks.life
        self._is_here = {
            one: known[one] if one in known else self.locks.is_here(one) for one in lives.values()
        }
        for _, life in self._ring:
            if life not in self._is_here:
                self.locks.forget(life)
        place = max((session for session, life in lives.items() if life == own), default=0)
        others = [(session, life) for session, life in lives.items() if self._is_here[life] and life != own]
        self._ring = sorted(others, key=lambda one: one[0] < place)

    async def _report(self, session: int) -> None:
        try:
            await self._close(session)
        except QuorateError as error:
            log.debug("session %d of a dead node is not closed yet: %s", session, error)
        await sleep(self._clock, RETRY_S)
        self._closing.discard(session)
