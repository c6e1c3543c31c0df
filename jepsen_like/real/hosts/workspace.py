"""The directory and the processes of one run, and their removal, also after the harness was killed.

The harness locks its directory for as long as it lives. A directory that nobody has locked belongs to a dead harness,
and `sweep` removes it with its processes. A process belongs to a workspace if one of these is true:

- Its environment has the workspace's marker, which descendants inherit.
- The ledger has its id and its start time. This finds programs that overwrite their environment, as Redis does.
- Its parent or the leader of its session belongs to the workspace. If that leader is gone, any process of the session counts.

A process id alone proves nothing, because the system reuses it.
"""

import fcntl
import os
import re
import secrets
import shutil
import stat
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import Self

import psutil

from quorate.jepsen_like.real.errors import HarnessError

KILL_TIMEOUT_S = 10.0

_NAME = re.compile(r"run-[0-9a-f]{12}")
_LEDGER = ".processes"
_ANNEX = ".annex"


class Workspace:
    """A private directory for one run. Leaving the `with` block kills the run's processes and removes it."""

    path: Path
    _lock: int

    def __enter__(self) -> Self:
        try:
            base = _base()
            while True:  # a concurrent sweep may take the directory before it is locked
                self.path = base / f"run-{secrets.token_hex(6)}"
                self.path.mkdir(mode=0o700)
                if (lock := _try_lock(self.path)) is not None:
                    self._lock = lock
                    return self
        except OSError as error:
            raise HarnessError(f"Cannot create a directory for the run: {error}") from error

    def __exit__(self, *exc_info: object) -> None:
        try:
            _remove(self.path)
        finally:
            os.close(self._lock)

    @property
    def marker(self) -> str:
        """The environment variable that marks a process as this workspace's, whatever its value."""
        return _marker(self.path)

    def annex(self, parent: Path) -> Path:
        """Create the run's second private directory, in `parent`. It is removed with the first. Raises `HarnessError`."""
        folder = parent.absolute() / f"quorate-{self.path.name}"
        try:
            folder.mkdir(mode=0o700)
            (self.path / _ANNEX).symlink_to(folder)
        except OSError as error:
            raise HarnessError(f"Cannot create a directory in {parent}: {error.strerror}.") from error
        return folder

    def record(self, pid: int) -> None:
        """Add a child of this process to the ledger. It must lead its own session, and not be reaped yet."""
        with suppress(psutil.NoSuchProcess), (self.path / _LEDGER).open("a") as ledger:
            ledger.write(f"{pid} {psutil.Process(pid).create_time()!r}\n")


def sweep() -> list[str]:
    """Remove the workspaces of this user's dead harnesses, with their processes. Returns a sentence for each."""
    sentences = []
    for path in sorted(_base().iterdir()):
        if not _NAME.fullmatch(path.name) or (lock := _try_lock(path)) is None:
            continue
        try:
            killed = _remove(path)
            processes = "1 process" if killed == 1 else f"{killed} processes"
            sentences.append(f"Removed {path}, which an earlier run left behind, and killed {processes}.")
        except HarnessError as error:
            sentences.append(str(error))
        finally:
            os.close(lock)
    return sentences


def find_processes(marker: str, value: str | None, sessions: Collection[int]) -> set[psutil.Process]:
    """Return the live processes of these sessions or with this marker, and their relatives.

    A `value` of None matches every value. The caller's own session is never included.
    """
    own_session = os.getsid(0)
    session_of: dict[psutil.Process, int] = {}
    relatives: defaultdict[int, list[psutil.Process]] = defaultdict(list)  # by parent and by session
    pending = []
    for pid in psutil.pids():
        with suppress(psutil.Error, OSError):
            process, session = psutil.Process(pid), os.getsid(pid)
            if session in (0, own_session):
                continue
            session_of[process] = session
            relatives[session].append(process)
            relatives[process.ppid()].append(process)
            if session in sessions or _is_marked(process, marker, value):
                pending.append(process)
    found = set()
    while pending:
        process = pending.pop()
        found.add(process)
        pending += relatives.pop(process.pid, [])
        if not any(other.pid == session_of[process] and is_alive(other) for other in session_of):
            pending += relatives.pop(session_of[process], [])
    return {process for process in found if is_alive(process)}


