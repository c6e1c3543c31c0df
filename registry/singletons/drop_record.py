"""Writes this node's dropped states to the cluster's record (`records/drops.py`), and removes the entries that are over.

The first drop of a class and reason is written immediately, because the node may be about to exit. Further ones only bring the
counts up to date, and wait. While no state is dropped, the record does not exist, and no node writes it.
"""

from contextlib import suppress
from math import inf

from quorate.consensus import Delete, Get, KeyValue, Put, StoreError, unchanged
from quorate.core import timeout
from quorate.registry.records.drops import DropEntry, decode_drops, encode_drops, merged, own_entries
from quorate.registry.records.keys import DROPS
from quorate.registry.records.troubles import DROP
from quorate.registry.singletons.shards.site import Site

from .trouble_record import LOOK_S, renewal_s

WRITE_S = 2.0  # for one write, and so the most by which it delays a stop
ATTEMPTS = 10  # of one write, while other nodes change the record


class DropRecord:
    """Call `look` periodically, and `close` after the node's last drop."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._written_count = 0  # of this node's drops
        self._written_groups: set[tuple[str, str, str]] = set()
        self._renew_at = self._retry_at = -inf
        self._writing = False
        self._seen: tuple[KeyValue | None, list[DropEntry]] = None, []
        site.reports.watch_drops(self.look)

    def look(self) -> None:
        site = self._site
        if (
            not self._writing
            and (self._has_news() or self._has_old_entries())
            and site.now() >= self._retry_at
        ):
            self._writing = True
            site.task(self._write_in_background())

    async def close(self) -> None:
        """A node that cannot reach the store now leaves only its log."""
        if self._site.reports.drop_count != self._written_count:
            await self._write()

    def _has_news(self) -> bool:
        site = self._site
        if site.reports.drop_count == self._written_count:
            return False
        return site.now() >= self._renew_at or not self._groups() <= self._written_groups

    def _groups(self) -> set[tuple[str, str, str]]:
        return {key for key in self._site.failures.groups if key[0] == DROP}

    def _has_old_entries(self) -> bool:
        """Only members decide that, because the clock of an operator's computer may be wrong."""
        site = self._site
        if (item := site.store.peek(DROPS).value) is None or site.node.name not in site.directory.members:
            return False
        if item != self._seen[0]:
            self._seen = item, decode_drops(item)
        wall = site.clock.wall()
        return any(one.is_over(wall) for one in self._seen[1])

    async def _write_in_background(self) -> None:
        try:
            is_written = await self._write()
        finally:
            self._writing = False
        if not is_written:
            self._retry_at = self._site.now() + LOOK_S
        elif self._has_news():
            self.look()

    async def _write(self) -> bool:
        site = self._site
        troubles = [one for one in site.failures.troubles(site.now(), site.clock.wall()) if one.kind == DROP]
        count, groups = site.reports.drop_count, self._groups()
        if not await self._store(own_entries(site.node.name, site.node.lowlevel.creation, troubles)):
            return False
        self._written_count, self._written_groups = count, groups
        self._renew_at = site.now() + renewal_s(site)
        return True

    async def _store(self, own: list[DropEntry]) -> bool:
        site = self._site
        item = site.store.peek(DROPS).value
        with suppress(StoreError, TimeoutError):
            async with timeout(site.clock, WRITE_S):
                for _ in range(ATTEMPTS):
                    entries = merged(decode_drops(item), own, site.clock.wall())
                    guard = unchanged(DROPS, 0 if item is None else item.mod_revision)
                    write = Put(DROPS, encode_drops(entries)) if entries else Delete(DROPS)
                    result = await site.store.txn([guard], [write], [Get(DROPS)], urgent=True)
                    if result.succeeded:
                        return True
                    [item] = result.results
                    if not own:  # another node has written, which also removes old entries
                        break
        return False
