"""Tells a copy of a data directory from the original, whose voter may have made promises since.

The empty file `born-<seconds>` has its own time of creation in its name. A copy of it is created later. That does not show in a snapshot
of the volume, in files that are copied over the existing ones, or on a file system without such times.
"""

import re

from quorate.core import Disk
from quorate.core.host.birth_time import birth_s

from .datadir import BIRTHMARK, refused, replace_file

ROUNDING_S = 2  # by which the coarsest file system changes a time when it stores it


def _birthmarks(disk: Disk) -> list[str]:
    return [name for name in disk.list() if re.fullmatch(rf"{BIRTHMARK}[0-9]+", name)]


def copied_birthmarks(disk: Disk) -> list[str]:
    """The files that show that the directory is a copy. Raises `DataDirError`."""
    try:
        births = {name: birth_s(disk.describe(name)) for name in _birthmarks(disk)}
    except OSError as error:
        raise refused(disk, error) from error
    return [
        name
        for name, born_s in births.items()
        if born_s is not None and abs(born_s - int(name.removeprefix(BIRTHMARK))) > ROUNDING_S
    ]


async def mark_as_original(disk: Disk) -> None:
    """From now on, only copies of this directory count as copies. Raises `DataDirError`."""
    try:
        for name in copied_birthmarks(disk):
            disk.remove(name)
        if not _birthmarks(disk):
            await replace_file(disk, BIRTHMARK, b"")
            if (born_s := birth_s(disk.describe(BIRTHMARK))) is None:
                disk.remove(BIRTHMARK)
            else:
                disk.rename(BIRTHMARK, f"{BIRTHMARK}{born_s}")
            await disk.sync_dir()
    except OSError as error:
        raise refused(disk, error) from error
