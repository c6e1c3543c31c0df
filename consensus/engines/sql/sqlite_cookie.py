"""The cookie of the nodes on one SQLite file. It has a file of its own, so no copy or dump of the database contains it.

Only those who may write to the database may read it. They could control the cluster without it.
"""

import os
import shlex
import stat
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path

from quorate.core import CookieError, Entropy
from quorate.core.authentication.cookie import MIN_BYTES, random_cookie
from quorate.core.host.file_owners import copy_owner
from quorate.core.host.real import create_private_file, read_file


def cookie_beside(database: Path, entropy: Entropy) -> bytes:
    """Read the cookie, which is created on first use. Raises `CookieError`."""
    path = Path(f"{database}-cookie")
    try:
        if not path.exists():
            with suppress(FileExistsError):  # another node was first
                create_private_file(path, f"{random_cookie(entropy)}\n".encode(), partial(_share, database))
        cookie = read_file(path).strip()
        is_exposed = path.stat().st_mode & (stat.S_IRGRP | stat.S_IROTH) & ~_readers(database)
    except OSError as error:
        raise CookieError(
            f"the cookie file {path} cannot be used: {error.strerror or error}. Give it the owner, the group and the mode of "
            "the database, or set QUORATE_COOKIE on all nodes"
        ) from error
    if is_exposed and sys.platform != "win32":  # Windows has no such bits
        raise CookieError(
            f"other users can read the cookie. Run `chmod {_readers(database):o} {shlex.quote(str(path))}`"
        )
    if len(cookie) < MIN_BYTES:
        raise CookieError(
            f"the cookie file {path} is damaged. Stop all nodes, and delete it. The next node makes a new one"
        )
    return cookie


def _readers(database: Path) -> int:
    """The mode of the cookie file."""
    mode = database.stat().st_mode
    group = stat.S_IRGRP if mode & stat.S_IWGRP else 0
    others = stat.S_IROTH if mode & stat.S_IWOTH else 0
    return 0o600 | group | others


def _share(database: Path, descriptor: int) -> None:
    """Open the new file to the owner of the database, and to its other writers."""
    copy_owner(database, descriptor)
    if sys.platform != "win32" and (mode := _readers(database)) != 0o600:
        with suppress(OSError):  # this user is not in that group, so the file stays private
            os.fchown(descriptor, -1, database.stat().st_gid)
            os.fchmod(descriptor, mode)
