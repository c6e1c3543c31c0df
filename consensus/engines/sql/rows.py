"""The content of a row of the log: a msgpack array of a floor for the revisions (0: none), and the commands."""

from collections.abc import Sequence

import crc32c

from quorate.consensus.errors import StoreStopped
from quorate.core import pack, unpack

from .port import Row

SEAL = b"sealed: "
"""Begins the only command of a row that seals the store. It is no valid command, so versions without seals stop at it too.

No later row is applied, so none is acknowledged. A snapshot after the last row releases the store.
"""


KEEP = b"keep the sessions"
"""The only command of a row that opens an era without ending the sessions (`eras.py`). In a later row of the era, it does nothing.

It is no valid command either, so versions that would end the sessions stop at it.
"""


def batch_of(commands: Sequence[bytes], floor: int = 0) -> tuple[int, bytes]:
    """The mark and the batch of a row."""
    batch = pack((floor, *commands)) if commands or floor else b""
    return crc32c.crc32c(batch), batch


def content_of(row: Row) -> tuple[int, list[bytes]]:
    """The floor and the commands. Raises `StoreStopped`."""
    if crc32c.crc32c(row.batch) != row.mark:
        raise damaged(f"row {row.n} of the log does not match its checksum")
    if not row.batch:
        return 0, []
    floor, *commands = unpack(row.batch)
    return floor, commands


def damaged(what: str) -> StoreStopped:
    return StoreStopped(
        f"the store's tables are damaged: {what}. Stop all nodes, and restore all of these tables from one backup"
    )
