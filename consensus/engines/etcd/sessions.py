"""Sessions in etcd, and the nodes that end those of dead nodes.

The keys of a session belong to a lease, so that etcd deletes all of them at one revision. Only the nodes decide when, because
etcd can end leases early: a leader that was paused may end those that its successor has renewed. So leases last for a day, and
are renewed every hour. They expire only if a node died while it opened a session.

A node renews its session by writing its *sign of life* again. All nodes watch the signs of all sessions. When a sign has not
changed for the session's lifetime, by the clock of the node that watches it, that node ends the session:

1. It replaces the sign with a mark, provided that the sign is still the same. Signs are only renewed where there is no mark.
2. It revokes the lease.

The holder counts the lifetime from when it sent its last successful renewal, and the other node from when it saw the result,
which is later. So the lease has ended before the mark is written, and no renewal succeeds afterwards. These are points 1 and 2 of
`quorate.consensus.sessions`, so any successful renewal may resume a session in jeopardy. How long a request takes does not matter, nor
do the clocks of etcd, unless its leader was paused for almost a day.

A restore brings ended sessions back, and may lack keys that their holders rely on. So a renewal also requires that the sign is no older
than the holder's last confirmed one, and that its last transaction is still there. A session resumes only when the node's copy has
reached that renewal, and so any seal, and while etcd is not in doubt (`connection.py`).
"""

import logging
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Final

import grpc
from aetcd import rpc

from quorate.consensus.downtime import Downtime
from quorate.consensus.errors import OutcomeUnknown, SessionLost, StoreError
from quorate.consensus.state import commands
from quorate.consensus.state.commands import CloseSession, OpenSession
from quorate.consensus.state.machine import Outcome, Status
from quorate.consensus.state.terms import terms_in
from quorate.consensus.store import KeyValue, SessionInfo
from quorate.core import Clock, DecodeError, pack, timeout, unpack

from .address import RECORDS
from .connection import Connection
from .mirror import Mirror
from .transactions import SESSIONS, changed_after, overwrite, put, session_key, unchanged

log = logging.getLogger("quorate.consensus")

LEASE_S: Final = 24 * 3600
LEASE_RENEWAL_S: Final = 3600
REPLY_S: Final = 5.0
SIGNS: Final = b"alive/"  # records
TICKETS: Final = b"ticket/"  # records
ALIVE: Final = b"alive"  # a sign without a mark


