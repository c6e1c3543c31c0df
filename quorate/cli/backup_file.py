"""The file of a backup: a snapshot of the store (`consensus/engines/raft/backup.py`), and then any states outside it.

    MARK, format    if the cluster keeps its states in tables, or on the voters. A release refuses a format that it does not know
    frames          each with its length, and the checksum of all frames so far. It holds a page in msgpack
    an empty frame

In format 1, a page is a `Page` of the tables. In format 2, it is a `replica.Page` of the voters, and the checksum begins with the format.

It is written and read in one pass, a page at a time, so it can be a pipe.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from struct import Struct
from typing import Any, BinaryIO

from crc32c import crc32c

from quorate.consensus import LogCorrupt
from quorate.consensus.engines.raft.backup import Contents, encode_backup, read_backup
from quorate.consensus.engines.sql.bulk import PAGE_BYTES, Page, Pages
from quorate.consensus.raft import Configuration, Snapshot, SnapshotMeta
from quorate.consensus.state.machine import StoreMachine
from quorate.consensus.storage.snapshots import decode_head
from quorate.core import pack, unpack
from quorate.durable.stores import replica
from quorate.durable.stores.transplant import uses_tables

from .failures import CommandFailed

MARK = b"quorate states\0"
OF_TABLES, OF_VOTERS = 1, 2  # formats
FIRST_CHECKSUM = {OF_TABLES: 0, OF_VOTERS: OF_VOTERS}
FRAME = Struct(">QI")

Write = Callable[[bytes], object]


@dataclass(frozen=True, slots=True)
class Backup:
    """A store, and the states from its `tables` or from the replica of its `voters`. Pages can be read once."""

    contents: Contents
    tables: Pages | None = None
    voters: AsyncIterator[replica.Page] | None = None


async def write_backup(write: Write, machine: StoreMachine, pages: Pages | None) -> None:
    data, nobody = machine.snapshot(), Configuration(frozenset({"none"}))
    write(
        encode_backup(Snapshot(SnapshotMeta(machine.applied_index, 1, nobody, crc32c(data), len(data)), data))
    )
    if pages is not None:
        await write_states(write, OF_TABLES, pages)


async def write_states(write: Write, version: int, pages: AsyncIterator[Sequence[object]]) -> None:
    write(MARK + bytes([version]))
    checksum = FIRST_CHECKSUM[version]
    async for page in pages:
        data = pack(list(page))
        checksum = crc32c(data, checksum)
        write(FRAME.pack(len(data), checksum) + data)
    write(FRAME.pack(0, checksum))


class BackupReader:
    def __init__(self, file: BinaryIO, where: str) -> None:
        self._file = file
        self._where = where
        self._ahead = b""

    async def read(self) -> Backup:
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
                    "it lacks the states in the cluster's tables. It was cut short, or made by a `quorate` command that does not know these tables"
                )
            return Backup(contents)
        version = int.from_bytes(self._take(1), "big")
        if version == OF_TABLES:
            return Backup(contents, tables=(Page(*page) async for page in self._pages(version)))
        if version == OF_VOTERS and not uses_tables(contents.machine):
            return Backup(contents, voters=(replica.Page(*page) async for page in self._pages(version)))
        if version > OF_VOTERS:
            raise self._refused(
                f"its states have format {version}, but this version reads formats up to {OF_VOTERS}. Upgrade Quorate"
            )
        raise self._refused("its states are incomplete or damaged")

    async def _pages(self, version: int) -> AsyncIterator[Any]:
        checksum = FIRST_CHECKSUM[version]
        while len(head := self._take(FRAME.size)) == FRAME.size:
            size_bytes, expected = FRAME.unpack(head)
            data = self._take(size_bytes)
            checksum = crc32c(data, checksum)
            if (len(data), checksum) != (size_bytes, expected) or (not data and self._take(1)):
                break
            if not data:
                return
            yield unpack(data, use_list=False)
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
