"""Notices that another program has written over an SQLite file in WAL mode, as `cp` does. Either of two signs proves that:

* The header has gone back. SQLite neither leaves the WAL mode under a connection, nor lowers a counter there.
* The content has changed without a checkpoint. Nothing else in SQLite writes to the file, and the -shm records each one.

The time of modification only prompts a comparison, so `touch` does no harm.
"""

import logging
import os
import zlib
from pathlib import Path

log = logging.getLogger("quorate.consensus")

HEADER_BYTES = 100
SAMPLE_BYTES = 2 << 20  # at the start of the file, which are read after each checkpoint
# In the header (https://sqlite.org/fileformat.html). The counters are those of changes, and of the schema.
_MODE, _COUNTERS = slice(18, 20), (slice(24, 28), slice(40, 44))
_WAL, _ROLLBACK = b"\2\2", b"\1\1"
# In the -shm (https://sqlite.org/walformat.html). A checkpoint first records how far it will copy, and then that it has.
_SALT, _COPIED, _ATTEMPTED = slice(32, 40), slice(96, 100), slice(128, 132)


class FileContent:
    """What a connection has last seen of its file. `file` and `shm` are descriptors. The methods raise `OSError`."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._header = b""
        self._modified = (0, 0)
        self._checkpoint = b""  # after which the sample was taken
        self._sample: tuple[int, int] | None = None
        self.went_back = False
        self.overwritten = False

    @property
    def has_sample(self) -> bool:
        """False during a checkpoint, and after a crash until the next one."""
        return self._sample is not None

    def is_modified(self, now: os.stat_result) -> bool:
        return (now.st_mtime_ns, now.st_size) != self._modified

    def look(self, file: int, shm: int | None, now: os.stat_result) -> None:
        """Update `overwritten`, which then stays true. `went_back` says that the header proves it."""
        seen, header = self._header, os.pread(file, HEADER_BYTES, 0)
        if seen[_MODE] == _WAL and (header[_MODE] != _WAL or any(header[at] < seen[at] for at in _COUNTERS)):
            self.overwritten = self.went_back = True
        if self.overwritten:
            return
        self._header = header or seen
        checkpoint = _last_checkpoint(shm)
        if checkpoint == self._checkpoint and not self.is_modified(now):
            return
        now, sample = os.fstat(file), _sample_of(file) if checkpoint else None
        if not checkpoint or _last_checkpoint(shm) != checkpoint:
            checkpoint, sample = b"", None
        elif checkpoint == self._checkpoint:
            self.overwritten = sample != self._sample
            if not self.overwritten and now.st_size > SAMPLE_BYTES:
                log.warning(
                    "%s was touched or written to, but not by SQLite. If you have copied a backup over it, stop all of its "
                    "nodes, delete its -wal and -shm, and copy the backup again",
                    self._path,
                )
        self._modified, self._checkpoint, self._sample = (now.st_mtime_ns, now.st_size), checkpoint, sample

    def forget_sample(self) -> None:
        """Call this when the -shm is closed. The next one knows nothing of earlier checkpoints."""
        self._checkpoint, self._sample = b"", None

    def differs_from(self, file: int) -> bool:
        """Whether another file is known to be a database, but no plain copy of this one."""
        if not self._header or not (header := os.pread(file, HEADER_BYTES, 0)):
            return False
        return header != self._header or self._sample not in (None, _sample_of(file))


def has_rollback_mode(file: int) -> bool:
    return os.pread(file, HEADER_BYTES, 0)[_MODE] == _ROLLBACK


def _last_checkpoint(shm: int | None) -> bytes:
    """A value that each checkpoint changes. It is empty while one may be incomplete."""
    index = b"" if shm is None else os.pread(shm, _ATTEMPTED.stop, 0)
    return index[_SALT] + index[_COPIED] if index[_COPIED] == index[_ATTEMPTED] else b""


def _sample_of(file: int) -> tuple[int, int]:
    return os.fstat(file).st_size, zlib.crc32(os.pread(file, SAMPLE_BYTES, 0))
