"""Ties a connection to the three files of an SQLite database, and notices when their names lead to other files.

SQLite goes on writing to a file that was deleted or replaced, while the next process opens another one. So a hold compares the
files after each transaction. On Linux, it also takes locks that belong to a descriptor, and not to the process:

* On the database and its -shm, those of an idle connection. SQLite loses its own when the process closes any descriptor of the
  file, as `shutil.copy` does. Another process would then believe that it is alone, and delete the write-ahead log.
* On the folder, at offsets that stand for the name and the inodes. They outlast the files. So a new process can tell that an
  earlier one still relies on other files, and waits until that has closed them.
"""

import logging
import os
import struct
import sys
import threading
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from .sqlite_content import FileContent, has_rollback_mode

if sys.platform != "win32":
    import fcntl

log = logging.getLogger("quorate.consensus")

F_OFD_GETLK, F_OFD_SETLK = 36, 37  # some builds of Python lack the names
_FLOCK = struct.Struct("hhqqi4x")
# The offset and the length of SQLite's locks (https://sqlite.org/walformat.html). The last two are in the -shm.
SHARED_BYTES, IN_USE_BYTES, WRITER_BYTES = (0x40000002, 510), (128, 1), (120, 1)
SPAN = 1 << 28  # of the offsets in the folder for one name

# Closing a descriptor would cost the other connections of this process their locks. So it is kept while there is a -wal.
_SPARE: dict[int, Path] = {}
_SPARE_LOCK = threading.Lock()


class FileHold:
    """For one connection, and one thread at a time. Its methods raise `OSError`. `inode` is 0 until `take`."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._wal, self._shm = Path(f"{path}-wal"), Path(f"{path}-shm")
        self._aside = Path(f"{path}-wal.replaced")
        self._descriptors: dict[Path, int] = {}
        self._folder: int | None = None
        self._wal_inodes = (0, 0)  # of the -wal and the -shm, while the connection has them open
        self._content = FileContent(path)
        self.inode = 0
        self.wal_bytes = 0

    def is_contested(self) -> bool:
        """Whether another hold has other files than those that have these names now."""
        if self._folder is None and sys.platform == "linux":
            with suppress(PermissionError):  # a folder can be writable, but not readable
                self._folder = os.open(self._path.parent, os.O_RDONLY | os.O_DIRECTORY)
        for path in (self._path, self._wal, self._shm):
            start, own = _span_of(path), _offset_of(path, _inode_of(path))
            others = (start, own - start), (own + 1, start + SPAN - own - 1)
            if any(_holder(self._folder, *one) is not None for one in others):
                return True
        return False

    def take(self) -> None:
        """Call this before the connection is opened."""
        self.inode = self.inode or self._path.stat().st_ino
        self._open(self._path)
        _share(self._folder, _offset_of(self._path, self.inode), 1)

    def has_foreign_wal(self) -> bool:
        """Whether there is a -wal, although the file has never had one. SQLite would apply it, and corrupt the file."""
        with suppress(FileNotFoundError):
            file = self._descriptors.get(self._path)
            return self._wal.stat().st_size > 0 and file is not None and has_rollback_mode(file)
        return False

    def take_wal(self) -> None:
        """Call this after a statement, for which SQLite has opened the -wal."""
        if any(self._wal_inodes):
            return
        wal, shm = _stat_of(self._wal), _stat_of(self._shm)
        if wal is not None and shm is not None:
            inodes = wal.st_ino, shm.st_ino  # Windows may report 0 for a file that is in use
            self._open(self._shm)
            self._wal_inodes = inodes
            _share(self._descriptors.get(self._path), *SHARED_BYTES)
            _share(self._descriptors.get(self._shm), *IN_USE_BYTES)
            for path, inode in zip((self._wal, self._shm), inodes, strict=True):
                _share(self._folder, _offset_of(path, inode), 1)

    def is_modified(self) -> bool:
        """Whether anything has written to the file since `why_lost`, which takes longer than this."""
        file = self._descriptors.get(self._path)
        return file is not None and self._content.is_modified(os.fstat(file))

    def needs_checkpoint(self) -> bool:
        """Whether only after a checkpoint the hold can tell again if the file is overwritten."""
        return self._shm in self._descriptors and not self._content.has_sample

    def why_lost(self) -> str:
        """What has happened to the files, or ""."""
        if not self.inode:
            return ""
        if (now := _stat_of(self._path)) is None or now.st_ino != self.inode:
            return "the file was deleted, moved or replaced"
        if (file := self._descriptors.get(self._path)) is not None:
            self._content.look(file, self._descriptors.get(self._shm), now)
        if self._is_overwritten():
            return "the file was overwritten"
        if not any(self._wal_inodes):
            return ""
        with suppress(FileNotFoundError):
            wal = self._wal.stat()
            if (wal.st_ino, _inode_of(self._shm)) == self._wal_inodes:
                self.wal_bytes = wal.st_size
                return ""
        return "its -wal or -shm was deleted, moved or replaced"

    def writer(self) -> int:
        """The process that has the lock for writing; 0 if that is not known."""
        return max(0, _holder(self._descriptors.get(self._shm), *WRITER_BYTES) or 0)

    # After the files were lost

    def keep_others_out(self) -> None:
        _share(self._folder, _span_of(self._path), SPAN)

    def may_checkpoint(self) -> bool:
        """Whether the open -wal still continues the open file, wherever they are now."""
        with suppress(FileNotFoundError):
            wal = self._wal.stat()
            if wal.st_size and wal.st_ino != self._wal_inodes[0] and _inode_of(self._path) == self.inode:
                return False  # another program has continued the file
        if _inode_of(self._path) == self.inode and _inode_of(self._aside) == self._wal_inodes[0]:
            return False  # another hold has found the file overwritten
        return not self._content.overwritten

    def set_wal_aside(self) -> None:
        """If another database has the file's name, keep the next process from applying this -wal to it."""
        if not self._descriptors or _inode_of(self._wal) != self._wal_inodes[0]:
            return
        if _inode_of(self._path) == self.inode:
            other = self._is_overwritten()
        else:
            with self._path.open("rb") as file:
                other = self._content.differs_from(file.fileno())  # a plain copy needs the -wal
        if other:
            aside = self._wal.replace(self._aside)
            log.warning(
                "%s was replaced, so the -wal of the earlier file was renamed to %s", self._path, aside
            )

    # The end

    def release_wal(self) -> None:
        """Call this before the connection is closed. Otherwise SQLite leaves the -wal as it is."""
        self._wal_inodes, self.wal_bytes = (0, 0), 0
        self._content.forget_sample()
        for path in (self._wal, self._shm):
            _unlock(self._folder, _span_of(path), SPAN)
        _unlock(self._descriptors.get(self._path))
        self._put_back(self._shm)

    def release(self) -> None:
        self.release_wal()
        self._put_back(self._path)
        _unlock(self._folder)
        self.abandon()
        close_spares()

    def abandon(self) -> None:
        """Close the descriptors without unlocking them. A forked child shares their locks with its parent."""
        for descriptor in (self._folder, *self._descriptors.values()):
            if descriptor is not None:
                os.close(descriptor)
        self._folder, self._descriptors, self._content = None, {}, FileContent(self._path)

    def _is_overwritten(self) -> bool:
        """If there is another -shm, a change may also be from a checkpoint that this one does not record."""
        content = self._content
        return content.went_back or (content.overwritten and _inode_of(self._shm) == self._wal_inodes[1])

    def _open(self, path: Path) -> None:
        if path not in self._descriptors and sys.platform != "win32":  # there, open files cannot be deleted
            with _SPARE_LOCK:
                here = path.stat()
                spare = next((one for one in _SPARE if os.path.samestat(os.fstat(one), here)), None)
                self._descriptors[path] = os.open(path, os.O_RDONLY) if spare is None else spare
                _SPARE.pop(self._descriptors[path], None)

    def _put_back(self, path: Path) -> None:
        if (descriptor := self._descriptors.pop(path, None)) is not None:
            _unlock(descriptor)
            with _SPARE_LOCK:
                _SPARE[descriptor] = self._wal


