"""Fills a state store with copies of real entities, much faster than calls could.

A copy gets the stored parts of its original, and a hint in the same page. The owners write all other records themselves, for the
originals. Fences stay as they are, so the owners do not notice the copies.
"""

import asyncio
import secrets
import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress

import asyncpg
from crc32c import crc32c

from quorate import Node
from quorate.durable.reminders.pages import FAR_LIMIT, is_page
from quorate.registry.records.keys import annex_of, encode_name, entities_partition, sized
lazy from quorate.durable.hosting.node_storage import node_storage
lazy from quorate.durable.stores import replica
lazy from quorate.durable.stores.hints import DUE, FRONT
lazy from quorate.durable.stores.port import StateWrite

from .worker import LIMIT_S, for_each

ORIGINALS = FAR_LIMIT + 1  # in a partition, so that its owner moves their hints to a page
LOOK_S = 0.1
READERS = 32

States = Mapping[bytes, Mapping[bytes, bytes]]


class Copier:
    """`kind` is the exported name of the class. Its originals all have a reminder for the same time.

    It writes directly to the PostgreSQL at `url`, or to the `replicas` of all voters. Without either, it uses the node's state store.
    """

    def __init__(self, node: Node, kind: str, url: str = "", replicas: Sequence[str] = ()) -> None:
        self._kind, self._url, self._replicas = kind, url, replicas
        self._writing = asyncio.Lock()
        self._home = node_storage(node.singletons).stores.homes.present()

    async def copy(self, original: int, copies: Sequence[int]) -> None:
        """All keys are of one partition."""
        key, keys, states = encode_name(original), list(map(encode_name, copies)), self._home.states
        owner = entities_partition(self._kind, key)
        async with asyncio.timeout(LIMIT_S):
            page = await self._page_of(owner)
            parts, hints = await states.load(owner, key), await states.load(annex_of(owner), page)
            due = parts[DUE]
            pages = {page: {due + one: hints[due + key] for one in keys}}
            await self._write({annex_of(owner): pages, owner: dict.fromkeys(keys, parts)})

    async def copy_near(self, partitions: Sequence[Sequence[int]]) -> None:
        """Copy the first key of each partition to its others, with hints in the front. Only the next owner reads those."""
        owners: dict[bytes, States] = {}

        async def add(number: int) -> None:
            key, *keys = map(encode_name, partitions[number])
            parts = await self._home.states.load(owner := entities_partition(self._kind, key), key)
            owners[owner] = {FRONT: dict.fromkeys(keys, parts[DUE]), **dict.fromkeys(keys, parts)}

        await for_each(add, range(len(partitions)), READERS)
        await self._write(owners)

    async def _page_of(self, owner: bytes) -> bytes:
        """Wait until the owner has moved all its hints to a page."""
        while True:
            with suppress(OSError):  # the voters refuse a read during a write
                if not (front := await self._home.states.load(owner, FRONT)):
                    raise RuntimeError("this cluster does not keep reminders in its state store")
                if all(map(is_page, front)):
                    (page,) = front
                    return page
            await asyncio.sleep(LOOK_S)

    async def _write(self, owners: Mapping[bytes, States]) -> None:
        if self._url:
            await _add_to_postgres(self._url, owners)
        elif self._replicas:
            async with self._writing:
                await asyncio.to_thread(_add_to_replicas, self._replicas, owners)
        else:
            for owner, states in owners.items():
                await self._save(owner, states)

    async def _save(self, owner: bytes, states: States) -> None:
        while True:
            fence, save_all = await self._home.states.fence(owner), self._home.save_all
            assert fence is not None
            assert save_all is not None
            if all(await save_all([StateWrite(owner, fence, fence, states)])):
                return


def _rows(owners: Mapping[bytes, States]) -> Iterator[tuple[bytes, bytes, bytes, bytes]]:
    for owner, states in owners.items():
        for key, parts in states.items():
            for part, value in parts.items():
                yield owner, key, part, value


async def _add_to_postgres(url: str, owners: Mapping[bytes, States]) -> None:
    """Consecutive ids touch few pages of their index."""
    rows = ((*row, f"{number:032x}") for number, row in enumerate(_rows(owners), secrets.randbits(127)))
    database = await asyncpg.connect(url)
    try:
        await database.copy_records_to_table("quorate_parts", records=rows)
    finally:
        await database.close()


def _add_to_replicas(files: Sequence[str], owners: Mapping[bytes, States]) -> None:
    """The voters' journal would take minutes. A voter verifies all checksums when it restarts."""
    values = ((sized(owner) + sized(key) + part, value) for owner, key, part, value in _rows(owners))
    rows = [(key, crc32c(value, crc32c(key, len(key))), value) for key, value in values]
    crcs = sum(crc for _, crc, _ in rows)
    for file in files:
        with closing(sqlite3.connect(file, timeout=LIMIT_S)) as database, database:
            database.executescript("PRAGMA synchronous = OFF; BEGIN IMMEDIATE")
            mark = replica.read_mark(database, None)
            (trigger,) = database.execute("SELECT sql FROM sqlite_master WHERE name = 'row_added'").fetchone()
            database.execute("DROP TRIGGER row_added")
            database.executemany("INSERT INTO rows (key, crc, value) VALUES (?, ?, ?)", rows)
            database.execute("UPDATE total SET crcs = crcs + ?", (crcs,))
            database.execute(trigger)
            replica.write_mark(database, mark)
