"""The `raft` engine on a node that keeps no log: a client that is connected to one replica, and moves on when it goes.

The member applies the same entries in the same order as every replica, so its copy of the state is always as of a prefix
of the log. It never goes back: it asks each replica for what follows the last entry that it has. A replica that is
behind has nothing to send until it has caught up.

The member also leaves a replica through which it cannot keep a session. A request crosses that replica's links four times.
If they are slow, the log still arrives, but each response comes too late for the lease.

After a start, the member has nothing, and may first receive a snapshot.
"""

import asyncio
import logging
from bisect import bisect_right
from collections.abc import Collection, Iterable, Sequence
from math import inf

from quorate.consensus.engines.client.applier import Applied, Applier, machine_of
from quorate.consensus.engines.client.protocol import (
    ID_BYTES,
    AskVoters,
    Confirmed,
    Follow,
    Gone,
    KnownVoters,
    LogPart,
    Receipt,
    Refused,
    decode,
    name_of,
    window_end,
)
from quorate.consensus.engines.client.store_client import StoreClient
from quorate.consensus.errors import StoreStopped
from quorate.consensus.raft import SNAPSHOT_LIMIT_BYTES, Configuration, Snapshot
from quorate.consensus.raft.follower import Incoming
from quorate.consensus.raft.membership import configurations_in
from quorate.consensus.raft.messages import AppendRequest, Heartbeat, SnapshotChunk
from quorate.consensus.session_keeper import Holder
from quorate.consensus.state.machine import StoreMachine
from quorate.consensus.store import StoreStatus, Timing
from quorate.consensus.transport import StoreChannel, Transport
from quorate.core import Clock, DecodeError, Entropy
from quorate.core.goals import reachable
from quorate.core.host.hurry import LONG_S, SHARE
from quorate.core.runtime.background import own_task

log = logging.getLogger("quorate.consensus")

BACKLOG = 10_000  # received entries that are not applied yet, before more are asked for


