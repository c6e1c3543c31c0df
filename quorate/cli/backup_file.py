"""The file of a backup: a snapshot of the store (`consensus/engines/raft/backup.py`), and then any states from its tables.

    MARK, VERSION   if the cluster keeps its states in tables. Earlier releases refuse such a file as damaged
    frames          each with its length, and the checksum of all frames so far. It holds a `Page` in msgpack
    an empty frame

It is written and read in one pass, a page at a time, so it can be a pipe.
"""

import asyncio
from collections.abc import Callable
from struct import Struct
from typing import BinaryIO

from crc32c import crc32c

from quorate.consensus import LogCorrupt
from quorate.consensus.engines.raft.backup import Contents, encode_backup, read_backup
from quorate.consensus.engines.sql.bulk import PAGE_BYTES, Page, Pages
from quorate.consensus.raft import Configuration, Snapshot, SnapshotMeta
from quorate.consensus.state.machine import StoreMachine
from quorate.consensus.storage.snapshots import decode_head
from quorate.core import pack, unpack
from quorate.registry.states.transplant import uses_tables

from .failures import CommandFailed

MARK, VERSION = b"quorate states\0", 1
FRAME = Struct(">QI")

Write = Callable[[bytes], object]


async def write_backup(write: Write, machine: StoreMachine, pages: Pages | None) -> None:
    data, nobody = machine.snapshot(), Configuration(frozenset({"none"}))
    write(
        encode_backup(Snapshot(SnapshotMeta(machine.applied_index, 1, nobody, crc32c(data), len(data)), data))
    )
    if pages is None:
        return
    write(MARK + bytes([VERSION]))
    checksum = 0
    async for page in pages:
        data = pack([page.fences, page.parts])
        checksum = crc32c(data, checksum)
        write(FRAME.pack(len(data), checksum) + data)
    write(FRAME.pack(0, checksum))


class BackupReader:
    def __init__(self, file: BinaryIO, where: str) -> None:
        self._file = file
        self._where = where
        self._ahead = b""

    async def read(self) -> tuple[Contents, Pages | None]:
        """Raises as `read_backup`, and `CommandFailed`. So do the pages, so nothing may count before their end."""
        self._ahead = self._file.read(PAGE_BYTES)
        if not self._ahead:
            raise CommandFailed(
                f"{self._where} is empty: `quorate backup` has failed when it was to write it"
            )
        try:
            meta, start = decode_head(self._ahead, self._where)
            data = self._take(start + meta.size_bytes)
        except LogCorrupt:  # `read_backup` finds out why
            data = self._take(PAGE_BYTES)
        mark = self._take(len(MARK))
        contents = await read_backup(data if mark == MARK else data + mark, self._where)
        if not mark:
            if uses_tables(contents.machine):
                raise self._refused(
                    "it lacks the states in the cluster's tables. It was cut short, or made by a version before 0.4.0"
                )
            return contents, None
        if (version := self._take(1)) > bytes([VERSION]):
            raise self._refused(
                f"its states have format {version[0]}, but this version reads format {VERSION}. Upgrade Quorate"
            )
        return contents, self._pages()

    async def _pages(self) -> Pages:
        checksum = 0
        while len(head := self._take(FRAME.size)) == FRAME.size:
            size_bytes, expected = FRAME.unpack(head)
            data = self._take(size_bytes)
            checksum = crc32c(data, checksum)
            if (len(data), checksum) != (size_bytes, expected) or (not data and self._take(1)):
                break
            if not data:
                return
            yield Page(*unpack(data, use_list=False))
            await asyncio.sleep(0)  # for Ctrl-C
        raise self._refused("its states are incomplete or damaged")

    def _take(self, size_bytes: int) -> bytes:
        """A damaged length may be huge, and a read allocates all that it is asked for."""
        chunks, self._ahead = [self._ahead[:size_bytes]], self._ahead[size_bytes:]
        left = size_bytes - len(chunks[0])
        while left > 0 and (chunk := self._file.read(min(left, PAGE_BYTES))):
            chunks.append(chunk)
            left -= len(chunk)
        return b"".join(chunks)

    def _refused(self, why: str) -> CommandFailed:
        return CommandFailed(f"{self._where} cannot be restored: {why}")
