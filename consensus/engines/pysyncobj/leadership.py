"""What a replica does while PySyncObj takes it for the leader: send what PySyncObj wants sent, and judge the replies.

A follower has one message with entries, or with a part of a snapshot, under way. If the reply does not come, the follower is
asked for a sign of life, and then gets what follows its last acknowledgement again.
"""

from collections.abc import Mapping, Sequence
from math import inf
from typing import Any

from quorate.consensus.raft import (
    Configuration,
    NodeId,
    PeerProgress,
    PeerState,
    Proposal,
    ProposalRefused,
    RaftConfig,
    Refusal,
    Snapshot,
    Stall,
)
from quorate.consensus.raft.journal import Journal
from quorate.consensus.raft.leader import DISK_PATIENCE, Transfer
from quorate.consensus.raft.membership import quorum_value
from quorate.consensus.raft.messages import (
    AppendReply,
    AppendRequest,
    Heartbeat,
    HeartbeatReply,
    SnapshotChunk,
    SnapshotReply,
)
from quorate.consensus.raft.reads import Reads

from .library import Algorithm


class Peer:
    """What is known of a follower in addition to what PySyncObj knows."""

    __slots__ = ("acked_round", "asked_round", "commit_told", "offset", "snapshot", "waits")

    def __init__(self) -> None:
        self.waits = False  # a message is under way
        self.asked_round = 0  # of that message
        self.acked_round = 0  # latest round that it replied to
        self.commit_told = 0
        self.snapshot: Snapshot | None = None  # is being sent
        self.offset = 0


