"""The `etcd` engine: the `Store` port on an etcd cluster.

etcd is the authority over keys and their revisions. This node has a copy of them (`mirror.py`). The nodes themselves end the
sessions of dead ones (`sessions.py`). Transactions are carried out once (`transactions.py`). The node that has the record
`leader` runs the controllers.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import replace
from typing import Final
from zlib import crc32

from aetcd import rpc

from quorate.consensus.capabilities import Capabilities
from quorate.consensus.endings import Endings
from quorate.consensus.errors import (
    NoQuorum,
    OutcomeUnknown,
    Overloaded,
    SessionLost,
    StoreError,
    StoreStopped,
)
from quorate.consensus.seal import Sealed
from quorate.consensus.session_keeper import Holder, SessionKeeper
from quorate.consensus.state import commands
from quorate.consensus.state.commands import Request
from quorate.consensus.state.keyspace import successor
from quorate.consensus.state.machine import Outcome
from quorate.consensus.store import (
    NO_SESSION,
    Cached,
    Compare,
    Event,
    KeyRange,
    KeyValue,
    Op,
    Put,
    Session,
    SessionInfo,
    StoreStatus,
    Timing,
    TxnResult,
    Watch,
)
from quorate.consensus.watches import Freshness, Subscribers, Watches
from quorate.core import BackgroundTasks, Clock, Entropy, Timer, timeout
from quorate.core.host.hurry import Hurry

from .address import KEYS, RECORDS, EtcdAddress
from .connection import Compacted, Connection
from .groups import Groups
from .lease_cost import warn_of_lease_cost
from .mirror import Mirror
from .sessions import Sessions, infos_of, session_of
from .transactions import SESSIONS, Transactions, Txn, exists, put, session_key, unchanged

log = logging.getLogger("quorate.consensus")

CALLERS: Final = 100  # that talk to etcd at the same time. Urgent ones do not count
ELECT_S: Final = 0.2  # after a leader has gone, before another node takes over
SESSION_S: Final = 5.0  # sessions last at least so long, because etcd may need 3 s to elect a leader
LEADER: Final = b"leader"  # a record


class EtcdStore:
    """One node's `Store` on an etcd cluster."""

    def __init__(
        self, *, holder: Holder, address: EtcdAddress, clock: Clock, entropy: Entropy, timing: Timing
    ) -> None:
        if timing.session_ttl_s < SESSION_S:
            # Warn only if the difference is large, as with the preset `local`.
            log.log(
                logging.WARNING if timing.session_ttl_s < SESSION_S / 2 else logging.INFO,
                "%s: with etcd, a dead node is noticed after %g s instead of %g s, because shorter sessions would end "
                "while etcd elects a leader",
                holder.name,
                SESSION_S,
                timing.session_ttl_s,
            )
            timing = replace(timing, session_ttl_s=SESSION_S)
        self.capabilities = Capabilities(link_patience_s=timing.busy_ttl_s)
        self._name = holder.name
        self._prefix = address.prefix
        self._clock = clock
        self._timing = timing
        self._hurry = Hurry(clock, tick=self._tick, urgent=self._awaits_reply)
        self._tasks = BackgroundTasks(asyncio.get_running_loop(), start=self._hurry.start)
        self._watches = Watches()
        self._leader_subscribers = Subscribers()
        self._failure_subscribers = Subscribers()
        self._freshness = Freshness()
        first = crc32(holder.name.encode())  # not all nodes begin with the same member
        self._connection = Connection(address, clock, timing.election_s * 2, first)
        self._members = address.members
        self._mirror = Mirror(
            self._connection, clock, address.prefix, timing.session_ttl_s / 2, self._changed
        )
        self._groups = Groups(self._connection, clock, self._tasks.start)
        self._transactions = Transactions(self._connection, self._mirror, address.prefix, self._groups)
        self._sessions = Sessions(self._connection, self._mirror, clock, address.prefix, holder.name)
        self._leader: str | None = None
        self._no_leader_since = clock.monotonic()
        self._steps_down = False  # until another node leads, or there is none
        self._turns = asyncio.Semaphore(CALLERS)
        self._keepalives = 0
        self._electing = False
        self._stopped = False
        self._failure: StoreStopped | None = None
        self._timer: Timer | None = None
        self._keeper = SessionKeeper(
            holder=holder,
            timing=timing,
            clock=clock,
            hurry=self._hurry,
            entropy=entropy,
            write=self._carry_out,
            keep_alive=self._keep_alive,
            exists=self._sessions.exists,
        )
        self._keeper.session.subscribe_pauses(lambda *_: self._look_for_leader())
        self.endings = Endings(clock)
        self.session.subscribe(self.endings.session_changed)
        self._tasks.start(self._follow())
        if address.user or address.cert:
            self._tasks.start(self._check_login(address.user))
        self._tick()

    # The port

    @property
    def session(self) -> Session:
        return self._keeper.session

    async def txn(
        self,
        if_: Sequence[Compare],
        then: Sequence[Op],
        else_: Sequence[Op] = (),
        *,
        timeout_s: float | None = None,
        urgent: bool = False,
    ) -> TxnResult:
        self._check_running()
        txn = Txn(tuple(if_), tuple(then), tuple(else_))
        packed = commands.pack_txn(txn.if_, txn.then, txn.else_)  # the limits are those of all engines
        commands.require_once(packed)
        commands.encode(Request(NO_SESSION, 0, 0, packed))
        deadline = self._deadline(timeout_s)
        while True:
            await self._until_session(deadline)
            async with nullcontext() if urgent else self._turn(deadline):
                session = self.session.id
                if session == NO_SESSION:
                    continue
                try:
                    result = await self._transactions.run(txn, session, deadline, urgent=urgent)
                except SessionLost:
                    named = {op.session for op in (*then, *else_) if isinstance(op, Put)} - {NO_SESSION}
                    if named <= {session}:
                        self._keeper.refused(session)
                    if named:
                        raise
                    continue  # nothing happened, so repeat it under the next session
                # The caller must find what it wrote in this node's copy.
                await self._mirror.reached(result.revision, deadline)
                return result

    async def get(self, key: bytes, *, timeout_s: float | None = None) -> KeyValue | None:
        self._check_running()
        request, deadline = rpc.RangeRequest(key=self._prefix + KEYS + key), self._deadline(timeout_s)
        async with self._turn(deadline):
            found = await self._connection.read(lambda channel: rpc.KVStub(channel).Range, request, deadline)
        return self._mirror.read(found.kvs[0])[1] if found.kvs else None

    async def range(self, prefix: bytes, *, timeout_s: float | None = None) -> KeyRange:
        self._check_running()
        deadline = self._deadline(timeout_s)
        async with self._turn(deadline):
            return await self._mirror.range(KEYS + prefix, deadline)

    async def get_all(
        self, keys: Sequence[bytes], *, timeout_s: float | None = None
    ) -> list[KeyValue | None]:
        self._check_running()
        reads = [rpc.RequestOp(request_range=rpc.RangeRequest(key=self._prefix + KEYS + key)) for key in keys]
        request, deadline = rpc.TxnRequest(success=reads), self._deadline(timeout_s)
        async with self._turn(deadline):
            reply = await self._connection.read(lambda channel: rpc.KVStub(channel).Txn, request, deadline)
        found = [one.response_range.kvs for one in reply.responses]
        items = [self._mirror.read(raw[0])[1] if raw else None for raw in found]
        try:
            for item in filter(None, items):
                await self._mirror.reached(item.mod_revision, deadline)
        except OutcomeUnknown:
            raise NoQuorum("this node's copy does not follow etcd; nothing was changed") from None
        return items

    async def ranges(self, prefixes: Sequence[bytes], *, timeout_s: float | None = None) -> list[KeyRange]:
        self._check_running()
        deadline = self._deadline(timeout_s)
        async with self._turn(deadline):
            while True:
                first = await self._mirror.range(KEYS + prefixes[0], deadline)
                with suppress(Compacted):
                    rest = [
                        await self._mirror.range(KEYS + one, deadline, first.revision) for one in prefixes[1:]
                    ]
                    return [first, *rest]

    async def count(self, prefix: bytes, *, timeout_s: float | None = None) -> int:
        self._check_running()
        first = self._prefix + KEYS + prefix
        request = rpc.RangeRequest(key=first, range_end=successor(first), count_only=True)
        deadline = self._deadline(timeout_s)
        async with self._turn(deadline):
            found = await self._connection.read(lambda channel: rpc.KVStub(channel).Range, request, deadline)
        return int(found.count)

    async def page(
        self, prefix: bytes, after: bytes, limit: int, *, timeout_s: float | None = None
    ) -> list[KeyValue]:
        self._check_running()
        root = self._prefix + KEYS
        first = prefix if not after or after < prefix else after + b"\0"  # the next key after it
        request = rpc.RangeRequest(key=root + first, range_end=successor(root + prefix), limit=limit)
        deadline = self._deadline(timeout_s)
        async with self._turn(deadline):
            found = await self._connection.read(
                lambda channel: rpc.KVStub(channel).Range, request, deadline, large=True
            )
        return [self._mirror.read(raw)[1] for raw in found.kvs]

    async def sessions(self, *, timeout_s: float | None = None) -> list[SessionInfo]:
        self._check_running()
        found = await self._mirror.range(RECORDS + SESSIONS, self._deadline(timeout_s))
        return sorted(infos_of(found), key=lambda info: info.id)

    def peek_sessions(self) -> list[SessionInfo]:
        """The sessions in this node's copy, sorted by id."""
        return sorted(infos_of(self._mirror.records.range(SESSIONS)), key=lambda info: info.id)

    def age_s(self) -> float:
        self._freshness.applied(self._mirror.revision)
        return self._freshness.age_s(self._clock.monotonic())

    def peek(self, key: bytes) -> Cached[KeyValue | None]:
        return Cached(self._mirror.keys.get(key), self.age_s())

    def peek_range(self, prefix: bytes) -> Cached[list[KeyValue]]:
        return Cached(self._mirror.keys.range(prefix), self.age_s())

    def watch(self, prefix: bytes, callback: Callable[[Sequence[Event]], None]) -> Watch:
        return self._watches.add(prefix, callback, self._mirror.revision)

    def awaits_renewal(self, session: int) -> bool:
        return self.session.valid() and self._sessions.is_unproven(session)

    def leads(self) -> bool:
        item = self._leader_record()
        return item is not None and item.session == self.session.id

    def subscribe_leader(self, callback: Callable[[str | None], None]) -> Watch:
        return self._leader_subscribers.add(callback)

    async def transfer_leadership(self) -> bool:
        item = self._mirror.records.get(LEADER)
        if item is None or not self.leads():
            return False
        self._steps_down = True
        deadline = self._clock.monotonic() + self._timing.request_s
        key = self._prefix + RECORDS + LEADER
        request = rpc.TxnRequest(
            compare=[unchanged(key, item.mod_revision - self._connection.origin)],
            success=[rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key))],
        )
        changed = asyncio.Event()
        watch = self.subscribe_leader(
            lambda leader: changed.set() if leader not in (None, self._name) else None
        )
        try:
            await self._connection.write(lambda channel: rpc.KVStub(channel).Txn, request, deadline)
            async with timeout(self._clock, self._timing.election_s * 2):
                await changed.wait()
            return True
        except StoreError, TimeoutError:
            return False
        finally:
            watch.cancel()
            self._steps_down = False

    def subscribe_failure(self, callback: Callable[[Exception], None]) -> Watch:
        return self._failure_subscribers.add(callback)

    def why_no_majority(self) -> str | None:
        """The last problem with etcd, as a text for users; None if there was none."""
        return self._connection.problem or None

    def why_restart(self) -> str:
        """The present problem that only a restart can cure, or ""."""
        return self._connection.why_restart

    def seen_revision(self) -> int:
        return self._mirror.revision

    def status(self) -> StoreStatus:
        """See the port. `voters` are the members of etcd that this node knows."""
        revision = self._mirror.revision
        return StoreStatus(
            engine="etcd",
            role="stopped" if self._stopped else "leader" if self.leads() else "member",
            leader=self._leader,
            term=self._connection.term,
            commit_index=revision,
            applied_index=revision,
            revision=revision,
            keys=len(self._mirror.keys),
            session=self._keeper.session.peek(),
            voters=self._members,
        )

    def withhold_proofs(self) -> None:
        """Let nobody prove this node's death, so that its session has to expire. Call it in the turn that has made the store."""
        self._keeper.leaves_proofs = False

    @property
    def timing(self) -> Timing:
        return self._timing

    def end_grace(self) -> None:
        """See `SessionKeeper`."""
        self._keeper.end_grace()

    def session_ended(self, session: int) -> None:
        """Another node has shown that this node's session has ended."""
        self._keeper.refused(session)

    async def close(self) -> None:
        if self._stopped:
            return
        self._connection.closing = True
        await self._keeper.close()
        await self._connection.wait_for_replies()
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
        self._groups.close()
        await self._tasks.close()
        self._keeper.stopped()
        await self._connection.close()

    # Requests

    def _check_running(self) -> None:
        if self._stopped:
            raise StoreStopped("the store has stopped; nothing happened")
        if self._failure is not None:
            raise StoreStopped(str(self._failure))
        self._connection.check()

    def _deadline(self, timeout_s: float | None) -> float:
        return self._clock.monotonic() + (self._timing.request_s if timeout_s is None else timeout_s)

    @asynccontextmanager
    async def _turn(self, deadline: float) -> AsyncIterator[None]:
        """Limit the callers that talk to etcd at the same time, so that renewals of the session are never delayed."""
        try:
            async with timeout(self._clock, max(0.0, deadline - self._clock.monotonic())):
                await self._turns.acquire()
        except TimeoutError:
            if not self.session.valid():
                raise NoQuorum("etcd does not reply; nothing happened") from None
            raise Overloaded(
                "too many requests of this node are waiting for etcd; nothing happened, slow down"
            ) from None
        try:
            yield
        finally:
            self._turns.release()

    async def _until_session(self, deadline: float) -> None:
        """Wait until this node has a session. Without one, it may be cut off, and others may act in its place."""
        if self.session.valid():
            return
        opened = asyncio.Event()
        watch = self.session.subscribe(lambda _, now: opened.set() if now else None)
        pauses = self._keeper.session.subscribe_pauses(lambda _, paused: None if paused else opened.set())
        try:
            async with timeout(self._clock, max(0.0, deadline - self._clock.monotonic())):
                await opened.wait()
        except TimeoutError:
            problem = self._connection.problem or "etcd has not replied yet"
            raise NoQuorum(f"nothing happened, because this node has no session in etcd: {problem}") from None
        finally:
            watch.cancel()
            pauses.cancel()

    # The copy

    async def _follow(self) -> None:
        """Keep the copy up to date. If that fails, this node no longer sees what it loses, so it gives everything up."""
        try:
            await self._mirror.run()
        except Sealed as sealed:
            self._failure = sealed
        except Exception as error:
            log.exception("%s: the store has stopped", self._name)
            self._failure = StoreStopped(
                f"this node's store has stopped because of an internal error ({error!r}). Report it, and restart the node"
            )
        self._keeper.stopped()
        self._failure_subscribers.tell(self._failure)

    def _changed(self, records: Sequence[Event], keys: Sequence[Event]) -> None:
        ended = [session for event in records if event.now is None and (session := session_of(event.key))]
        if ended:  # before the events, so that their callbacks know what this node still has
            self._mirror.sessions_ended(ended)
            self._keeper.sessions_closed(ended)
            for event in records:
                if event.now is None and session_of(event.key):
                    self.endings.ended(event.revision)
        if keys:
            self.endings.seen(keys)
            self._watches.dispatch(keys)
        self._look_for_leader()

    def _leader_record(self) -> KeyValue | None:
        """A node without a session, or with one in jeopardy, may be cut off, so it knows no leader."""
        session = self._keeper.session
        return self._mirror.records.get(LEADER) if session.id and not session.is_paused else None

    def _look_for_leader(self) -> None:
        item = self._leader_record()
        leader = item.value.decode(errors="replace") if item is not None else None
        if leader != self._leader:
            self._leader = leader
            self._no_leader_since = self._clock.monotonic()
            self._leader_subscribers.tell(leader)

    # Time

    def _tick(self) -> None:
        if self._failure is not None or self._stopped:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._hurry.call_later(self._timing.heartbeat_s, self._tick)
        now = self._clock.monotonic()
        if self._connection.lost_changes and self.session.id:
            self._keeper.refused(self.session.id)  # the names under it may have other owners already
        self._keeper.tick(now)
        self._look_for_leader()
        if (
            self._leader is None
            and self._mirror.revision
            and not self._steps_down
            and not self._electing
            and now - self._no_leader_since >= ELECT_S
            and self.session.valid()
        ):
            self._electing = True
            self._tasks.start(self._elect())
        for session, revision in self._sessions.silent(now, self._keeper.downtime):
            self._tasks.start(self._end(session, revision))

    async def _elect(self) -> None:
        """Become the leader, unless another node is faster."""
        session, key = self.session.id, self._prefix + RECORDS + LEADER
        request = rpc.TxnRequest(
            compare=[unchanged(key, 0), exists(self._prefix + RECORDS + session_key(session))],
            success=[put(key, self._name.encode(), session)],
        )
        try:
            await self._connection.write(
                lambda channel: rpc.KVStub(channel).Txn, request, self._deadline(None)
            )
        except StoreError as error:
            log.debug("cannot become the leader yet: %s", error)
        finally:
            self._electing = False

    # The session

    async def _carry_out(self, command: bytes, deadline: float) -> tuple[Outcome, float]:
        outcome, sent_at = await self._sessions.carry_out(command, deadline)
        if outcome.opened is not None:
            self._connection.problem = ""
            self._freshness.confirmed(sent_at, outcome.revision)
        return outcome, sent_at

    async def _check_login(self, user: str) -> None:
        """As soon as this node has a session, warn if its login makes etcd slow."""
        while True:
            with suppress(NoQuorum):
                await self._until_session(self._deadline(None))
                return await warn_of_lease_cost(self._connection, user, self._deadline(None))

    def _awaits_reply(self) -> bool:
        return self._keeper.awaits_reply()

    def _keep_alive(self, session: int) -> int:
        self._keepalives += 1
        self._tasks.start(self._renew(self._keepalives, session, self._clock.monotonic()))
        return self._keepalives

    async def _renew(self, number: int, session: int, sent_at: float) -> None:
        deadline = sent_at + self._timing.session_ttl_s
        try:
            revision = await self._sessions.renew(session, self._transactions.kept(session), deadline)
            if revision is not None and session == self.session.id and not self.session.valid():
                await self._mirror.reached(revision, deadline)
        except StoreError as error:
            log.debug("session %d was not renewed: %s", session, error)
            if isinstance(error, NoQuorum):
                self._keeper.unanswered(number)
            return
        if revision is None:
            self._keeper.refused(session)
        else:
            self._keeper.confirmed(number)
            self._freshness.confirmed(sent_at, revision)
            await self._sessions.renew_lease(session)

    async def _end(self, session: int, revision: int) -> None:
        try:
            await self._sessions.end(session, revision, self._deadline(None))
        except StoreError as error:
            log.debug("session %d was not ended yet: %s", session, error)
