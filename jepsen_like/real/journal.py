"""The journal: one file to which all agents append what they do, and which the harness reads.

Each record is one `write` of a line of JSON. So an agent never waits for the harness, a record survives the death of its
writer, and the order of the file agrees with cause and effect across all nodes. An agent writes before it acts. If SIGKILL
cuts a record short, its action did not happen, and the reader skips it.
"""

import json
import mmap
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

RELEASE_BYTES = 1 << 22  # of records that were read, after which their space is freed

_encode = json.JSONEncoder(separators=(",", ":"), allow_nan=False).encode


class JournalWriter:
    """Appends an agent's records."""

    def __init__(self, path: Path | str) -> None:
        self._file = os.open(path, os.O_WRONLY | os.O_APPEND)

    def write(self, *record: Any) -> None:
        """Append a record. Raises `TypeError` or `ValueError` if it is not JSON, and `OSError`."""
        line = f"\n{_encode(record)}\n".encode()  # the first newline ends a record that was cut short
        if os.write(self._file, line) != len(line):
            raise OSError("the disk with the harness's journal is full")


class JournalReader:
    """Creates the file, and reads the records in the harness."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._file = path.open("x+b", buffering=0)
        self._rest = b""
        self._released = 0

    def read(self) -> Iterator[list[Any]]:
        """Return the records that were completed since the last call."""
        *lines, self._rest = (self._rest + self._file.readall()).split(b"\n")
        records = []
        for line in filter(None, lines):
            with suppress(ValueError):
                records.append(json.loads(line))
        self._release()
        return iter(records)

    def _release(self) -> None:
        """Free the disk space of old records, where the system can, so that a long run does not fill the disk."""
        while self._file.tell() - self._released >= RELEASE_BYTES:
            if sys.platform == "linux":
                with (
                    suppress(OSError),
                    mmap.mmap(self._file.fileno(), RELEASE_BYTES, offset=self._released) as old,
                ):
                    old.madvise(mmap.MADV_REMOVE)
            self._released += RELEASE_BYTES

    def close(self) -> None:
        self._file.close()