def close_spares(*, forked: bool = False) -> None:
    """Close those of files without a connection. A forked child has no locks to lose, and must not share its parent's."""
    with _SPARE_LOCK:
        for descriptor, wal in list(_SPARE.items()):
            with suppress(OSError):
                if forked or not _inode_of(wal) or not os.fstat(descriptor).st_nlink:
                    del _SPARE[descriptor]
                    os.close(descriptor)


def _stat_of(path: Path) -> os.stat_result | None:
    try:
        return path.stat()
    except FileNotFoundError, NotADirectoryError:
        return None


def _inode_of(path: Path) -> int:
    return 0 if (found := _stat_of(path)) is None else found.st_ino


def _span_of(path: Path) -> int:
    return int.from_bytes(sha256(os.fsencode(path.name)).digest()[:4]) * SPAN


def _offset_of(path: Path, inode: int) -> int:
    """It is never at an end of the span, because a length of 0 means all that follows."""
    return _span_of(path) + 1 + inode % (SPAN - 2)


def _share(descriptor: int | None, offset: int, length: int) -> None:
    if descriptor is not None:
        _control(descriptor, F_OFD_SETLK, fcntl.F_RDLCK, offset, length)


def _unlock(descriptor: int | None, offset: int = 0, length: int = 0) -> None:
    if descriptor is not None:
        _control(descriptor, F_OFD_SETLK, fcntl.F_UNLCK, offset, length)


def _holder(descriptor: int | None, offset: int, length: int) -> int | None:
    """The process of another lock on these bytes, or -1 if that belongs to a descriptor. None if there is no such lock."""
    if descriptor is None or not (found := _control(descriptor, F_OFD_GETLK, fcntl.F_WRLCK, offset, length)):
        return None
    return None if found[0] == fcntl.F_UNLCK else found[-1]


def _control(descriptor: int, command: int, kind: int, offset: int, length: int) -> tuple[int, ...]:
    """Returns the fields of a `struct flock`, or none if the system lacks such locks."""
    if sys.platform == "linux":
        with suppress(OSError):
            asked = _FLOCK.pack(kind, os.SEEK_SET, offset, length, 0)
            return _FLOCK.unpack(fcntl.fcntl(descriptor, command, asked))
    return ()