class Sessions:
    """Opens, renews and ends sessions. `node` is the name of this node."""

    def __init__(
        self, connection: Connection, mirror: Mirror, clock: Clock, prefix: bytes, node: str
    ) -> None:
        self._connection = connection
        self._mirror = mirror
        self._clock = clock
        self._prefix = prefix + RECORDS
        self._node = node
        self._opened = 0  # the last session that was opened here
        self._signed = 0  # etcd's revision of its last confirmed sign
        self._mark = f"ended by {node}".encode()
        self._lease_renewed_at = 0.0
        self._signs: dict[int, tuple[int, float]] = {}  # by session: a revision, and when this node saw it

    def exists(self, session: int) -> bool:
        """Whether this node's copy has this session."""
        return self._mirror.records.get(session_key(session)) is not None

    def is_unproven(self, session: int) -> bool:
        """Whether a session exists, but has not been renewed since this node opened its own."""
        sign = self._mirror.records.get(sign_key(session))
        return sign is not None and (sign.mod_revision < self._opened or sign.value != ALIVE)

    async def carry_out(self, command: bytes, deadline: float) -> tuple[Outcome, float]:
        """Open or close a session for a `SessionKeeper`. Returns the outcome, and when it was first requested. Raises `StoreError`s."""
        match commands.decode(command):
            case OpenSession() as wanted:
                return await self._open(wanted, deadline)
            case CloseSession(session):
                sent_at = self._clock.monotonic()
                if session == self._opened or await self._is_own(session, deadline):
                    await self._revoke(session, deadline)
                return Outcome(Status.DONE, self._mirror.revision), sent_at
        raise AssertionError("sessions in etcd last long enough for busy nodes, and are never prolonged")

    async def renew(self, session: int, kept: Sequence[Any], deadline: float) -> int | None:
        """Write this node's sign of life. Returns its revision, or None if the session is over. Raises `StoreError`s.

        `kept` are the conditions of `Transactions.kept`.
        """
        sign = self._prefix + sign_key(session)
        is_alive = rpc.Compare(result=rpc.Compare.EQUAL, target=rpc.Compare.VALUE, key=sign, value=ALIVE)
        request = rpc.TxnRequest(
            compare=[is_alive, changed_after(sign, self._signed - 1), *kept], success=[overwrite(sign, ALIVE)]
        )
        known = self._connection.revision
        done = await self._connection.write(lambda channel: rpc.KVStub(channel).Txn, request, deadline)
        if not done.succeeded:
            return None
        if done.header.revision <= known:  # the copy would seem to have this renewal already
            self._connection.doubt(f"its revision {known} was used twice")
            raise OutcomeUnknown("the reply to a renewal was odd")
        if session == self._opened:
            self._signed = max(self._signed, done.header.revision)
        return int(done.header.revision + self._connection.origin)

    async def renew_lease(self, session: int) -> None:
        """Renew the lease if an hour has passed. If that fails, the next call does it."""
        now = self._clock.monotonic()
        if now - self._lease_renewed_at < LEASE_RENEWAL_S:
            return
        try:
            async with timeout(self._clock, REPLY_S):
                stream = await self._connection.stream(lambda channel: rpc.LeaseStub(channel).LeaseKeepAlive)
                await stream.write(rpc.LeaseKeepAliveRequest(ID=session))
                await stream.read()
                stream.cancel()
            self._lease_renewed_at = now
        except (grpc.aio.AioRpcError, StoreError, TimeoutError) as error:
            log.debug("the lease of session %d was not renewed yet: %s", session, error)

    def silent(self, now: float, downtime: Downtime) -> list[tuple[int, int]]:
        """The sessions whose sign of life has been the same for their whole lifetime, with its revision, for `end`.

        Each is returned once in a lifetime. Call this regularly.
        """
        late, signs = [], {}
        for info in infos_of(self._mirror.records.range(SESSIONS)):
            item = self._mirror.records.get(sign_key(info.id))
            if item is None:
                continue
            revision, seen_at = self._signs.get(info.id, (0, now))
            if revision != item.mod_revision:
                seen_at = now
            elif now - downtime.counts_from(seen_at, info.grace_s, now) >= info.ttl_s:
                late.append((info.id, revision))
                seen_at = now
            signs[info.id] = item.mod_revision, seen_at
        self._signs = signs
        return late

    async def end(self, session: int, revision: int, deadline: float) -> None:
        """End a session, unless its sign of life has changed since `revision`. Raises `StoreError`s."""
        sign = self._prefix + sign_key(session)
        request = rpc.TxnRequest(
            compare=[unchanged(sign, revision - self._connection.origin)],
            success=[put(sign, self._mark, session)],
            failure=[rpc.RequestOp(request_range=rpc.RangeRequest(key=sign))],
        )
        done = await self._connection.write(lambda channel: rpc.KVStub(channel).Txn, request, deadline)
        # If an earlier copy of this request has arrived, the mark is there already.
        if done.succeeded or any(item.value == self._mark for item in done.responses[0].response_range.kvs):
            log.info("session %d has expired", session)
            await self._revoke(session, deadline)

    async def _open(self, wanted: OpenSession, deadline: float) -> tuple[Outcome, float]:
        """Open a session whose id is the revision of a new ticket, so that ids grow.

        The ticket is used up, so a late copy of the request opens nothing.
        """
        ticket = self._prefix + TICKETS + wanted.holder.encode()
        taken = await self._connection.write(
            lambda channel: rpc.KVStub(channel).Put, rpc.PutRequest(key=ticket), deadline
        )
        session, sent_at = taken.header.revision + self._connection.origin, self._clock.monotonic()
        self._lease_renewed_at = sent_at
        lease = rpc.LeaseGrantRequest(TTL=LEASE_S, ID=session)
        with suppress(OutcomeUnknown):  # without the lease, the next request is refused
            await self._connection.write(lambda channel: rpc.LeaseStub(channel).LeaseGrant, lease, deadline)
        info = SessionInfo(session, wanted.holder, wanted.creation, wanted.ttl_s, terms_in(wanted.dir_id))
        key, sign = self._prefix + session_key(session), self._prefix + sign_key(session)
        request = rpc.TxnRequest(
            compare=[unchanged(ticket, taken.header.revision)],
            success=[
                rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=ticket)),
                put(key, _record(wanted), session),
                put(sign, ALIVE, session),
            ],
            failure=[rpc.RequestOp(request_range=rpc.RangeRequest(key=key))],
        )
        try:
            done = await self._connection.write(lambda channel: rpc.KVStub(channel).Txn, request, deadline)
        except SessionLost as error:
            raise OutcomeUnknown(f"etcd has not granted the lease {session:x}") from error
        revision = done.header.revision
        if not done.succeeded:
            opened = done.responses[0].response_range.kvs  # by an earlier copy of this request
            if not opened:
                await self._revoke(session, deadline)
                raise StoreError("another request for a ticket has arrived late; no session was opened")
            revision = opened[0].mod_revision
        revision += self._connection.origin
        await self._mirror.reached(revision, deadline)
        self._opened, self._signed = session, 0
        return Outcome(Status.DONE, revision, session=session, opened=info), sent_at

    async def _is_own(self, session: int, deadline: float) -> bool:
        """Whether a node of this name holds the session. An id from an earlier start may be that of another etcd."""
        request = rpc.RangeRequest(key=self._prefix + session_key(session))
        found = await self._connection.read(lambda channel: rpc.KVStub(channel).Range, request, deadline)
        return any(
            info.holder == self._node for info in infos_of(self._mirror.read(raw)[1] for raw in found.kvs)
        )

    async def _revoke(self, session: int, deadline: float) -> None:
        request = rpc.LeaseRevokeRequest(ID=session)
        with suppress(SessionLost):  # it has ended already
            await self._connection.write(
                lambda channel: rpc.LeaseStub(channel).LeaseRevoke, request, deadline
            )


def sign_key(session: int) -> bytes:
    """The record of a session's sign of life."""
    return SIGNS + b"%x" % session


def _record(opened: OpenSession) -> bytes:
    return pack([opened.holder, opened.creation, opened.ttl_s, opened.dir_id])


def session_of(key: bytes) -> int | None:
    """The session whose record has this key; None for any other key."""
    found = re.fullmatch(SESSIONS + b"([0-9a-f]+)", key)
    return None if found is None else int(found[1], 16)


def infos_of(records: Iterable[KeyValue]) -> list[SessionInfo]:
    """Read the records of sessions. Others are left out, including those that no node has written."""
    infos = []
    for item in records:
        with suppress(DecodeError):
            if (session := session_of(item.key)) is not None:
                match unpack(item.value):
                    case [str(holder), int(creation), float(ttl_s), bytes(terms), *_]:
                        infos.append(SessionInfo(session, holder, creation, ttl_s, terms_in(terms)))
                    case [str(holder), int(creation), float(ttl_s), *_]:
                        infos.append(SessionInfo(session, holder, creation, ttl_s))
    return infos
