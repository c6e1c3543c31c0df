"""Keeps the troubles that only this node knows in the store, so that an operator who reaches no node sees them too.

The record ends with the node's session. A node on which nothing keeps failing has none, and writes nothing.
Dropped states are left to `drop_record.py`.
"""

from contextlib import suppress
from math import inf

from quorate.consensus import Delete, Put, StoreError
from quorate.registry.records.keys import TROUBLES
from quorate.registry.records.troubles import DROP, Trouble, encode_troubles
from quorate.registry.singletons.shards.hangs import look_for_hangs
from quorate.registry.singletons.shards.site import Site

LOOK_S = 2.0
RENEW_S = 15.0  # between two writes that only bring the counts up to date, for each ten members
TROUBLES_LIMIT = 20


class TroubleRecord:
    """Call `look` periodically."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._key = TROUBLES + site.node.name.encode()
        self._written: tuple[int, list[Trouble]] | None = (0, [])  # with its session; None: not known
        self._looked_at = self._written_at = -inf
        self._writing = False

    def look(self) -> None:
        site, written = self._site, self._written
        storage = site.storage.made
        has_outboxes = storage is not None and storage.failing_outboxes()
        suspects = site.failures.groups or has_outboxes or site.kernel.task_cache.lingering
        if not (suspects or written is None or written[1]):
            return
        if self._writing or (now := site.now()) < self._looked_at + LOOK_S:
            return
        self._looked_at, wall, session = now, site.clock.wall(), site.store.session.id
        look_for_hangs(site.node, site.failures, LOOK_S)
        failures = [one for one in site.failures.troubles(now, wall) if one.kind != DROP]
        troubles = [*failures, *(() if storage is None else storage.troubles(wall))][:TROUBLES_LIMIT]
        if written is not None and not (troubles or written[1]):
            return
        is_new = written is None or (written[0], _outline(written[1])) != (session, _outline(troubles))
        if session and (is_new or now >= self._written_at + renewal_s(site)):
            self._writing, self._written, self._written_at = True, None, now
            site.task(self._write(session, troubles))

    async def _write(self, session: int, troubles: list[Trouble]) -> None:
        write = Put(self._key, encode_troubles(troubles), session) if troubles else Delete(self._key)
        try:
            with suppress(StoreError):  # the next look tries again
                await self._site.store.txn([], [write])
                self._written = session, troubles
        finally:
            self._writing = False


def renewal_s(site: Site) -> float:
    return RENEW_S * max(1, len(site.directory.members) / 10)


def _outline(troubles: list[Trouble]) -> list[tuple[str, ...]]:
    return sorted((one.kind, one.of, one.method, one.brief) for one in troubles)
