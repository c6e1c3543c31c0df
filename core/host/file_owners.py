"""Keeps a command that root runs from locking a service out of its own files.

A new file belongs to the user who comes first. If that is an operator with `sudo`, the service can no longer open it. So root
gives a new file to the owner of the data to which it belongs, as SQLite does with a -wal. If there is no such owner yet, the
service's error has the command that cures it.
"""

import os
import shlex
import stat
import sys
from contextlib import suppress
from pathlib import Path


def copy_owner(model: Path, descriptor: int) -> None:
    """As root, give a file or a folder that was just created the owner and the group of `model`, if that is possible."""
    if sys.platform != "win32" and os.geteuid() == 0:
        with suppress(OSError):  # the model is missing, or a container does not allow it
            found = os.stat(model)
            if _is_new(descriptor):
                os.fchown(descriptor, found.st_uid, found.st_gid)


def _is_new(descriptor: int) -> bool:
    """Another user may have put a file of root under the name, which must not be given away."""
    found = os.fstat(descriptor)
    if stat.S_ISDIR(found.st_mode):
        return not os.listdir(descriptor)
    return found.st_size == 0 and found.st_nlink == 1


def chown_advice(own: Path, denied: Path | None = None) -> str:
    """A sentence with the cure if root keeps this user out of `own`, or out of the file `denied` in it. Otherwise ""."""
    if sys.platform != "win32":
        for path in (own, denied or own):
            with suppress(OSError):
                if os.lstat(path).st_uid == 0 and not os.access(path, os.R_OK | os.W_OK):
                    command = f"chown -R {os.geteuid()} {shlex.quote(str(own))}"
                    return (
                        f"{path} belongs to root. If it is meant for this user alone, run `{command}` as root"
                    )
    return ""
