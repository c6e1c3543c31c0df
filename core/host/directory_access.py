"""Keeps other users of the machine from changing the log in a data directory unnoticed.

Usually they cannot write to the directory. But many volumes of Kubernetes have mode 0777 and belong to root, so the node cannot
change that. In such an *exposed* directory, others still cannot write to the node's files, or enter its folders. They can only
add, rename and remove names at the top:

* What they add belongs to them. All names are checked at the start, and each file when it is opened.
* A folder must stay the same while the node runs. Otherwise a part of the log could be led into another one.
* A log or an identity that is missing at the start is noticed as after a fault of the disk.

Root and the group are trusted. Kubernetes (`fsGroup`) and a umask of 002 let the group write.
"""

import errno
import os
import shlex
import stat
import sys
from contextlib import suppress
from pathlib import Path


class DirectoryAccess:
    """The checks for one data directory. They raise `PermissionError`, and begin with `check_all`."""

    def __init__(self, root: Path) -> None:
        self.is_exposed = False
        self._root = root
        self._folders: dict[str, int] = {}  # the inodes of those at the top, by name

    def check_all(self) -> None:
        """Check the directory and, if it is exposed, all names at its top."""
        found = os.stat(self._root)
        if _is_foreign(found):
            raise PermissionError(
                errno.EACCES,
                f"it belongs to another user (id {found.st_uid}), who could change the log. Run this as that user",
            )
        self.is_exposed = sys.platform != "win32" and bool(found.st_mode & stat.S_IWOTH)
        self._folders.clear()
        if self.is_exposed:
            for name in sorted(os.listdir(self._root)):
                self.check_path(name)

    def check_path(self, path: str) -> None:
        """Check the first name of a relative path, if it exists."""
        if not (self.is_exposed and path):
            return
        name = path.partition("/")[0]
        with suppress(FileNotFoundError):
            found = os.lstat(self._root / name)
            self._require_private(name, found)
            if stat.S_ISDIR(found.st_mode) and self._folders.setdefault(name, found.st_ino) != found.st_ino:
                raise PermissionError(errno.EACCES, f"{self._root / name} was replaced while it was in use")

    def check_opened(self, path: str, descriptor: int) -> None:
        """Check a file that was just opened. Its name may have changed since `check_path`."""
        if self.is_exposed:
            self._require_private(path, os.fstat(descriptor))
            self.check_path(path)

    def forget(self, path: str) -> None:
        """Call this when the node itself has given the name to another folder, or to none."""
        self._folders.pop(path, None)

    def _require_private(self, path: str, found: os.stat_result) -> None:
        if _is_foreign(found):
            raise PermissionError(
                errno.EACCES,
                f"all users may write to the directory, and {path!r} in it belongs to another user (id {found.st_uid}). "
                "If that is the node's user, run this as that user. Otherwise, do not trust the directory's content",
            )
        if found.st_mode & stat.S_IWOTH and not stat.S_ISLNK(found.st_mode):
            raise PermissionError(
                errno.EACCES,
                f"all users could change {path!r} in it (mode {stat.S_IMODE(found.st_mode):04o}). If none has, run "
                f"`chmod -R o-w {shlex.quote(str(self._root))}/*`. If the file system keeps no modes, as /mnt/c under WSL, use "
                "another one",
            )


def _is_foreign(found: os.stat_result) -> bool:
    return sys.platform != "win32" and found.st_uid not in (0, os.geteuid())
