"""Keeps other processes from deleting the write-ahead log of an SQLite file, and notices if it is gone.

The last connection deletes that log when it closes. It knows of others by their POSIX locks, which a process loses when it
closes any descriptor of the file, as `shutil.copy` does. On Linux, a lock that belongs to one descriptor outlasts that.
"""

import fcntl
import os
import struct
import sys
import threading
from contextlib import suppress
from pathlib import Path

F_OFD_SETLK = 37  # some builds of Python lack the name
SHARED_BYTES = (0x40000002, 510)  # the offset and the length of what SQLite's readers lock

# Closing a descriptor would cost the application's own connections their locks. So it is kept while there are any.
_SPARE: dict[int, Path] = {}
_SPARE_LOCK = threading.Lock()


class WalHold:
    """For one connection, from its first statement until it closes."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._inodes: tuple[int, ...] = ()
        self._descriptor: int | None = None

    def is_intact(self) -> bool:
        return not self._inodes or self._inodes == _inodes_beside(self._path)

    def take(self) -> None:
        if self._inodes:
            return
        self._inodes = _inodes_beside(self._path)
        if self._inodes and sys.platform == "linux":
            with _SPARE_LOCK, suppress(OSError):
                here = self._path.stat()
                spare = next((one for one in _SPARE if os.path.samestat(os.fstat(one), here)), None)
                self._descriptor = os.open(self._path, os.O_RDONLY) if spare is None else spare
                _SPARE.pop(self._descriptor, None)
                _lock(self._descriptor, fcntl.F_RDLCK)

    def release(self) -> None:
        descriptor, self._descriptor, self._inodes = self._descriptor, None, ()
        if descriptor is not None:
            with _SPARE_LOCK, suppress(OSError):
                _SPARE[descriptor] = self._path
                _lock(descriptor, fcntl.F_UNLCK)


def close_spares(*, forked: bool = False) -> None:
    """Close those of files without a connection. A forked child has no locks to lose, and must not share its parent's."""
    with _SPARE_LOCK:
        for descriptor, path in list(_SPARE.items()):
            if forked or not _inodes_beside(path):
                del _SPARE[descriptor]
                os.close(descriptor)


def _inodes_beside(path: Path) -> tuple[int, ...]:
    try:
        return os.stat(f"{path}-wal").st_ino, os.stat(f"{path}-shm").st_ino
    except OSError:
        return ()


def _lock(descriptor: int, kind: int) -> None:
    fcntl.fcntl(descriptor, F_OFD_SETLK, struct.pack("hhqqi4x", kind, os.SEEK_SET, *SHARED_BYTES, 0))
