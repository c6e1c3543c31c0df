"""Keeps all partitions running for the clients and hidden nodes of a release before 0.4.0, which cannot start a released one.

Such a client may connect at any time, and only for a moment. So partitions are released only in a cluster with the record `RELEASES`:
one whose entities no earlier release has run, or whose operator has run `quorate states move`.

If an old client joins that cluster, it has a session, but no member record. So a present node without that record writes `UNLISTED`.
While a session stays without either, the leader warns, keeps the record `OLD_CLIENTS`, and all partitions run.

A short script ends before that is certain, and looks like a present node that was killed at its start. So the leader only warns of
the first such session. After a second one, it keeps the record for `REMEMBER_S`.
"""

import logging
from contextlib import suppress
from math import inf

from quorate.consensus import Delete, Put, SessionInfo, StoreError
from quorate.registry.records.keys import HISTORIES, OLD_CLIENTS, PARTITION, RELEASES, UNLISTED
from quorate.registry.records.members import member_key
from quorate.registry.shards.site import Site

log = logging.getLogger("quorate.registry")

BRIEF_S = 1.0  # most nodes have their member record by then, and most commands have ended
LOOK_S = 2.0
FOLLOW_S = 0.25  # instead, while a session is in doubt
SUSPECT_S = 1.75  # a call that times out after 5 s is seen for at least 2 s
REMEMBER_S = 3600.0


def releases_if_new(site: Site) -> list[Put]:
    """What a member writes with its record, and so before it owns a partition."""
    if site.store.peek(RELEASES).value is not None or site.directory.has_old_members():
        return []
    return [] if site.store.peek_range(HISTORIES + PARTITION).value else [Put(RELEASES, b"")]


class OldClients:
    def __init__(self, site: Site) -> None:
        self._site = site
        self._store = site.store
        self._unknown: dict[int, float] = {}  # sessions without a record, and since when
        self._suspects: list[SessionInfo] = []  # those of them that have had the time to write one
        self._left_at = self._kept_until = self._next_at = -inf
        self._announces = self._searches = False

    def look(self) -> None:
        """Call this periodically."""
        site, session = self._site, self._store.session
        has_partitions = site.directory.partitions or site.directory.released_kinds
        if not (session.valid() and has_partitions and self._store.peek(RELEASES).value):
            self._unknown = {}
            return
        if not self._announces and session.age_s() >= BRIEF_S and not self._is_known(site.node.name):
            self._announces = True
            site.task(self._announce(session.id))
        if not self._store.leads() or site.directory.has_old_members():
            self._unknown = {}
        elif not self._searches and site.now() >= self._next_at:
            self._searches = True
            site.task(self._search())

    def _is_known(self, node: str) -> bool:
        return any(self._store.peek(key).value for key in (member_key(node), UNLISTED + node.encode()))

    async def _announce(self, session: int) -> None:
        with suppress(StoreError):
            await self._store.txn(
                [], [Put(UNLISTED + self._site.node.name.encode(), b"", session)], urgent=True
            )
        self._announces = False

    async def _search(self) -> None:
        try:
            sessions, hosts = await self._store.sessions(), self._site.directory.hosts
            self._note_ended({one.id for one in sessions})
            await self._record(
                [one for one in sessions if not (one.holder in hosts or self._is_known(one.holder))]
            )
        except StoreError:
            self._unknown = {}
        in_doubt = self._unknown and self._store.peek(OLD_CLIENTS).value is None
        self._next_at = self._site.now() + (FOLLOW_S if in_doubt else LOOK_S)
        self._searches = False

    def _note_ended(self, alive: set[int]) -> None:
        ended = [one.holder for one in self._suspects if one.id in self._unknown and one.id not in alive]
        if not ended or self._store.peek(OLD_CLIENTS).value is not None:
            return
        now = self._site.now()
        if is_repeated := now < self._left_at + REMEMBER_S:
            self._kept_until = now + REMEMBER_S
        self._left_at = now
        log.warning(
            "%s has either failed at its start, or uses Quorate before 0.4.0, whose calls to idle entities time out. In that "
            "case, upgrade it. %s, all partitions of entities run for an hour",
            *(ended[0], "As this has happened before" if is_repeated else "If this happens again"),
        )

    async def _record(self, unknown: list[SessionInfo]) -> None:
        """A node that has died before its first record loses its session in time."""
        now, recorded = self._site.now(), self._store.peek(OLD_CLIENTS).value is not None
        self._unknown = {one.id: self._unknown.get(one.id, now) for one in unknown}
        self._suspects = [one for one in unknown if now - self._unknown[one.id] > SUSPECT_S]
        old = [one.holder for one in unknown if now - self._unknown[one.id] > one.ttl_s + 2 * BRIEF_S]
        if old and not recorded:
            await self._store.txn([], [Put(OLD_CLIENTS, b"")])
            log.warning(
                "%s seems to use Quorate before 0.4.0, which cannot start an idle partition of entities. So all partitions run "
                "while it is connected, and its first calls may have timed out. Upgrade it",
                old[0],
            )
        elif now < self._kept_until:
            if not recorded:
                await self._store.txn([], [Put(OLD_CLIENTS, b"")])
        elif recorded and not unknown:
            await self._store.txn([], [Delete(OLD_CLIENTS)])