class MemberStore(StoreClient):
    """The `Store` port on a node without the log.

    `contacts` are nodes of the cluster to join; those without the log say who has it. As soon as the member has the log, it
    knows all replicas. While neither these nor the contacts serve it, it also asks other nodes that it is linked with.
    """

    def __init__(
        self,
        *,
        name: str,
        creation: int,
        clock: Clock,
        entropy: Entropy,
        transport: Transport,
        timing: Timing,
        contacts: Collection[str] = (),
        engine: str = "raft",
    ) -> None:
        machine = StoreMachine()
        self._applier = Applier(clock, machine, self._slice_applied, self.on_swept, self._fail)
        super().__init__(
            holder=Holder(name, creation),
            clock=clock,
            entropy=entropy,
            transport=transport,
            timing=timing,
            machine=machine,
        )
        self._transport = transport
        self._entropy = entropy
        self._engine = engine  # of the replicas, as configured here
        self._contacts = list(contacts)
        self._cluster = b""
        self._replied = False  # some replica has, even if it knew of nothing committed
        self._configuration = Configuration(frozenset())
        self._patience_s = timing.keepalive_s + 2 * timing.election_s
        self._source: str | None = None  # the replica that this node is connected to
        self._greeted = False  # there has been a link to it
        self._was_served = False  # it has sent the log
        self._in_vain = 0  # how many in a row have not, in this round
        # Its place in the list of replicas, at first a random one, so that members spread over them.
        self._place = int(8 * entropy.random())
        self._heard_at = -inf  # when it last showed that it is in touch with the cluster
        self._useful_at = -inf  # when it last confirmed something during a session, or had an excuse
        self._asked_at = (
            -inf
        )  # when it was last asked for the log, or sent a chunk; -inf: it may be asked again
        self._worked_at = clock.monotonic()
        self._index, self._term = 0, 0  # of the last entry received
        self._confirmed_index = 0  # entries up to it are committed, so a healthy replica sends them soon
        self._incoming: Incoming | None = None
        self._asked_offset = 0  # of the snapshot that is being received
        self._installing: asyncio.Task[None] | None = None
        self._tick()

    # The Store port

    def status(self) -> StoreStatus:
        machine = self._machine
        return StoreStatus(
            engine=self._engine,
            role="stopped" if self._stopped else "member",
            leader=self._leader,
            term=self._leader_term,
            commit_index=self._index,
            applied_index=machine.applied_index,
            revision=self._revision,
            keys=len(machine),
            session=self._keeper.session.peek(),
            voters=tuple(sorted(map(name_of, self._configuration.voters))),
        )

    def why_no_majority(self) -> str | None:
        if self._replied:
            return None
        return "no node of the cluster that it is to join has replied yet"

    # For the client's half

    def _node_to_ask(self) -> str | None:
        return self._source if self._leader is not None else None

    def _cluster_id(self) -> bytes:
        return self._cluster

    # Messages from other nodes

    def receive(self, peer: str, channel: StoreChannel, payload: bytes) -> None:
        """Process a message from another node's store. Raises `DecodeError` if it is invalid."""
        if self._stopped is not None or channel is not StoreChannel.STORE:
            return
        cluster_id, message = payload[:ID_BYTES], decode(payload[ID_BYTES:])
        if isinstance(message, AskVoters | Follow):
            if self._cluster:  # this node has no log, but knows who has
                voters = tuple(sorted(self._configuration.voters))
                self._send_message(peer, KnownVoters(message.id, bytes(ID_BYTES), self._cluster, voters))
            return
        if peer != self._source or cluster_id != (self._cluster or cluster_id):
            return  # late, or of another cluster
        match message:
            case KnownVoters(_, _, _, voters):
                new = set(map(name_of, voters)).difference(self._contacts)
                if new:  # otherwise, it is tried again later
                    self._contacts += sorted(new)
                    self._connect(self._clock.monotonic())
            case LogPart(_, leader, part, held_back):
                self._replied = True
                now = self._clock.monotonic()
                self._was_served = self._was_served or bool(leader)
                if held_back:  # by a rate cap, which says nothing about the replica
                    self._useful_at = now
                if not leader:  # it may be cut off, so another one is tried soon
                    self._heard_at = min(self._heard_at, now - self._patience_s / 2)
                elif held_back or not isinstance(part, Heartbeat) or self._confirmed_index <= self._index:
                    self._heard_at = now
                if not self._cluster:
                    if isinstance(part, Heartbeat) and not part.commit_index:
                        return  # until something is committed, the founders may begin again with another id
                    self._cluster = cluster_id
                    self._transport.joined(cluster_id)
                match part:
                    case AppendRequest():
                        self._take_entries(part)
                    case SnapshotChunk():
                        self._take_chunk(part)
                self._leader_is(leader or None, part.term)
            case Confirmed():
                # A replica whose disk hangs still passes on requests and responses, but sends no entries.
                self._confirmed_index = max(self._confirmed_index, message.index)
                if self._confirmed_index <= self._index:
                    self._heard_at = self._clock.monotonic()
                self._answered(peer, message)
                if self.session.valid():
                    self._useful_at = self._clock.monotonic()
            case Gone() | Refused():
                self._answered(peer, message)
            case Receipt():
                self._leader_client.received(message)
            case _:
                pass  # a question about the log, which this node does not have

    def _take_entries(self, part: AppendRequest) -> None:
        if part.prev_index != self._index or self._installing is not None:
            return  # a late response
        self._asked_at = -inf
        if part.prev_term != self._term:
            self._fail(
                StoreStopped(
                    "the cluster has lost writes that this node has seen committed: an old copy of a data directory was "
                    "restored, or a disk did not keep synced data. Restart this node"
                )
            )
            return
        entries = part.entries
        if entries.data:
            configurations = configurations_in(entries, entries.first_index)  # `decode` has checked them
            if configurations:
                self._configuration = configurations[-1][1]
            self._index, self._term = self._index + len(entries.data), entries.runs[-1].term
            self._incoming = None
            if self._index < part.commit_index:  # no session can be opened before the rest has arrived
                self._useful_at = self._clock.monotonic()
        self._follow()
        self._applier.take(entries, immediately=True)  # the next ones are a round trip away

    def _take_chunk(self, chunk: SnapshotChunk) -> None:
        if self._installing is not None or chunk.meta.index <= self._index:
            return  # a late response
        if chunk.meta.size_bytes > SNAPSHOT_LIMIT_BYTES:
            raise DecodeError(
                f"{self._source} sent a snapshot of {chunk.meta.size_bytes} bytes. A member accepts at most "
                f"{SNAPSHOT_LIMIT_BYTES}"
            )
        if self._incoming is None or self._incoming.meta != chunk.meta:
            self._incoming, self._asked_offset = Incoming(chunk.meta), 0
        incoming = self._incoming
        if chunk.offset == incoming.size_bytes:
            incoming.add(chunk.data)
            self._asked_at = self._clock.monotonic()  # asking again would double what is on its way
        if incoming.size_bytes == chunk.meta.size_bytes:
            self._incoming = None
            if incoming.checksum == chunk.meta.checksum:
                snapshot = Snapshot(chunk.meta, b"".join(incoming.parts))
                self._installing = own_task(self._install(snapshot), loop=self._loop)
                return
            log.error("%s: the snapshot from %s is damaged; asking again", self._name, self._source)
            self._follow()
        elif incoming.size_bytes >= window_end(self._asked_offset):
            self._follow()

    async def _install(self, snapshot: Snapshot) -> None:
        meta = snapshot.meta
        try:
            try:
                machine = await machine_of(snapshot)
            except ValueError as error:  # `_work` asks again, or another replica
                log.error("%s: refused a snapshot that cannot be restored: %s", self._name, error)
                return
            await self._applier.finish()
            if self._stopped is not None:
                return
            reachable("member: a node without a log installs a snapshot")
            self._applier.replace(machine, meta.term)
            self._index, self._term = meta.index, meta.term
            self._configuration = meta.configuration
            await self.on_replaced(machine)
        except Exception as error:  # noqa: BLE001 -- a store that cannot restore the state is useless
            self._fail(error)
        finally:
            self._installing = None
        self._follow()

    def _slice_applied(self, applied: Sequence[Applied]) -> None:
        self.on_applied(applied)
        if self._asked_at == -inf:
            self._follow()

    # The replica that this node is connected to

    def peer_up(self, peer: str) -> None:
        """There is a link to this node now. If it replaces a lost replica, ask it without waiting for the next tick."""
        if peer == self._source and self._cluster and not self._greeted:
            self._follow(greet=True)

    def replicas(self) -> set[str]:
        """The nodes that keep the log, with or without a vote, as far as this node knows."""
        return set(map(name_of, self._configuration.members))

    def peer_down(self, peer: str) -> None:
        super().peer_down(peer)
        if peer == self._source:
            reachable("member: a node without a log loses its replica")
            self._connect(self._clock.monotonic())

    def _push(self) -> Iterable[asyncio.BaseTransport]:
        return self.flush_links([self._source] if self._source else [])

    def _work(self, now: float) -> None:
        late_s, self._worked_at = now - self._worked_at - self._timing.heartbeat_s / 2, now
        if late_s >= LONG_S:  # the replica's messages may be waiting unread
            self._heard_at = min(now, self._heard_at + (1 - SHARE) * late_s)
            self._useful_at = min(now, self._useful_at + (1 - SHARE) * late_s)
        if self._incoming is not None or self._installing is not None:
            self._useful_at = now  # no session can be opened before the snapshot is in place
        is_silent = now - self._heard_at > (self._patience_s if self._greeted else self._timing.election_s)
        if is_silent or self._is_too_slow(now):
            self._connect(now)
        elif self._source is not None and now - self._asked_at > self._patience_s:
            self._follow(greet=True)  # the last request, or its response, may be lost

    def _is_too_slow(self, now: float) -> bool:
        """Whether the last session has run out with this replica, and the time to open the next one, too."""
        limit_s = self._keeper.lifetime_s() + self._timing.busy_ttl_s
        return self._source is not None and now - self._useful_at > limit_s and not self.session.valid()

    def _connect(self, now: float) -> None:
        """Try the next replica, or the next node that may be one. This node is linked only with that one."""
        before, self._source = self._source, None
        if before is not None:
            super().peer_down(before)
        known = self.replicas()
        self._in_vain = 0 if self._was_served else self._in_vain + 1
        self._was_served = False
        if self._in_vain > len(known):  # all of them may have been replaced while this node was cut off
            known.update(self._contacts)
        to_try = sorted(known - {self._name})
        if before is not None:
            self._place = bisect_right(to_try, before)  # the next one, so that all of them get their turn
        others = sorted({*self._transport.linked()} - known - {self._name})
        if others and self._in_vain > len(to_try):  # ask one of them, and then the known nodes again
            to_try, self._place, self._in_vain = others, int(len(others) * self._entropy.random()), 0
        if not to_try:
            self._leader_is(None, self._leader_term)
            return
        self._source = to_try[self._place % len(to_try)]
        self._transport.keep_linked({self._source})
        self._heard_at = self._useful_at = now  # it gets some time
        self._greeted = False
        self._confirmed_index = 0
        self._incoming = None
        self._leader_is(None, self._leader_term)  # until the new one says who leads
        self._asked_at = -inf
        self._follow(greet=True)

    def _follow(self, *, greet: bool = False) -> None:
        """Ask for what follows, unless much of what was received is not applied yet."""
        if self._source is None or self._installing is not None or self._stopped is not None:
            return
        if self._index - self._machine.applied_index > BACKLOG:
            return
        incoming = self._incoming
        snapshot, offset = (0, 0) if incoming is None else (incoming.meta.index, incoming.size_bytes)
        self._asked_offset = offset
        request = Follow(
            0, self._index, snapshot, offset, greet
        )  # no id: a response says which entries it has
        if self._send_message(self._source, request):
            self._asked_at = self._clock.monotonic()
            self._greeted = True

    # Shutdown

    def _fail(self, error: Exception) -> None:
        super()._fail(error)
        self._applier.stop()

    async def _finish(self) -> None:
        self._applier.stop()
        if self._installing is not None:
            self._installing.cancel()
            await asyncio.gather(self._installing, return_exceptions=True)

    def abandon(self) -> None:
        super().abandon()
        self._applier.stop()
        if self._installing is not None:
            self._installing.cancel()
