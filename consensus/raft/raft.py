"""`Raft`: one replica. Elections and roles are here; `leader.py` and `follower.py` have what a replica does in them.

Pure: time is an argument, randomness comes from a function that is passed in, and nothing is read or written. `Raft`
owns the role of this replica; its `Journal` owns term, vote and log.

A replica votes at most once per term. A vote, its own included, counts only when it is durable. A message of another
term is never taken for one of the current term.
"""

from collections.abc import Callable, Mapping, Sequence

from quorate.core.goals import reachable

from .config import RaftConfig
from .core import Core
from .follower import Follower
from .leader import LagMemory, Leader
from .membership import VoteResult, vote_result
from .messages import (
    LIMIT,
    AppendReply,
    AppendRequest,
    Heartbeat,
    HeartbeatReply,
    Message,
    SnapshotChunk,
    SnapshotReply,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)
from .ready import PeerProgress
from .types import Change, Configuration, NodeId, ProposalRefused, Recovered, Refusal, Role

BACKOFF = (1, 1, 1, 2, 4)
"""The factor of the election timeout, by the number of terms without a leader. A split vote or two do not raise it."""


class Raft(Core):
    """One replica of a group. The docstring of `quorate.consensus.raft` is its manual."""

    engine = "raft"

    def __init__(
        self, config: RaftConfig, recovered: Recovered, rng: Callable[[], float], now: float
    ) -> None:
        super().__init__(config, recovered, rng, now)
        self._leader: Leader | None = None
        self._lagged = LagMemory(config.election_s)
        self._votes: dict[NodeId, bool] = {}
        self._campaigned_at = now
        # Terms since it has last heard from a leader, or has been one. A pre-vote that came too late counts as one.
        self._leaderless = 0
        self._gave_way_in = -1  # a term
        alone = self.configuration.electorate == {config.id}
        self._timeout_s = self._draw_timeout()
        self._election_at = now if alone else now + self._timeout_s

    # -- facts ---------------------------------------------------------------------------------------------

    def progress(self) -> Mapping[NodeId, PeerProgress]:
        return self._leader.view() if self._leader else {}

    def take_forgetful(self) -> tuple[NodeId, int] | None:
        if self._leader is None:
            return None
        forgetful, self._leader.forgetful = self._leader.forgetful, None
        return forgetful

    # -- requests ------------------------------------------------------------------------------------------

    def bootstrap(self, voters: frozenset[NodeId], now: float) -> None:
        if self.last_index or self.configuration.voters or self.id not in voters:
            raise ValueError(
                f"{self.id} cannot found a group: it already has a log, or is not among the voters"
            )
        self._enter_term(self.term + 1, self.id)
        self._journal.reconfigure(Configuration(voters))
        self._election_at = now
        self._fresh = True

    def change(self, target: Configuration, now: float, lost: frozenset[NodeId] = frozenset()) -> Change:
        change = self._leading().change(target, now, lost)
        self._fresh = True
        return change

    def unreachable(self, peer: NodeId, now: float) -> None:
        self._fresh = True
        if self._leader is not None:
            if peer in self._leader.peers:
                self._leader.unreachable(peer)
        elif peer == self._follower.leader_in_reach:
            self._follower.lose_contact()
            others = sorted(self.configuration.electorate - {peer})
            if self.id in others:
                turn = (others.index(self.id) + self._rng() / 2) / len(others)
                self._election_at = min(self._election_at, now + turn * self._config.heartbeat_s)
        self._journal.check()

    # -- time ----------------------------------------------------------------------------------------------

    def deadline(self) -> float:
        return self._leader.deadline if self._leader is not None else self._election_at

    def tick(self, now: float, late_s: float = 0.0) -> None:
        self._fresh = True
        self._election_at += self._patience.observe(now, late_s)
        if self._leader is not None:
            if not self._leader.tick(now) or (self._leader.lags(now) and self._lagged.record(now)):
                self._become_follower(self.term, now)
        elif now >= self._election_at:
            self._timeout_s = self._draw_timeout()
            self._await_leader(now)
            if not self._may_lead():
                self._follower.lose_contact()  # the shell may have to find out who the voters are
            # While the term is not durable, the vote would not be either, and each candidacy would disturb the others.
            elif self._journal.durable_term == self.term and not self._must_catch_up():
                self._become_pre_candidate(now)
        self._journal.check()

    # -- messages ------------------------------------------------------------------------------------------

    def step(self, sender: NodeId, message: Message, now: float) -> None:
        if not self._admits(sender, message, now):
            return
        self._fresh = True
        match message:
            case AppendRequest() | Heartbeat() | SnapshotChunk() | TimeoutNow():
                self._step_follower(sender, message, now)
            case AppendReply() | HeartbeatReply() | SnapshotReply():
                self._step_leader(sender, message, now)
            case VoteRequest():
                self._handle_vote_request(sender, message, now)
            case VoteReply():
                self._handle_vote_reply(sender, message, now)
        self._journal.check()

    def _step_leader(
        self, sender: NodeId, message: AppendReply | HeartbeatReply | SnapshotReply, now: float
    ) -> None:
        """Process a reply to this replica as a leader. It counts only if it belongs to the current leadership."""
        journal = self._journal
        if message.term > journal.term:
            self._become_follower(message.term, now)
        leader = self._leader
        if leader is None or message.term < journal.term or sender not in leader.peers:
            return
        if message.round > leader.round or (
            isinstance(message, AppendReply) and message.success and message.index > journal.log.last_index
        ):
            self._violations += 1
            return
        progress = leader.peers[sender]
        if isinstance(message, HeartbeatReply) and message.clock_ms:
            progress.inbound.observe(message.clock_ms / 1000, now)
        leader.answered(progress, message.round, now)
        match message:
            case AppendReply():
                leader.handle_append_reply(progress, message)
            case HeartbeatReply():
                leader.handle_heartbeat_reply(progress, message)
            case SnapshotReply():
                leader.handle_snapshot_reply(progress, message)

    def _step_follower(
        self, sender: NodeId, message: AppendRequest | Heartbeat | SnapshotChunk | TimeoutNow, now: float
    ) -> None:
        """Process a message of a leader: of this term, of a newer one, or of an older one."""
        term = self._journal.term
        if message.term < term:
            reachable("raft: a deposed leader's message is refused")
            # The sender must learn that it is deposed, for example after a partition. The term in the reply shows it.
            self._journal.send(sender, AppendReply(term, message.round, False, 0, 0))
            return
        if message.term > term or self.role in (Role.CANDIDATE, Role.PRE_CANDIDATE):
            self._become_follower(message.term, now)
        follower = self._follower
        if self._leader is not None or follower.leader not in (None, sender):
            self._violations += 1  # a second leader in one term
            return
        follower.heard(sender, now)
        self._defers, self._leaderless = True, 0
        self._await_leader(now)
        match message:
            case AppendRequest():
                follower.handle_append(sender, message)
            case Heartbeat():
                follower.handle_heartbeat(sender, message, int(now * 1000) % LIMIT)
            case SnapshotChunk():
                follower.handle_snapshot_chunk(sender, message)
            case TimeoutNow():
                if self._may_lead():
                    reachable("raft: a follower is told to take the lead")
                    self._become_candidate(now, transfer=True)

    # -- elections -----------------------------------------------------------------------------------------

    def _handle_vote_request(self, sender: NodeId, message: VoteRequest, now: float) -> None:
        if message.term < self.term or (self._sticks_to_leader(now) and not message.transfer):
            self._journal.send(sender, VoteReply(self.term, message.round, False, message.pre))
            return
        up_to_date = (message.last_term, message.last_index) >= (self._journal.log.last_term, self.last_index)
        if message.pre:
            granted = up_to_date and message.term > self.term
            if not up_to_date:
                reachable("raft: a candidate with an older log is refused")
            term = message.term if granted else self.term
            self._journal.send(sender, VoteReply(term, message.round, granted, True))
            if granted and self._gives_way(sender, message):
                self._gave_way_in = self.term
                self._become_follower(self.term, now)
            return
        if message.term > self.term:
            self._become_follower(message.term, now)
        if up_to_date and self.vote in (None, sender):
            self._journal.vote_for(sender)
            self._await_leader(now)
            self._journal.send_when_durable(sender, VoteReply(self.term, message.round, True, False))
        else:
            self._journal.send(sender, VoteReply(self.term, message.round, False, False))

    def _gives_way(self, rival: NodeId, request: VoteRequest) -> bool:
        """Whether to give up its round of pre-votes for a rival's, because both would win theirs and split the votes.

        Only once per term, because the rival may be unable to win; and only when elections have become slow to repeat.
        """
        if self.role is not Role.PRE_CANDIDATE or self._gave_way_in == self.term:
            return False
        ahead = (request.last_term, request.last_index) > (self._journal.log.last_term, self.last_index)
        return self._leaderless >= len(BACKOFF) - 1 and (ahead or rival < self.id)

    def _sticks_to_leader(self, now: float) -> bool:
        """Whether it heard from a leader within the shortest election timeout (dissertation 4.2.3)."""
        contact = self._follower.contact if self._leader is None else self._leader.quorum_contact(now)
        return now < contact + self._config.election_s

    def _handle_vote_reply(self, sender: NodeId, message: VoteReply, now: float) -> None:
        if message.term > self.term and not (message.pre and message.granted):
            self._become_follower(message.term, now)
        if message.pre and message.granted and self._is_late(message):
            self._leaderless += 1
        asked = Role.PRE_CANDIDATE if message.pre else Role.CANDIDATE
        if self.role is not asked or message.round != self._round:
            return
        if message.granted and message.term != self.term + message.pre:
            return
        if sender != self.id and self.id not in self._votes:
            self._violations += 1  # no vote was requested yet, because the own one is not durable
            return
        self._votes[sender] = message.granted
        result = vote_result(self.configuration, self._votes)
        if result is VoteResult.LOST:
            self._become_follower(self.term, now)
        elif result is VoteResult.WON:
            if message.pre:
                self._become_candidate(now, transfer=False)
            else:
                self._become_leader(now)

    def _is_late(self, message: VoteReply) -> bool:
        """Whether it replies to a recent round of pre-votes, which this replica has given up too early."""
        return self.role is Role.PRE_CANDIDATE and 0 < self._round - message.round <= BACKOFF[-1]

    def _campaign(self, now: float, term: int, pre: bool, transfer: bool) -> None:
        """Request all votes, including its own, which counts like any other: once, and when it is durable."""
        self._round += 1
        self._votes, self._campaigned_at = {}, now
        log = self._journal.log
        request = VoteRequest(term, self._round, log.last_index, log.last_term, pre, transfer)
        send = self._journal.send if pre else self._journal.send_when_durable
        for voter in sorted(self.configuration.electorate - {self.id}):
            send(voter, request)
        own = VoteReply(term, self._round, True, pre)
        if pre:
            self._handle_vote_reply(self.id, own, now)
        else:
            self._journal.send_when_durable(self.id, own)

    # -- roles ---------------------------------------------------------------------------------------------

    def _become_follower(self, term: int, now: float) -> None:
        """Follow the leader of `term`. Its messages will show who that is."""
        if self._leader is not None:
            if self._leader.reads.unconfirmed():
                reachable("raft: a leader steps down with unconfirmed reads")
            self._failed_reads += self._leader.reads.unconfirmed()
            self._confirmed_reads += self._leader.reads.take_confirmed()
            self._round = self._leader.round
            self._leader = None
            self._await_leader(now)
        self.role = Role.FOLLOWER
        if term > self.term:
            self._enter_term(term, None)

    def _follow_in(self, term: int, now: float) -> None:
        self._fresh = True
        self._become_follower(term, now)

    def _become_pre_candidate(self, now: float) -> None:
        """Ask whether an election could be won, without raising the term of others (dissertation 9.6)."""
        self.role = Role.PRE_CANDIDATE
        self._follower.lose_contact()
        self._campaign(now, self.term + 1, pre=True, transfer=False)

    def _become_candidate(self, now: float, transfer: bool) -> None:
        """Stand for election in a new term."""
        self.role = Role.CANDIDATE
        self._enter_term(self.term + 1, self.id)
        self._await_leader(now)
        self._campaign(now, self.term, pre=False, transfer=transfer)

    def _become_leader(self, now: float) -> None:
        assert self.role is Role.CANDIDATE and self.vote == self.id
        self.role, self._leaderless = Role.LEADER, 0
        self._follower.leader = self.id
        round_trip_s = min(now - self._campaigned_at, BACKOFF[-1] * self._config.election_s)
        self._leader = Leader(self._config, self._journal, self._patience, self._round, now, round_trip_s)

    def _enter_term(self, term: int, vote: NodeId | None) -> None:
        self._journal.enter_term(term, vote)
        self._leaderless += 1
        self._timeout_s = self._draw_timeout()
        self._violations += self._follower.violations
        self._follower = Follower(self._config, self._journal)

    def _await_leader(self, now: float) -> None:
        """Campaign only after another timeout."""
        backoff = BACKOFF[min(self._leaderless, len(BACKOFF) - 1)]
        self._election_at = now + backoff * self._timeout_s + self._patience.extra_s

    def _draw_timeout(self) -> float:
        """An election timeout, drawn anew for each term and each candidacy (Raft paper 5.2)."""
        return self._config.election_s * (1 + self._rng())

    def _leading(self) -> Leader:
        if self._leader is None:
            raise ProposalRefused(Refusal.NOT_LEADER, self.leader)
        return self._leader

    # -- work for the shell, and its reports ---------------------------------------------------------------

    def _send(self, now: float) -> None:
        leader = self._leader
        assert leader is not None
        leader.send()
        if leader.reads.confirmed:
            self._confirmed_reads += leader.reads.take_confirmed()

    def _follower_positions(self) -> Sequence[int]:
        return self._leader.follower_positions() if self._leader is not None else []

    def persisted(self, write_seq: int, now: float) -> None:
        self._fresh = True
        for message in self._journal.persisted(write_seq, self.id):
            if isinstance(message, VoteReply):
                self._handle_vote_reply(self.id, message, now)
        if self._leader is not None:
            self._leader.maybe_commit()
        self._journal.check()