class Leadership:
    """One leadership. Its rounds are numbered from `round_` on."""

    def __init__(
        self, config: RaftConfig, journal: Journal, algorithm: Algorithm, round_: int, now: float
    ) -> None:
        self._config = config
        self._journal = journal
        self._log = journal.log
        self._algorithm = algorithm
        self.round = round_
        self.peers: dict[NodeId, Peer] = {}
        self.reads = Reads()
        self.transfer: Transfer | None = None
        self._stall = Stall()  # of this replica's own disk
        self._heartbeat_at = now
        self._uncommitted_bytes = self._log.size_bytes(journal.commit_index + 1, self._log.last_index)
        self._messages: dict[tuple[int, int], AppendRequest] = {}  # of this round, by their entries
        algorithm.connected = set()  # `send` sends
        algorithm.lead()
        self.welcome(journal.membership.current, now)

    def welcome(self, members: Configuration, now: float) -> None:
        """Replicate to the members of a configuration, and to no others."""
        algorithm, others = self._algorithm, members.members - {self._config.id}
        self.peers = {one: self.peers.get(one) or Peer() for one in sorted(others)}
        for node in algorithm.nodes(others):
            algorithm.next_index.setdefault(node, self._log.last_index + 1)
            algorithm.match_index.setdefault(node, 0)
            algorithm.contact.setdefault(node, now)

    def view(self) -> dict[NodeId, PeerProgress]:
        return {one: self._view(one, peer) for one, peer in self.peers.items()}

    def _view(self, one: NodeId, peer: Peer) -> PeerProgress:
        algorithm, node = self._algorithm, self._algorithm.node(one)
        match_index = algorithm.match_index[node]
        state = PeerState.REPLICATE if match_index else PeerState.PROBE
        return PeerProgress(
            PeerState.SNAPSHOT if peer.snapshot else state,
            match_index,
            match_index,
            algorithm.next_index[node],
            int(peer.waits),
            algorithm.contact[node],
        )

    def follower_positions(self, now: float) -> Sequence[int]:
        """Up to which index each follower in contact has the log, or will have it after its snapshot."""
        since = now - self._config.heartbeat_s - self._config.election_s
        return [
            peer.snapshot.meta.index if peer.snapshot else seen.match_index
            for one, peer in self.peers.items()
            if (seen := self._view(one, peer)).contact >= since
        ]

    # -- requests ------------------------------------------------------------------------------------------

    def propose(self, data: Sequence[bytes]) -> Proposal:
        self.check_steady()
        if not data or not all(data):
            raise ValueError("propose at least one entry, and none of zero bytes")
        size_bytes = sum(map(len, data))
        if (
            self._uncommitted_bytes
            and self._uncommitted_bytes + size_bytes > self._config.max_uncommitted_bytes
        ):
            raise ProposalRefused(Refusal.OVERLOADED, self._config.id)
        self._uncommitted_bytes += size_bytes
        first_index = self._log.last_index + 1
        self._algorithm.propose(data)
        return Proposal(self._journal.term, first_index, len(data))

    def check_steady(self) -> None:
        """Raise `ProposalRefused` while leadership is being transferred."""
        if self.transfer is not None:
            raise ProposalRefused(Refusal.TRANSFERRING, self._config.id)

    def begin_transfer(self, target: NodeId, now: float) -> None:
        if target not in self._journal.membership.current.voters:
            raise ValueError(f"{target} is not a voter, so it cannot lead")
        if target != self._config.id:
            self.transfer = Transfer(target, now + self._config.election_s)

    def change(self, target: Configuration) -> None:
        """Change who receives the log. PySyncObj cannot change the voters safely."""
        self.check_steady()
        membership = self._journal.membership
        if target.voters != membership.current.voters or target.outgoing:
            raise ProposalRefused(Refusal.UNSUPPORTED, self._config.id)
        if self._journal.commit_index < max(self._algorithm.term_start, membership.index):
            raise ProposalRefused(Refusal.CHANGING, self._config.id)
        if target != membership.current:
            self._journal.reconfigure(target)

    # -- time ----------------------------------------------------------------------------------------------

    def deadline(self) -> float:
        return min(self._heartbeat_at, self.transfer.deadline if self.transfer else inf)

    def tick(self, now: float) -> bool:
        """Returns False if this replica must step down because its own disk hangs."""
        if self.transfer is not None and now >= self.transfer.deadline:
            self.transfer = None
        if now < self._heartbeat_at:
            return True
        silence_s = self._stall.look(self._journal.awaited) * self._config.heartbeat_s
        return silence_s < DISK_PATIENCE * self._config.election_s

    # -- sending -------------------------------------------------------------------------------------------

    def send(self, now: float) -> None:
        """Send everything that is worth sending now, as one round, through the journal."""
        algorithm, commit_index = self._algorithm, self._journal.commit_index
        self.round += 1
        self._messages.clear()
        beat = now >= self._heartbeat_at
        if beat:
            self._heartbeat_at = now + self._config.heartbeat_s
        if self.reads.wants_round() and commit_index >= algorithm.term_start:
            self.reads.begin_round(self.round, commit_index)
            self._confirm_reads()  # a single replica is a quorum
            beat = beat or bool(self.reads.rounds)
        behind = False
        algorithm.connected = set()
        for one, peer in self.peers.items():
            node = algorithm.node(one)
            if peer.waits:
                if beat:
                    known = min(algorithm.match_index[node], commit_index)
                    self._journal.send(one, Heartbeat(self._journal.term, self.round, known))
            elif peer.snapshot is not None:
                self._send_chunk(one, peer, peer.snapshot)
            else:
                algorithm.connected.add(node)
                lacks_entries = algorithm.next_index[node] <= self._log.last_index
                behind = behind or lacks_entries or peer.commit_told < commit_index
        algorithm.send_at = -inf if beat or behind else inf
        self._count()
        if self.transfer is not None and not self.transfer.told:
            self.transfer.told = algorithm.transfer(self.transfer.target)

    def maybe_commit(self) -> None:
        """Something has become durable, here or on a follower. `send` will send."""
        self._algorithm.connected = set()
        self._count()

    def _count(self) -> None:
        """Let PySyncObj count replicas, send, and step down if it does not hear from a quorum.

        What an earlier leader has appended is committed with the first entry of this term, never by counting.
        """
        self._algorithm.commit_index = max(self._journal.commit_index, self._algorithm.term_start - 1)
        self._algorithm.tick()

    def commit(self, index: int) -> None:
        """PySyncObj has counted a majority up to `index`. It has counted this replica without asking its disk."""
        before, durable = self._journal.commit_index, min(index, self._journal.durable_index)
        if durable >= self._algorithm.term_start and self._journal.commit_to(durable):
            self._uncommitted_bytes -= self._log.size_bytes(before + 1, durable)

    def replicate(self, to: NodeId, message: dict[str, Any]) -> None:
        """Send entries as PySyncObj wants it, or a snapshot, and then nothing more until there is a reply."""
        algorithm, peer, node = self._algorithm, self.peers[to], self._algorithm.node(to)
        previous: int | None = message.get("prevLogIdx")
        algorithm.connected.remove(node)
        if previous is None:
            assert self._journal.snapshot is not None, "what is compacted away is in a snapshot"
            peer.offset = 0
            self._send_chunk(to, peer, self._journal.snapshot)
            return
        last, journal = algorithm.next_index[node] - 1, self._journal
        request = self._messages.get((previous, last))
        if request is None:
            entries = self._log.batch(previous + 1, last)
            request = AppendRequest(
                journal.term, self.round, previous, message["prevLogTerm"], journal.commit_index, entries
            )
            self._messages[previous, last] = request
        peer.waits, peer.asked_round, peer.commit_told = True, self.round, journal.commit_index
        journal.send(to, request)

    def _send_chunk(self, to: NodeId, peer: Peer, snapshot: Snapshot) -> None:
        peer.snapshot, peer.waits, peer.asked_round = snapshot, True, self.round
        data = snapshot.data[peer.offset : peer.offset + self._config.snapshot_chunk_bytes]
        chunk = SnapshotChunk(self._journal.term, self.round, snapshot.meta, peer.offset, data)
        self._journal.send(to, chunk)

    def send_again(self, one: NodeId) -> None:
        """Nothing is under way to this follower: continue after what it has."""
        node = self._algorithm.node(one)
        self.peers[one].waits = False
        self._algorithm.next_index[node] = self._algorithm.match_index[node] + 1

    # -- replies -------------------------------------------------------------------------------------------

    def replied(
        self, sender: NodeId, message: AppendReply | HeartbeatReply | SnapshotReply, now: float
    ) -> None:
        """Process a reply to this leadership."""
        peer = self.peers[sender]
        self._algorithm.contact[self._algorithm.node(sender)] = now
        peer.acked_round = max(peer.acked_round, message.round)
        self._confirm_reads()
        match message:
            case AppendReply():
                self._handle_append_reply(sender, peer, message)
            case HeartbeatReply():
                if peer.waits and message.round > peer.asked_round:
                    self.send_again(
                        sender
                    )  # the message or its reply is lost, or the follower's disk is slow
            case SnapshotReply():
                self._handle_snapshot_reply(peer, message)

    def _handle_append_reply(self, sender: NodeId, peer: Peer, message: AppendReply) -> None:
        algorithm, node = self._algorithm, self._algorithm.node(sender)
        reply = {"type": "next_node_idx", "reset": not message.success, "success": message.success}
        if message.success:
            algorithm.receive(sender, reply | {"next_node_idx": message.index + 1})
            self.maybe_commit()
            if message.round >= peer.asked_round:
                peer.snapshot = None
                self.send_again(sender)
        elif message.round == peer.asked_round and peer.waits:
            asked = algorithm.next_index[node]
            next_index = self._next_after(message)
            if next_index <= algorithm.match_index[node]:
                algorithm.match_index[node] = 0  # it has lost what it had acknowledged
            algorithm.receive(sender, reply | {"next_node_idx": next_index})
            # If it refuses the same entries again, it gets them after the next sign of life.
            peer.waits = next_index >= asked and peer.snapshot is None
            peer.snapshot = None

    def _next_after(self, refusal: AppendReply) -> int:
        """Where the logs may agree: after the last entry up to the hint whose term is not above the hint's."""
        if refusal.index < self._log.base_index:
            return refusal.index + 1
        index, term = self._log.last_at_or_below(refusal.index, refusal.hint_term)
        return index + 1 if term <= refusal.hint_term else max(1, index)

    def _handle_snapshot_reply(self, peer: Peer, message: SnapshotReply) -> None:
        snapshot = peer.snapshot
        if snapshot is None or message.index != snapshot.meta.index or message.round != peer.asked_round:
            return
        peer.offset = min(message.offset, snapshot.meta.size_bytes)
        if message.accepted:
            peer.waits = False
        elif not message.offset:
            peer.snapshot = (
                self._journal.snapshot
            )  # a newer one may be valid; sent after the next sign of life

    def _confirm_reads(self) -> None:
        if self.reads.rounds:
            rounds: Mapping[NodeId, int] = {
                self._config.id: self.round,
                **{one: peer.acked_round for one, peer in self.peers.items()},
            }
            self.reads.confirm(quorum_value(self._journal.membership.current, rounds, 0))
