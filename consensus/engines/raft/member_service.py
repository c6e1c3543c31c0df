"""Serves members: nodes that use the store, but keep no log.

A member is connected to one replica, which need not lead. It receives the committed entries from it, in order, and the
replica passes its requests on to the leader, the keepalives of all members together. So a thousand members that have
nothing to do are little work for the leader.

A member that has everything waits here until more is committed. It does not lose anything if a message is lost: it asks
again, and says what it has. If the link refuses a part, because of a rate cap, the part is sent again at each tick.

A new member begins with the snapshot. If the log after that is long beside the state, the replica takes a new one first. So
the cost of a start depends on the state, and not on what has happened before.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextvars import Context
from dataclasses import replace

from quorate.consensus.engines.client.leader_client import LeaderClient
from quorate.consensus.engines.client.protocol import (
    Confirmed,
    Follow,
    Gone,
    Keepalive,
    LeaderRequest,
    LeaderResponse,
    LogPart,
    Message,
    RefusalReason,
    Refused,
    Renew,
    Renewed,
    window_end,
)
from quorate.consensus.raft import Snapshot
from quorate.consensus.raft.messages import AppendRequest, Heartbeat, SnapshotChunk
from quorate.consensus.store import NO_SESSION
from quorate.core import Clock

from .replica import Replica

RELAYED_LIMIT = 10_000  # requests whose responses are passed back; if one is forgotten, the member asks again
RENEWALS = 64  # keepalives in one message. It must stay below 1 KiB, so that no rate cap drops it
SERVED = 50  # members in one turn of the loop
REPLAYED = 500  # entries that a new member may have to apply after the snapshot ...
KEYS_PER_ENTRY = 16  # ... or one for this many keys
SNAPSHOT_S = 1.0  # that it waits for a new snapshot, because the disk may be slow

Origin = tuple[str, int, int]
"""A member, the id of its request, and the session of a `Keepalive`. Commands may be large, so they are not kept."""


class MemberService:
    """For one replica. `send(peer, message)` returns False if the message was certainly not sent.

    Keepalives wait up to `renewal_s` for others.
    """

    def __init__(
        self,
        replica: Replica,
        leader_client: LeaderClient,
        send: Callable[[str, Message], bool],
        clock: Clock,
        renewal_s: float,
    ) -> None:
        self._replica = replica
        self._leader_client = leader_client
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._members: dict[str, Follow | None] = {}  # with the request that waits for a response
        self._due: dict[str, bool] = {}  # to be served soon; True: even if there is nothing new
        self._held_back: dict[str, None] = {}  # members whose links have refused a part since the last tick
        self._newcomers: dict[
            str, float
        ] = {}  # members for which a snapshot was begun, and until when they wait
        self._scheduled = False
        self._leader = ""  # as the members were told
        self._last: tuple[int, LogPart] | None = None  # sent after this entry; many members need the same
        self._snapshots: dict[str, Snapshot] = {}  # that members are receiving
        self._positions: dict[str, int] = {}  # the last entry that each member has reported
        self._clock = clock
        self._renewal_s = renewal_s
        self._renewals: list[Origin] = []  # to be sent together
        self._relayed: dict[int, Sequence[Origin]] = {}  # by the id of what was sent; a `Renew` has several

    def follow(self, peer: str, request: Follow) -> None:
        """A member asks for the log."""
        if peer not in self._members and not self._replica.raft.configuration.voters:
            return  # this node does not belong to a cluster yet
        self._members[peer] = request
        self._positions[peer] = request.index
        if request.greet or request.index < self._replica.machine.applied_index or peer in self._snapshots:
            self._soon({peer: request.greet})

    def serve(self) -> None:
        """More entries were applied here."""
        if self._members:
            self._soon(dict.fromkeys(self._members, False))

    def leader_changed(self, leader: str | None) -> None:
        """Tell all members, because their requests may be lost."""
        self._leader, self._last = leader or "", None
        if self._members:
            self._soon(dict.fromkeys(self._members, True))

    def tick(self) -> None:
        """Must be called regularly."""
        if self._held_back:
            held_back, self._held_back = self._held_back, {}
            self._soon(dict.fromkeys(held_back, True))
        if self._newcomers:
            self._soon(dict.fromkeys(self._newcomers, False))

    def peer_down(self, peer: str) -> None:
        """The connection to this node broke."""
        self._members.pop(peer, None)
        self._positions.pop(peer, None)
        self._snapshots.pop(peer, None)
        self._newcomers.pop(peer, None)
        # A write that succeeds gets no response, so its entry would stay until the limit is reached.
        self._relayed = {
            number: origins
            for number, origins in self._relayed.items()
            if len(origins) > 1 or origins[0][0] != peer
        }

    def positions(self) -> list[int]:
        """The entries after which members need the log: now, or when they have received their snapshots.

        If a compaction dropped what a slow member is replaying, that member would get one snapshot after another.
        """
        positions = self._positions | {peer: one.meta.index for peer, one in self._snapshots.items()}
        return sorted(set(positions.values()) - {0})  # a new member begins with a snapshot anyway

    def relay(self, peer: str, question: LeaderRequest) -> bool:
        """Pass a member's request on to the leader. Returns False if this node is not a member connected to this one."""
        if peer not in self._members:
            return False
        if isinstance(question, Keepalive):
            if not self._renewals:
                self._clock.call_later(self._renewal_s, self._renew)
            self._renewals.append((peer, question.id, question.session))
        else:
            self._ask(replace(question, id=self._leader_client.new_id()), [(peer, question.id, NO_SESSION)])
        return True

    def push(self) -> list[str]:
        """Pass the keepalives on now. Returns the members."""
        self._renew()
        return list(self._members)

    def _renew(self) -> None:
        """Send all keepalives that have arrived."""
        renewals, self._renewals = self._renewals, []
        for start in range(0, len(renewals), RENEWALS):
            some = renewals[start : start + RENEWALS]
            sessions = tuple(session for _, _, session in some)
            self._ask(Renew(self._leader_client.new_id(), sessions), some)

    def _ask(self, question: LeaderRequest, origins: Sequence[Origin]) -> None:
        if self._leader_client.ask(question) is None:
            for peer, request_id, _ in origins:
                self._send(peer, Refused(request_id, RefusalReason.NOT_LEADER, ""))
            return
        self._relayed[question.id] = origins
        if len(self._relayed) > RELAYED_LIMIT:
            del self._relayed[next(iter(self._relayed))]

    def answered(self, answer: LeaderResponse) -> bool:
        """Pass a response back. Returns False if it is not for a member."""
        origins = self._relayed.pop(answer.id, None)
        if origins is None:
            return False
        renewed = answer if isinstance(answer, Renewed) else None
        confirmed, gone = (frozenset(renewed.confirmed), frozenset(renewed.gone)) if renewed else ((), ())
        for peer, request_id, session in origins:
            if renewed is None:
                self._send(peer, replace(answer, id=request_id))
            elif session in confirmed:
                self._send(peer, Confirmed(request_id, renewed.index))
            elif session in gone:
                self._send(peer, Gone(request_id, session))
        return True

    def _soon(self, due: dict[str, bool]) -> None:
        for peer, greet in due.items():
            self._due[peer] = greet or self._due.get(peer, False)
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._turn, context=Context())

    def _turn(self) -> None:
        """Serve some members. Those that have to wait get more entries at once."""
        self._scheduled = False
        for peer in list(self._due)[:SERVED]:
            self._serve(peer, self._due.pop(peer))
        if self._due:
            self._soon({})

    def _serve(self, peer: str, greet: bool) -> None:
        if peer not in self._members or (peer in self._held_back and not greet):
            return
        request = self._members[peer]
        if request is not None and (parts := self._next_parts(peer, request)):
            for one in parts:
                if not self._send(peer, one):
                    break
            else:
                self._members[peer] = None
                return
            self._held_back[peer] = None
            if isinstance(one.part, SnapshotChunk):
                self._members[peer] = replace(request, snapshot=one.part.meta.index, offset=one.part.offset)
        if greet:
            raft = self._replica.raft
            nothing_new = Heartbeat(max(1, raft.term), 0, raft.commit_index)
            self._send(peer, LogPart(0, self._leader, nothing_new, peer in self._held_back))

    def _next_parts(self, peer: str, request: Follow) -> list[LogPart]:
        raft = self._replica.raft
        snapshot = self._snapshots.get(peer)
        if snapshot is not None and snapshot.meta.index == request.snapshot:
            return self._snapshot_parts(snapshot, request.offset)
        self._snapshots.pop(peer, None)
        applied_index = self._replica.machine.applied_index
        if request.index >= applied_index or self._awaits_snapshot(peer, request):
            return []
        if not request.index and raft.snapshot is not None:
            return self._begin_snapshot(peer)
        if self._last is not None and self._last[0] == request.index:
            last = self._last[1].part
            if isinstance(last, AppendRequest) and last.entries.last_index >= applied_index:
                return [self._last[1]]
        part = raft.committed_after(request.index)
        if isinstance(part, SnapshotChunk):
            return self._begin_snapshot(peer)
        self._last = request.index, LogPart(0, self._leader, part)
        return [self._last[1]]

    def _awaits_snapshot(self, peer: str, request: Follow) -> bool:
        """Whether a member has to wait for a new snapshot. It waits for only one, however fast the log grows."""
        replica, snapshot, now = self._replica, self._replica.raft.snapshot, self._clock.monotonic()
        if not request.index and peer not in self._newcomers:
            entries = replica.machine.applied_index - (0 if snapshot is None else snapshot.meta.index)
            if entries > max(REPLAYED, len(replica.machine) // KEYS_PER_ENTRY):
                self._newcomers[peer] = now + SNAPSHOT_S
                replica.take_snapshot()
        if request.index or not replica.snapshotting or now > self._newcomers.get(peer, now):
            self._newcomers.pop(peer, None)
        return peer in self._newcomers

    def _begin_snapshot(self, peer: str) -> list[LogPart]:
        """The member gets all of this snapshot, even if there is a newer one meanwhile."""
        snapshot = self._replica.raft.snapshot
        assert snapshot is not None
        self._snapshots[peer] = snapshot
        return self._snapshot_parts(snapshot, 0)

    def _snapshot_parts(self, snapshot: Snapshot, offset: int) -> list[LogPart]:
        parts, end = [], min(snapshot.meta.size_bytes, window_end(offset))
        while offset < end:
            chunk = self._replica.raft.snapshot_part(snapshot, offset)
            parts.append(LogPart(0, self._leader, chunk))
            offset += len(chunk.data)
        return parts