def kill_processes(find: Callable[[], set[psutil.Process]]) -> int:
    """Kill what `find` returns until nothing is left, and return how many processes that were. Blocks."""
    deadline = time.monotonic() + KILL_TIMEOUT_S
    killed: set[psutil.Process] = set()
    # A dying process loses its environment before it closes its files, so `find` alone would end too early.
    while alive := find() | set(filter(is_alive, killed)):
        if time.monotonic() > deadline:
            pids = sorted(process.pid for process in alive)
            raise HarnessError(f"The processes {pids} still run {KILL_TIMEOUT_S:g} s after SIGKILL.")
        for process in alive:
            with suppress(psutil.Error):
                process.kill()  # psutil checks that the id was not reused
        killed |= alive
        time.sleep(0.01)
    return len(killed)


def is_alive(process: psutil.Process) -> bool:
    """Return whether a thread of the process still exists. A zombie holds no files or ports."""
    try:
        return process.is_running() and (
            process.status() != psutil.STATUS_ZOMBIE or process.num_threads() > 1
        )
    except psutil.Error:
        return False


def _is_marked(process: psutil.Process, marker: str, value: str | None) -> bool:
    environment = process.environ()
    return marker in environment and value in (None, environment[marker])


def _marker(path: Path) -> str:
    # Each workspace has its own variable, so a harness that another harness started passes on both.
    return "QUORATE_" + path.name.replace("-", "_").upper()


def _ledger(path: Path) -> list[tuple[int, float]]:
    """Return the ids and start times of the leaders."""
    entries = []
    with suppress(FileNotFoundError):
        for line in (path / _LEDGER).read_text().splitlines():
            with suppress(ValueError):
                pid, started = line.split()
                entries.append((int(pid), float(started)))
    return entries


def _recorded_sessions(path: Path) -> set[int]:
    """Return the sessions in the ledger whose leaders still exist."""
    sessions = set()
    for pid, started in _ledger(path):
        with suppress(psutil.Error):
            if psutil.Process(pid).create_time() == started:
                sessions.add(pid)
    return sessions


def _remove_faketime_memory(pid: int) -> None:
    """Remove the shared memory that libfaketime leaves when its first process is killed."""
    with suppress(psutil.NoSuchProcess):
        if is_alive(psutil.Process(pid)):  # the id was reused
            return
    for name in (f"faketime_shm_{pid}", f"sem.faketime_sem_{pid}"):
        with suppress(OSError):
            Path("/dev/shm", name).unlink()


def _remove(path: Path) -> int:
    """Remove a workspace that the caller has locked, and return how many processes were killed."""
    try:
        killed = kill_processes(lambda: find_processes(_marker(path), None, _recorded_sessions(path)))
        for pid, _ in _ledger(path):
            _remove_faketime_memory(pid)
        with suppress(FileNotFoundError):
            shutil.rmtree((path / _ANNEX).readlink())
        shutil.rmtree(path)
    except (OSError, HarnessError) as error:
        raise HarnessError(f"Cannot remove {path}: {error}") from error
    return killed


def _try_lock(path: Path) -> int | None:
    """Return a descriptor that holds the directory's lock. None if the directory is locked or gone."""
    try:
        lock = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    except OSError:
        if path.is_dir() and not path.is_symlink():
            raise
        return None
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        path.stat()  # the previous holder may have removed it
    except BlockingIOError, FileNotFoundError:
        os.close(lock)
        return None
    return lock


def _base() -> Path:
    """Return the directory of this user's workspaces, on a disk if possible: in memory, fsync does nothing."""
    temporary = Path(tempfile.gettempdir()).resolve()
    if _is_in_memory(temporary) and os.access("/var/tmp", os.W_OK):
        temporary = Path("/var/tmp").resolve()
    return private_directory(temporary / f"quorate-jepsen-{os.geteuid()}", "TMPDIR")


def private_directory(path: Path, variable: str) -> Path:
    """Create a directory that only this user can use, or check that it is one. `variable` moves it. Raises `HarnessError`."""
    try:
        with suppress(FileExistsError):
            path.mkdir(mode=0o700, parents=True)
        status = path.lstat()
    except OSError as error:
        raise HarnessError(
            f"Cannot create {path}: {error.strerror}. Set {variable} to another place."
        ) from error
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.geteuid() or status.st_mode & 0o077:
        raise HarnessError(f"{path} is not a private directory of this user. Remove it, or set {variable}.")
    return path


def _is_in_memory(path: Path) -> bool:
    mounts = {Path(mount.mountpoint): mount.fstype for mount in psutil.disk_partitions(all=True)}
    return next((mounts[place] for place in (path, *path.parents) if place in mounts), None) == "tmpfs"
