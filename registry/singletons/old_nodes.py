"""Bars and reports the nodes of 0.3.0 or older that join a running cluster. `admission.py` deals with those that were there first.

They cannot be kept out of the store, because each version that they check is also that of 0.4.0. So the members *bar* such a node:
they replace its member record by one without weight. Every leader obeys that, also the old node itself, which writes its record again
only when that changes. Its session stays, because it may hold leases. What it has acquired before, it hands over as in any move.

An old client has a session, but no record. So a newer node without a member record writes `UNLISTED`, and the leader reports a
session that has neither. Nodes of 0.4.0 do both too, but only while the cluster releases partitions. So this module does the same.

A node of 0.6.0 may stay, but it skips the singletons with `partitioned = 64` in the partitions that it owns. A newer leader gives it no such
partition, but one of 0.6.0 does. So that is reported too.
"""

import logging
from contextlib import suppress
from math import inf

from quorate.consensus import Put, SessionInfo, Store, StoreError, unchanged
from quorate.core import DecodeError, ProcessNode
from quorate.registry.records.capabilities import FEW, TOO_OLD
from quorate.registry.records.directory import Directory
from quorate.registry.records.keys import RELEASES, UNLISTED
from quorate.registry.records.members import decode_member, encode_member, member_key
from quorate.registry.routing.transport import SingletonTransport

log = logging.getLogger("quorate.registry")

BRIEF_S = 1.0  # most nodes have their member record by then, and most commands have ended
LOOK_S = 2.0
SUSPECT_S = 1.75  # a call that times out after 5 s is seen for at least 2 s


class OldNodes:
    """Reports each session once."""

    def __init__(
        self, node: ProcessNode, store: Store, directory: Directory, transport: SingletonTransport
    ) -> None:
        self._node, self._store, self._directory, self._transport = node, store, directory, transport
        self._clock = node.runtime.clock
        self._members: set[int] = set()  # the sessions of those that were reported
        self._skipping: set[int] = set()  # the same for members of 0.6.0
        self._unknown: dict[int, float] = {}  # sessions without a record, and since when; inf once reported
        self._suspects: list[SessionInfo] = []  # those of them that have had the time to write one
        self._next_at = -inf
        self._announces = self._searches = self._bars = False

    def look(self) -> None:
        """Call this periodically."""
        session = self._store.session
        if self._directory.too_old:
            self.bar_members()
        if self._directory.with_few:
            self._report_skipping()
        has_partitions = self._directory.partitions or self._directory.released_kinds
        if not (session.valid() and has_partitions and self._store.peek(RELEASES).value):
            self._unknown, self._suspects = {}, []
            return
        if not self._announces and session.age_s() >= BRIEF_S and not self._is_known(self._node.name):
            self._announces = True
            self._transport.task(self._announce(session.id))
        if not self._store.leads():
            self._unknown, self._suspects = {}, []
        elif not self._searches and self._clock.monotonic() >= self._next_at:
            self._searches = True
            self._transport.task(self._search())

    def bar_members(self) -> None:
        """Call this when the members have changed."""
        directory = self._directory
        own = directory.members.get(self._node.name)
        if own is None or own.session != self._store.session.id or own.is_too_old():
            return  # a node that is not admitted must leave the old cluster as it is
        if not self._bars and not all(one.is_barred() for one in directory.too_old.values()):
            self._bars = True
            self._transport.task(self._bar())
        for one in directory.too_old.values():
            if one.session not in self._members:
                log.error(
                    "stop %s, if it still runs. It gets no singletons or entities, and its calls may time out, because it has %s",
                    *(one.node, TOO_OLD),
                )
        self._members = {one.session for one in directory.too_old.values()}

    def _report_skipping(self) -> None:
        old = [one for one in self._directory.members.values() if not one.can(FEW)]
        for one in old:
            if one.session not in self._skipping:
                log.error(
                    "upgrade or stop %s. It has Quorate 0.6.0 or older, so singletons with `partitioned = 64` do not run in the "
                    "shards that it owns. The cluster has %d such singletons, and their saved states are kept",
                    *(one.node, self._directory.with_few.total()),
                )
        self._skipping = {one.session for one in old}

    async def _bar(self) -> None:
        codec = self._node.kernel.codec
        for node in list(self._directory.too_old):
            item = self._store.peek(member_key(node)).value
            with suppress(StoreError, DecodeError):  # the next look tries again
                if (
                    item is not None
                    and (one := decode_member(codec, item)).is_too_old()
                    and not one.is_barred()
                ):
                    put = Put(item.key, encode_member(codec, one.barred()), item.session)
                    await self._store.txn([unchanged(item.key, item.mod_revision)], [put], urgent=True)
        self._bars = False

    def _is_known(self, node: str) -> bool:
        return any(self._store.peek(key).value for key in (member_key(node), UNLISTED + node.encode()))

    async def _announce(self, session: int) -> None:
        with suppress(StoreError):
            await self._store.txn([], [Put(UNLISTED + self._node.name.encode(), b"", session)], urgent=True)
        self._announces = False

    async def _search(self) -> None:
        try:
            self._report_clients(await self._store.sessions())
        except StoreError:
            self._unknown, self._suspects = {}, []
        in_doubt = min(self._unknown.values(), default=inf) < inf
        self._next_at = self._clock.monotonic() + (0 if in_doubt else LOOK_S)
        self._searches = False

    def _report_clients(self, sessions: list[SessionInfo]) -> None:
        """A suspect may be a slow node, so it is reported only when it has ended, or has outlived a lifetime of its session."""
        now, hosts, alive = self._clock.monotonic(), self._directory.hosts, {one.id for one in sessions}
        # A session with a grace is of a newer release, and may outlive its lifetime.
        plain = [one for one in sessions if not one.grace_s]
        unknown = [one for one in plain if not (one.holder in hosts or self._is_known(one.holder))]
        since = self._unknown = {one.id: self._unknown.get(one.id, now) for one in unknown}
        for one in self._suspects:
            if one.id not in alive or now - since.get(one.id, now) > one.ttl_s + 2 * BRIEF_S:
                since[one.id] = inf
                log.warning(
                    "%s has failed at its start, or else its calls to idle entities time out, because it runs %s",
                    *(one.holder, TOO_OLD),
                )
        self._suspects = [one for one in unknown if now - since[one.id] > SUSPECT_S]
