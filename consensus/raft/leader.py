"""What a replica does while it leads: replicate, commit, confirm reads, keep in contact with a quorum.

A `Leader` exists for one leadership and is discarded with it, including all that it assumed about its peers. It decides
which entries of its term are committed.

Only replies to this leadership count. An entry of an earlier term is never committed by counting replicas, only
together with one of this term (Raft paper 5.4.2, figure 8). A read is confirmed only by replies to messages that were
sent after the read.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Sequence
from math import ceil, inf
from operator import attrgetter

from quorate.core.goals import reachable

from .config import RaftConfig
from .core import Patience
from .journal import Journal, Stall
from .membership import committed_index, quorum_value
from .messages import (
    AppendReply,
    AppendRequest,
    Heartbeat,
    HeartbeatReply,
    SnapshotChunk,
    SnapshotReply,
    TimeoutNow,
)
from .progress import Progress
from .reads import Reads
from .ready import PeerProgress, PeerState, Proposal
from .types import Change, Configuration, EntryBatch, NodeId, ProposalRefused, Refusal

DISK_PATIENCE = 4
"""A leader steps down when it has waited for its own disk for this many election timeouts."""

LAG_LIMIT = 2
"""A reply is late if it takes more than this many election timeouts to reach the leader."""

LAG_PATIENCE = 4
"""A leader lags when it has had only late replies from a quorum for this many election timeouts."""

LAG_MEMORY = 600
"""A leader that lags steps down, unless it has already lagged within this many election timeouts."""

_MATCH_INDEX = attrgetter("match_index")


class LagMemory:
    """When a replica last lagged, in any of its leaderships.

    The delay may come from a load that follows the leader, such as large writes that the others forward to it. Elections do
    not help then. However long that load lasts, each replica steps down at most once.
    """

    __slots__ = ("_span_s", "_until")

    def __init__(self, election_s: float) -> None:
        self._span_s = LAG_MEMORY * election_s
        self._until = -inf

    def record(self, now: float) -> bool:
        """Record that the replica lags. Returns True if that is new, so that it should step down."""
        new, self._until = now >= self._until, now + self._span_s
        if new:
            reachable("raft: a leader that lags steps down")
        return new


class Transfer:
    """A transfer of leadership to `target`. It is abandoned at `deadline`."""

    __slots__ = ("deadline", "target", "told")

    def __init__(self, target: NodeId, deadline: float) -> None:
        self.target = target
        self.deadline = deadline
        self.told = False


class Leader:
    """One leadership. Its rounds are numbered from `round_` on. `round_trip_s` is how long its votes took to arrive."""

    def __init__(
        self,
        config: RaftConfig,
        journal: Journal,
        patience: Patience,
        round_: int,
        now: float,
        round_trip_s: float = 0.0,
    ) -> None:
        self._config = config
        self._journal = journal
        self._patience = patience
        self._replies_due_at = now + round_trip_s  # silence before it says nothing about the peers
        self.round = round_
        peers = sorted(journal.membership.current.members - {config.id})
        next_index = journal.log.last_index + 1
        self.peers = {peer: Progress(peer, next_index, now) for peer in peers}
        self.reads = Reads()
        self.transfer: Transfer | None = None
        self._change: Change | None = None
        self._heartbeat_at = now
        self._heartbeat_due = True
        # The round before each recent heartbeat. A reply to a later round cannot be late.
        self._recent_rounds = deque([round_], ceil(LAG_LIMIT * config.election_s / config.heartbeat_s) + 1)
        self._stall = Stall()  # of this replica's own disk
        self.forgetful: tuple[NodeId, int] | None = None  # see `Raft.take_forgetful`
        self._uncommitted_bytes = journal.log.size_bytes(journal.commit_index + 1, journal.log.last_index)
        if journal.membership.current.outgoing:
            reachable("raft: a new leader finds a change of voters under way")
        # Entries of earlier terms are committed with the first one of this term (paper 5.4.2, 8).
        self._term_start = journal.append([b""])
        self.deadline = now
        """When `tick` should be called next. Replies do not postpone it, so it may be earlier than necessary."""

    # -- requests of the shell -----------------------------------------------------------------------------

    def propose(self, data: Sequence[bytes]) -> Proposal:
        if self.transfer is not None:
            raise ProposalRefused(Refusal.TRANSFERRING, self._config.id)
        if not data or not all(data):
            raise ValueError("propose at least one entry, and none of zero bytes")
        size_bytes = sum(map(len, data))
        if (
            self._uncommitted_bytes
            and self._uncommitted_bytes + size_bytes > self._config.max_uncommitted_bytes
        ):
            raise ProposalRefused(Refusal.OVERLOADED, self._config.id)
        self._uncommitted_bytes += size_bytes
        return Proposal(self._journal.term, self._journal.append(data), len(data))

    def begin_transfer(self, target: NodeId, now: float) -> None:
        if target not in self._journal.membership.current.voters:
            raise ValueError(f"{target} is not a voter, so it cannot lead")
        if target != self._config.id:
            reachable("raft: a leader begins to hand over")
            self._change = None
            self.transfer = Transfer(target, now + self._config.election_s)
            self._plan_tick()

    def change(self, target: Configuration, now: float, lost: frozenset[NodeId]) -> Change:
        """See `Raft.change`."""
        members = self._journal.membership.current
        known = target.members | {self._config.id}
        if (
            not target.voters
            or target.outgoing
            or target.voters & target.learners
            or lost & known
            or lost - members.voters
        ):
            raise ValueError(f"{target} is not a configuration to change to")
        if self.transfer is not None:
            raise ProposalRefused(Refusal.TRANSFERRING, self._config.id)
        committed = self._journal.commit_index
        if members.outgoing or committed < max(self._term_start, self._journal.membership.index):
            raise ProposalRefused(Refusal.CHANGING, self._config.id)
        waiting = self._change
        if waiting is not None and not waiting.withdrawn:
            if waiting.target != target:
                raise ProposalRefused(Refusal.CHANGING, self._config.id)
            waiting.asked_at = now
            return waiting
        if target.voters != members.voters:
            self._change = Change(target, lost, self._journal.append([b""]), now)
            return self._change
        if target != members:  # learners do not count for quorums
            self._reconfigure(target, now)
        return Change(target, begun=True)

    def _maybe_change(self, change: Change) -> None:
        """Begin the requested change of voters if they have just shown that they can commit it.

        A joint configuration is in force immediately, and only its commit ends it. If it began while a majority was
        unreachable, the group could do nothing until that majority returned.
        """
        if change.withdrawn:
            return
        acked = self._acknowledged()
        members, target = self._journal.membership.current, change.target
        joint = Configuration(members.voters, target.voters)
        acked |= dict.fromkeys(change.lost, 0)
        if not change.round and committed_index(joint, acked) >= change.index:
            # The first acknowledgement may be much older than the last one, so ask who is still there.
            change.round, self._heartbeat_due = self.round + 1, True
        since = change.asked_at - self._config.election_s
        for peer, progress in self.peers.items():
            if progress.acked_round < change.round or progress.contact < since:
                acked[peer] = 0
        if committed_index(joint, acked) >= change.index:
            reachable("raft: a change of voters begins")
            self._change, change.begun = None, True
            self._reconfigure(Configuration(target.voters, members.voters, target.learners), change.asked_at)

    def _maybe_leave_joint(self) -> None:
        """Complete a change of voters as soon as its joint configuration is committed, whichever leader began it."""
        members = self._journal.membership.current
        if members.outgoing and self._journal.membership.index <= self._journal.commit_index:
            self._reconfigure(Configuration(members.voters, learners=members.learners), self._heartbeat_at)

    def _reconfigure(self, configuration: Configuration, now: float) -> None:
        """Put a configuration in force, and replicate to its members from now on."""
        index = self._journal.reconfigure(configuration)
        self._uncommitted_bytes += self._journal.log.size_bytes(index, index)
        others = configuration.members - {self._config.id}
        for gone in self.peers.keys() - others:
            del self.peers[gone]
        for new in sorted(others - self.peers.keys()):
            self.peers[new] = Progress(new, index + 1, now)
        self._plan_tick()

    def unreachable(self, peer: NodeId) -> None:
        """The connection to `peer` broke, so messages in flight may be lost."""
        progress = self.peers[peer]
        if progress.state is PeerState.SNAPSHOT:
            progress.rewind_snapshot(progress.offset_acked, self.round)
            reachable("raft: a link breaks while a snapshot is sent")
        else:
            progress.become_probe(progress.match_index + 1, self.round)

    # -- time ----------------------------------------------------------------------------------------------

    def _plan_tick(self) -> None:
        deadline = min(self._heartbeat_at, self._step_down_at(self._heartbeat_at))
        self.deadline = min(deadline, self.transfer.deadline) if self.transfer else deadline

    def tick(self, now: float) -> bool:
        """Do what is due. Returns False if this replica must step down.

        That is so if no quorum has been in contact for an election timeout, if its own disk hangs, or if it is no
        longer a voter.
        """
        if now >= self._step_down_at(now):
            reachable("raft: a leader without a quorum steps down")
            return False
        if self._removed():
            reachable("raft: a leader that has lost its vote steps down")
            self._name_successor()
            return False
        if now >= self._heartbeat_at:
            silence_s = self._stall.look(self._journal.awaited) * self._config.heartbeat_s
            if silence_s >= DISK_PATIENCE * self._config.election_s:
                reachable("raft: a leader whose disk hangs steps down")
                return False
            self._recent_rounds.append(self.round)
            self._heartbeat_due = True
            self._heartbeat_at = now + self._config.heartbeat_s
        if self.transfer is not None and now >= self.transfer.deadline:
            reachable("raft: a leader gives up handing over")
            self.transfer = None
        if self._change is not None and now >= self._change.asked_at + self._config.election_s:
            reachable("raft: a change of voters is called off")
            self._change = None  # the new voters may be gone
        self._plan_tick()
        return True

    def _step_down_at(self, now: float) -> float:
        """Until when a quorum must be in contact again."""
        silent_since = max(self.quorum_contact(now), self._replies_due_at)
        return silent_since + self._config.election_s + self._patience.extra_s

    def lags(self, now: float) -> bool:
        """Whether the replies of a quorum keep taking too long to reach this replica.

        Such a leader commits too late for its clients, while its heartbeats keep the others from replacing it. The way to
        the followers does not count: there, heartbeats wait behind entries, whichever replica leads.
        """
        times = {peer: progress.prompt_contact for peer, progress in self.peers.items()}
        times[self._config.id] = now
        since = quorum_value(self._journal.membership.current, times, float("-inf"))
        return now >= since + LAG_PATIENCE * self._config.election_s + self._patience.extra_s

    def _removed(self) -> bool:
        """The configuration without this replica is committed (Raft paper, section 6)."""
        membership = self._journal.membership
        return (
            self._config.id not in membership.current.electorate
            and membership.index <= self._journal.commit_index
        )

    def _name_successor(self) -> None:
        """Let the voter with the longest log campaign immediately, instead of after an election timeout."""
        voters = self._journal.membership.current.voters & self.peers.keys()
        successor = max(sorted(voters), key=lambda peer: self.peers[peer].match_index)
        self._journal.send(successor, TimeoutNow(self._journal.term, self.round))

    def quorum_contact(self, now: float) -> float:
        """When a quorum was last in contact (CheckQuorum, dissertation 6.2). Its own contact is `now`."""
        contacts = {peer: progress.contact for peer, progress in self.peers.items()}
        contacts[self._config.id] = now
        return quorum_value(self._journal.membership.current, contacts, float("-inf"))

    def follower_positions(self) -> list[int]:
        """Up to which index each follower in contact has the log, or will have it after its snapshot; lowest first.

        If the entries after it were dropped, a slow follower would need one snapshot after another.
        """
        since = self._heartbeat_at - self._config.heartbeat_s - self._config.election_s
        return sorted(peer.held_index() for peer in self.peers.values() if peer.contact >= since)

    # -- sending -------------------------------------------------------------------------------------------

    def send(self) -> None:
        """Send everything that is worth sending now, as one round, through the journal."""
        assert self._journal.durable_term == self._journal.term, "a leader's term is durable before it leads"
        self.round += 1
        heartbeat, self._heartbeat_due = self._heartbeat_due, False
        reads = self.reads
        if reads.waiting and reads.wants_round() and self._journal.commit_index >= self._term_start:
            reads.begin_round(self.round, self._journal.commit_index)
            self._confirm_reads()  # a single replica is a quorum
            heartbeat = heartbeat or bool(reads.rounds)
        shared: dict[tuple[int, bool], AppendRequest] = {}
        journal, notice = self._journal, None
        for peer, progress in self.peers.items():
            replicates = progress.state is PeerState.REPLICATE
            if not replicates or progress.next_index <= journal.log.last_index or progress.nudge:
                if progress.state is not PeerState.SNAPSHOT:
                    self._send_entries(progress, shared)
                if progress.state is PeerState.SNAPSHOT:
                    self._send_chunks(progress)
            if heartbeat:
                self._send_heartbeat(progress)
            if progress.commit_sent < journal.commit_index:
                notice = self._send_commit(progress, notice)
            if self.transfer is not None and self.transfer.target == peer:
                self._maybe_hand_over(self.transfer, progress)

    def _send_entries(self, progress: Progress, shared: dict[tuple[int, bool], AppendRequest]) -> None:
        journal, config = self._journal, self._config
        while (room := progress.may_send(journal.log, config)) or progress.nudge:
            empty = not room
            key = progress.next_index, empty
            if key not in shared:
                message = self._append_request(progress.next_index, empty)
                if message is None:
                    assert journal.snapshot is not None, "what is compacted away is in a snapshot"
                    progress.become_snapshot(journal.snapshot, self.round)
                    return
                shared[key] = message
            message = shared[key]
            journal.send(progress.peer, message)
            progress.nudge = False
            if empty:
                progress.asked_round = self.round
            else:
                size_bytes = sum(map(len, message.entries.data))
                progress.sent(message.entries.last_index, size_bytes, message.commit_index, self.round)

    def _append_request(self, next_index: int, empty: bool) -> AppendRequest | None:
        journal = self._journal
        prev_term = journal.log.term_at(next_index - 1)
        if prev_term is None:
            return None
        if empty:
            entries = EntryBatch(next_index, (), ())
        else:
            entries = journal.log.batch_within(
                next_index, self._config.max_batch_entries, self._config.max_batch_bytes
            )
        return AppendRequest(
            journal.term, self.round, next_index - 1, prev_term, journal.commit_index, entries
        )

    def _send_chunks(self, progress: Progress) -> None:
        snapshot, size = progress.snapshot, self._config.snapshot_chunk_bytes
        assert snapshot is not None
        total = max(1, snapshot.meta.size_bytes)  # an empty snapshot needs one chunk, too
        window = self._config.max_inflight_chunks * size
        while progress.offset_sent < total and progress.offset_sent - progress.offset_acked < window:
            offset = progress.offset_sent
            data = snapshot.data[offset : offset + size]
            chunk = SnapshotChunk(self._journal.term, self.round, snapshot.meta, offset, data)
            self._journal.send(progress.peer, chunk)
            progress.offset_sent = offset + max(1, len(data))
            progress.probed(len(data), self.round)

    def _send_heartbeat(self, progress: Progress) -> None:
        commit_index = min(progress.match_index, self._journal.commit_index)
        self._journal.send(progress.peer, Heartbeat(self._journal.term, self.round, commit_index))
        progress.commit_sent = max(progress.commit_sent, commit_index)

    def _send_commit(self, progress: Progress, notice: Heartbeat | None) -> Heartbeat | None:
        """Tell a follower what is committed, if no other message does. `notice` went to another one; returns the latest.

        Entries that it has not acknowledged count too, so that it can apply them as soon as its own disk has them.
        """
        sent_index = (
            progress.next_index - 1 if progress.state is PeerState.REPLICATE else progress.match_index
        )
        commit_index = min(sent_index, self._journal.commit_index)
        if progress.commit_sent < commit_index:
            if notice is None or notice.commit_index != commit_index:
                notice = Heartbeat(self._journal.term, 0, commit_index)
            self._journal.send(progress.peer, notice)
            progress.commit_sent = commit_index
        return notice

    def _maybe_hand_over(self, transfer: Transfer, progress: Progress) -> None:
        if not transfer.told and progress.match_index == self._journal.log.last_index:
            transfer.told = True
            self._journal.send(progress.peer, TimeoutNow(self._journal.term, self.round))

    # -- replies -------------------------------------------------------------------------------------------

    def handle_append_reply(self, progress: Progress, message: AppendReply) -> None:
        if message.success:
            news = progress.maybe_match(message.index)
            if news and (message.index > self._journal.commit_index or self._change is not None):
                self.maybe_commit()
            known = progress.match_index >= self._journal.log.base_index
            if known and progress.state is not PeerState.REPLICATE:
                progress.become_replicate(self.round)
        elif message.round >= progress.fresh_round:
            self._handle_refusal(progress, message)

    def _handle_refusal(self, progress: Progress, message: AppendReply) -> None:
        """Go back to where the logs may agree: the last entry up to the hint whose term is not above the hint's."""
        log = self._journal.log
        forgetful = progress.state is PeerState.PROBE and progress.next_index == progress.match_index + 1 > 1
        if forgetful:
            self.forgetful = progress.peer, progress.match_index
            # It was asked for the very entry that it had acknowledged, and no longer has it.
            progress.match_index = 0
        if message.index < log.base_index:
            next_index = message.index + 1
        else:
            index, term = log.last_at_or_below(message.index, message.hint_term)
            # The base may be of a later term. Then the logs agree only further back, and a snapshot must be sent.
            next_index = index + 1 if term <= message.hint_term else index
        next_index = max(next_index, progress.match_index + 1)
        futile = forgetful or (progress.state is PeerState.PROBE and next_index >= progress.next_index)
        progress.become_probe(next_index, self.round)
        if futile:  # wait for the next heartbeat: asking again now would get the same reply, or cause a storm
            progress.asked_round = self.round

    def handle_heartbeat_reply(self, progress: Progress, message: HeartbeatReply) -> None:
        """Process a reply to a heartbeat sent after the last entries. If those are unanswered, they may be lost."""
        progress.applied_index = max(progress.applied_index, message.applied_index)
        if self._change is not None:
            self._maybe_change(self._change)
        if not progress.asked_round < message.round:
            return
        match progress.state:
            case PeerState.PROBE:
                progress.asked_round = 0
            case PeerState.REPLICATE:
                lost = progress.match_index + 1 < progress.next_index
                unaware = message.commit_index < min(progress.match_index, self._journal.commit_index)
                progress.nudge = lost or unaware
            case PeerState.SNAPSHOT:
                progress.rewind_snapshot(progress.offset_acked, self.round)

    def handle_snapshot_reply(self, progress: Progress, message: SnapshotReply) -> None:
        snapshot = progress.snapshot
        if snapshot is None or message.index != snapshot.meta.index:
            return
        if not message.accepted:
            if message.round >= progress.fresh_round:
                newest = self._journal.snapshot
                if newest is not None and newest is not snapshot and message.offset == 0:
                    progress.become_snapshot(newest, self.round)  # this one may be valid
                else:
                    progress.rewind_snapshot(min(message.offset, snapshot.meta.size_bytes), self.round)
                # It is sent again after the next heartbeat. Now would cause a storm if it is refused for good.
                assert progress.snapshot is not None
                progress.offset_sent = max(1, progress.snapshot.meta.size_bytes)
        elif progress.offset_acked < message.offset <= snapshot.meta.size_bytes:
            progress.offset_acked = message.offset
            progress.offset_sent = max(progress.offset_sent, message.offset)

    def answered(self, progress: Progress, round_: int, now: float) -> None:
        """Any reply in this term: the peer is alive, and had not entered a later term when it saw that round."""
        progress.contact = max(progress.contact, now)
        limit_s = LAG_LIMIT * self._config.election_s
        if round_ > self._recent_rounds[0]:
            heartbeats = len(self._recent_rounds) - bisect_left(
                self._recent_rounds, round_
            )  # since that round
            progress.inbound.limit(min(limit_s, (heartbeats + 1) * self._config.heartbeat_s))
        if progress.inbound.seconds <= limit_s:
            progress.prompt_contact = progress.contact
        if self._change is not None and progress.peer in self._change.lost:
            self._change = None  # this voter replies, so it has not lost its disk
        if round_ > progress.acked_round:
            progress.acked_round = round_
            if self.reads.rounds:
                self._confirm_reads()

    def maybe_commit(self) -> None:
        """Commit what a quorum has made durable, if the last such entry is of this term (Raft paper 5.4.2)."""
        journal = self._journal
        index = quorum_value(journal.membership.current, self._acknowledged(), 0)
        before = journal.commit_index
        if index >= self._term_start and journal.commit_to(index):
            self._uncommitted_bytes -= journal.log.size_bytes(before + 1, index)
            if journal.membership.current.outgoing:
                self._maybe_leave_joint()
        if self._change is not None:
            self._maybe_change(self._change)

    def _acknowledged(self) -> dict[NodeId, int]:
        acked = dict(zip(self.peers, map(_MATCH_INDEX, self.peers.values()), strict=True))
        acked[self._config.id] = self._journal.durable_index
        return acked

    def _confirm_reads(self) -> None:
        rounds = {peer: progress.acked_round for peer, progress in self.peers.items()}
        rounds[self._config.id] = self.round
        self.reads.confirm(quorum_value(self._journal.membership.current, rounds, 0))

    def view(self) -> dict[NodeId, PeerProgress]:
        return {peer: progress.view() for peer, progress in self.peers.items()}
