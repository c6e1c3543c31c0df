"""Proves the death of nodes on this machine. Each holds the lock of a file of its own, which only its end releases.

A file that is missing proves nothing. The node's session then expires as with any other store. So it does on Windows,
which has no such locks.
"""

import os
import sys
from collections.abc import Collection
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from pathlib import Path

from quorate.core.runtime.fork_guard import FORK_GUARD
from quorate.core.runtime.lifelines import LIFELINES

if sys.platform != "win32":
    import fcntl

HAS_LOCKS = sys.platform != "win32"


@lru_cache(1024)
def life_of(holder: str, creation: int) -> str:
    """The name of the file for one start of a node."""
    return sha256(f"{holder}/{creation}".encode()).hexdigest()[:24]


class NodeLocks:
    """The files are in a folder beside the `database`, and have its mode."""

    def __init__(self, database: Path) -> None:
        self._database = database
        self._folder = Path(f"{database}-nodes")
        self._own: tuple[str, int] | None = None

    def hold(self, life: str) -> None:
        """Raises `OSError`."""
        if self._own is not None or not HAS_LOCKS:
            return
        self._folder.mkdir(exist_ok=True)
        descriptor = os.open(
            self._folder / life, os.O_RDWR | os.O_CREAT, self._database.stat().st_mode & 0o666
        )
        FORK_GUARD.add(descriptor)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        except OSError:
            os.close(descriptor)
            raise
        LIFELINES.add(descriptor)
        self._own = life, descriptor

    def has_ended(self, life: str) -> bool:
        return self._is_held(life) is False

    def any_held(self) -> bool:
        """Raises `OSError`."""
        return self._folder.is_dir() and any(self._is_held(one.name) for one in self._folder.iterdir())

    def _is_held(self, life: str) -> bool | None:
        """None if that is not known."""
        if not HAS_LOCKS:
            return None
        try:
            descriptor = os.open(f"{self._folder}/{life}", os.O_RDONLY)
        except OSError:
            return None
        try:
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except OSError as error:
            return True if isinstance(error, BlockingIOError) else None
        finally:
            os.close(descriptor)
        return False

    def forget(self, lives: Collection[str]) -> None:
        """Remove the files of those that have ended. They must have no session."""
        for life in filter(self.has_ended, lives):
            with suppress(OSError):
                (self._folder / life).unlink()

    def release(self) -> None:
        if self._own is not None:
            (life, descriptor), self._own = self._own, None
            LIFELINES.discard(descriptor)
            os.close(descriptor)
            with suppress(OSError):
                (self._folder / life).unlink()
