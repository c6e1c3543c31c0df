"""Keeps the troubles that only this node knows in the store, so that an operator who reaches no node sees them too.

The record ends with the node's session. A node on which nothing keeps failing has none, and writes nothing.
Dropped states are left to `drop_record.py`.
"""

from contextlib import suppress
from itertools import islice
from math import inf

from quorate.consensus import Delete, Put, StoreError
from quorate.registry.records.addresses import Address, describe, is_entity
from quorate.registry.records.keys import TROUBLES
from quorate.registry.records.troubles import DROP, OUTBOX, REPEATED, Trouble, encode_troubles
from quorate.registry.routing.outbox_calls import STILL_RUNNING
from quorate.registry.singletons.shards.hangs import look_for_hangs
from quorate.registry.singletons.shards.site import Site
from quorate.registry.state.outbox.rows import Row

LOOK_S = 2.0
RENEW_S = 15.0  # between two writes that only bring the counts up to date, for each ten members
TROUBLES_LIMIT = 20
SENDERS_LIMIT = 100  # that are looked at. Those that have failed for longest come first
STUCK_S = 30.0  # after which a message is a trouble, even if it has failed only once
REFUSED = "refused with "  # before the type of an error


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
        suspects = site.failures.groups or site.post.failing or site.kernel.task_cache.lingering
        if not (suspects or written is None or written[1]):
            return
        if self._writing or (now := site.now()) < self._looked_at + LOOK_S:
            return
        self._looked_at, wall, session = now, site.clock.wall(), site.store.session.id
        look_for_hangs(site.node, site.failures, LOOK_S)
        failures = [one for one in site.failures.troubles(now, wall) if one.kind != DROP]
        troubles = [*failures, *self._of_outboxes(wall)][:TROUBLES_LIMIT]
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

    def _of_outboxes(self, wall: float) -> list[Trouble]:
        found: dict[tuple[str, str], Trouble] = {}
        failing = self._site.post.failing
        for address, sender in islice(failing.items(), SENDERS_LIMIT):
            rows = [sender.rows[number] for number in islice(sender.failed, REPEATED)]
            stuck = [
                row
                for row in rows
                if row.refused
                or row.attempts >= REPEATED
                or (wall > row.saved_at + STUCK_S and row.error != STILL_RUNNING)
            ]
            for row in {row.method: row for row in stuck}.values():
                one = self._undelivered(address, row, more=len(failing) > SENDERS_LIMIT)
                key = one.of, one.method
                found[key] = found[key].joined(one) if key in found else one
        return list(found.values())

    def _undelivered(self, sender: Address, row: Row, *, more: bool) -> Trouble:
        return Trouble(
            OUTBOX,
            self._site.class_of(sender[0]),
            row.method,
            [sender[1] or sender[0]],
            is_entity(sender),
            1,
            more,
            row.attempts,
            row.saved_at,
            0.0,
            REFUSED * row.refused + str(row.error_type),
            f"{REFUSED * row.refused}{row.error_type}: {row.error}",
            f"its receiver {describe(row.to)}",
        )


def renewal_s(site: Site) -> float:
    return RENEW_S * max(1, len(site.directory.members) / 10)


def _outline(troubles: list[Trouble]) -> list[tuple[str, ...]]:
    return sorted((one.kind, one.of, one.method, one.brief) for one in troubles)
