"""`PySyncObjCore`: a replica in which PySyncObj elects leaders, replicates and commits.

As published, PySyncObj 0.3.17 loses acknowledged writes, even if no process dies. So it decides here, but has no access to
the disk or the network:

* The log, the term and the vote are in the same `Journal` as with `Raft`. Nothing is sent before what it promises is
  durable, and only what differs is replaced.
* Its messages are translated to those of `Raft`, which name their term and their round. A late reply is recognized as late.
  Each vote counts once.
* What it lacks is added: PreVote, linearizable reads, snapshots with a position and a checksum.
* It cannot change the voters safely, so that is refused. Other nodes can receive the log.

Since messages and logs are the same, a group can consist of both kinds of replicas.
"""

from collections.abc import Callable, Mapping, Sequence
from math import inf
from typing import Any

from quorate.consensus.raft import (
    NOBODY,
    Change,
    Configuration,
    Core,
    Message,
    NodeId,
    PeerProgress,
    ProposalRefused,
    RaftConfig,
    Recovered,
    Refusal,
    Role,
)
from quorate.consensus.raft.follower import Follower
from quorate.consensus.raft.membership import VoteResult, vote_result
from quorate.consensus.raft.messages import (
    AppendReply,
    AppendRequest,
    Heartbeat,
    HeartbeatReply,
    SnapshotChunk,
    SnapshotReply,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)

from .leadership import Leadership
from .library import Algorithm
from .log_face import JournalFace

ROLES = (Role.FOLLOWER, Role.CANDIDATE, Role.LEADER)


class PySyncObjCore(Core):
    """PySyncObj in the place of our Raft core. Raises `ConfigError` if PySyncObj is missing or has another version."""

    engine = "pysyncobj"
    changes_voters = False

    def __init__(
        self, config: RaftConfig, recovered: Recovered, rng: Callable[[], float], now: float
    ) -> None:
        super().__init__(config, recovered, rng, now)
        self._now = now
        self._log = self._journal.log
        self._members = NOBODY
        self._leadership: Leadership | None = None
        self._pre_votes: dict[NodeId, bool] | None = None
        self._votes: set[NodeId] = set()
        self._by_transfer = False  # this candidacy was requested by the leader
        self._won = False  # an election, but its own vote is not durable yet
        self._request: AppendRequest | VoteRequest | None = None  # is being processed
        self._replied = False
        self._algorithm = Algorithm(
            config,
            JournalFace(self._journal, config, self._enter, self._commit),
            lambda: self._now,
            rng,
            self._translate,
            self._elected,
        )
        self._settle()
        if self.configuration.electorate == {config.id}:
            self._algorithm.campaign_at = now

    # -- facts ---------------------------------------------------------------------------------------------

    @property
    def _role_now(self) -> Role:
        """The role in the middle of a step. `_settle` copies it to `role`."""
        return Role.PRE_CANDIDATE if self._pre_votes is not None else ROLES[self._algorithm.state]

    def progress(self) -> Mapping[NodeId, PeerProgress]:
        return self._leadership.view() if self._leadership else {}

    def _follower_positions(self) -> Sequence[int]:
        return self._leadership.follower_positions(self._now) if self._leadership else []

    # -- requests ------------------------------------------------------------------------------------------

    def bootstrap(self, voters: frozenset[NodeId], now: float) -> None:
        if self.last_index or self.configuration.voters or self.id not in voters:
            raise ValueError(
                f"{self.id} cannot found a group: it already has a log, or is not among the voters"
            )
        self._algorithm.enter_term(self.term + 1, self.id)
        self._journal.reconfigure(Configuration(voters))
        self._algorithm.campaign_at = now
        self._settle()

    def change(self, target: Configuration, now: float, lost: frozenset[NodeId] = frozenset()) -> Change:
        """Change who receives the log. A change of the voters is refused."""
        self._leading().change(target)
        self._settle()
        return Change(target, begun=True)

    def _leading(self) -> Leadership:
        if self._leadership is None:
            raise ProposalRefused(Refusal.NOT_LEADER, self.leader)
        return self._leadership

    # -- time ----------------------------------------------------------------------------------------------

    def deadline(self) -> float:
        return self._leadership.deadline() if self._leadership else self._algorithm.campaign_at

    def tick(self, now: float, late_s: float = 0.0) -> None:
        self._now, algorithm = now, self._algorithm
        algorithm.campaign_at += self._patience.observe(now, late_s)
        algorithm.be_patient(self._config.election_s + self._patience.extra_s)
        if self._leadership is not None:
            if not self._leadership.tick(now):
                algorithm.follow()
        elif now >= algorithm.campaign_at:
            algorithm.campaign_at = now + algorithm.new_timeout_s()
            self._pre_votes = None
            if not self._may_campaign():
                self._follower.lose_contact()  # the shell may have to find out who the voters are
            elif self._journal.durable_term == self.term and not self._must_catch_up():
                self._ask_for_pre_votes()
        self._settle()

    def unreachable(self, peer: NodeId, now: float) -> None:
        self._now = now
        if self._leadership is not None:
            if peer in self._leadership.peers:
                self._leadership.send_again(peer)
        elif peer == self._follower.leader_in_reach:
            self._follower.lose_contact()
            others = sorted(self.configuration.electorate - {peer})
            if self.id in others:
                turn = (others.index(self.id) + self._rng() / 2) / len(others)
                soon = now + turn * self._config.heartbeat_s
                self._algorithm.campaign_at = min(self._algorithm.campaign_at, soon)
        self._settle()

    def persisted(self, write_seq: int, now: float) -> None:
        self._now = now
        self._journal.persisted(write_seq, self.id)
        self._maybe_lead()
        if self._leadership is not None:
            self._leadership.maybe_commit()
        self._settle()

    def _send(self, now: float) -> None:
        self._now = now
        leadership = self._leading()
        leadership.send(now)
        self._confirmed_reads += leadership.reads.take_confirmed()
        self._settle()
        self._fresh = False

    # -- messages ------------------------------------------------------------------------------------------

    def step(self, sender: NodeId, message: Message, now: float) -> None:
        if not self._admits(sender, message, now):
            return
        self._now = now
        self._algorithm.commit_index = self.commit_index
        match message:
            case AppendRequest() | Heartbeat() | SnapshotChunk() | TimeoutNow():
                self._step_follower(sender, message)
            case AppendReply() | HeartbeatReply() | SnapshotReply():
                self._step_leader(sender, message)
            case VoteRequest():
                self._handle_vote_request(sender, message)
            case VoteReply():
                self._handle_vote_reply(sender, message)
        self._settle()

    def _follow_in(self, term: int, now: float) -> None:
        self._now = now
        self._algorithm.follow(term)
        self._settle()

    def _translate(self, to: NodeId, message: dict[str, Any]) -> None:
        """Send a message of PySyncObj as one of `Raft`."""
        journal = self._journal
        match message:
            case {"type": "append_entries"}:
                self._leading().replicate(to, message)
            case {"type": "next_node_idx", "next_node_idx": next_index, "success": success}:
                self._answer(to, next_index - 1, success)
            case {"type": "request_vote", "last_log_index": last_index, "last_log_term": last_term}:
                request = VoteRequest(self.term, self._round, last_index, last_term, False, self._by_transfer)
                journal.send_when_durable(to, request)
            case {"type": "response_vote"}:
                assert self._request is not None
                self._replied = True
                journal.send_when_durable(to, VoteReply(self.term, self._request.round, True, False))
            case {"type": "timeout_now"}:
                journal.send(to, TimeoutNow(self.term, self._leading().round))
            case _:
                raise AssertionError(f"PySyncObj sends {message['type']}, which this engine never causes")

    def _step_leader(self, sender: NodeId, message: AppendReply | HeartbeatReply | SnapshotReply) -> None:
        """Process a reply to this replica as a leader. It counts only if it belongs to the current leadership."""
        if message.term > self.term:
            self._algorithm.follow(message.term)
            return  # `_settle` ends the leadership
        leadership = self._leadership
        if leadership is None or message.term != self.term or sender not in leadership.peers:
            return
        if message.round > leadership.round or (
            isinstance(message, AppendReply) and message.success and message.index > self.last_index
        ):
            self._violations += 1
            return
        leadership.replied(sender, message, self._now)

    # -- elections -----------------------------------------------------------------------------------------

    def _may_campaign(self) -> bool:
        """PySyncObj knows nothing of joint configurations, in which an election needs two majorities."""
        return self.id in self.configuration.voters and not self.configuration.outgoing

    def _ask_for_pre_votes(self) -> None:
        """Ask whether an election could be won, without raising the term of others (dissertation 9.6)."""
        self._follower.lose_contact()
        self._round += 1
        self._pre_votes = {self.id: True}
        request = VoteRequest(self.term + 1, self._round, self.last_index, self._log.last_term, True, False)
        for voter in sorted(self.configuration.voters - {self.id}):
            self._journal.send(voter, request)
        self._count_pre_votes(self._pre_votes)

    def _count_pre_votes(self, votes: Mapping[NodeId, bool]) -> None:
        result = vote_result(self.configuration, votes)
        if result is not VoteResult.PENDING:
            self._pre_votes = None
        if result is VoteResult.WON:
            self._campaign(by_transfer=False)

    def _campaign(self, by_transfer: bool) -> None:
        self._round += 1
        self._votes.clear()
        self._by_transfer, self._won = by_transfer, False
        self._algorithm.campaign_at = -inf
        self._algorithm.tick()

    def _handle_vote_request(self, sender: NodeId, message: VoteRequest) -> None:
        journal = self._journal
        sticks = self._role_now is Role.LEADER or self._now < self._follower.contact + self._config.election_s
        if message.term < self.term or (sticks and not message.transfer):
            journal.send(sender, VoteReply(self.term, message.round, False, message.pre))
        elif message.pre:
            up_to_date = (message.last_term, message.last_index) >= (self._log.last_term, self.last_index)
            granted = up_to_date and message.term > self.term
            term = message.term if granted else self.term
            journal.send(sender, VoteReply(term, message.round, granted, True))
        else:
            self._request, self._replied = message, False
            request = {
                "type": "request_vote",
                "term": message.term,
                "last_log_index": message.last_index,
                "last_log_term": message.last_term,
            }
            self._algorithm.receive(sender, request)
            if not self._replied:
                journal.send(sender, VoteReply(self.term, message.round, False, False))

    def _handle_vote_reply(self, sender: NodeId, message: VoteReply) -> None:
        if message.term > self.term and not (message.pre and message.granted):
            self._algorithm.follow(message.term)
        if message.round != self._round or sender not in self.configuration.voters:
            return
        if message.pre:
            if self._pre_votes is not None and message.term <= self.term + 1:
                self._pre_votes[sender] = message.granted
                self._count_pre_votes(self._pre_votes)
        elif message.granted and message.term == self.term and sender not in self._votes:
            self._votes.add(sender)
            self._algorithm.receive(sender, {"type": "response_vote", "term": message.term})

    def _elected(self) -> None:
        """PySyncObj has counted a majority, with its own vote, which counts only when it is durable."""
        self._won = True
        self._maybe_lead()

    def _maybe_lead(self) -> None:
        if self._won and self._role_now is Role.CANDIDATE and self._journal.durable_term == self.term:
            self._won = False
            self._follower.leader = self.id
            self._leadership = Leadership(
                self._config, self._journal, self._algorithm, self._round, self._now
            )

    # -- as a follower -------------------------------------------------------------------------------------

    def _step_follower(
        self, sender: NodeId, message: AppendRequest | Heartbeat | SnapshotChunk | TimeoutNow
    ) -> None:
        """Process a message of a leader: of this term, of a newer one, or of an older one."""
        if message.term < self.term:
            # The sender must learn that it is deposed, for example after a partition. The term in the reply shows it.
            self._journal.send(sender, AppendReply(self.term, message.round, False, 0, 0))
            return
        if message.term == self.term and self._follower.leader not in (None, sender):
            self._violations += 1  # a second leader in one term
            return
        self._pre_votes = None
        self._algorithm.receive(sender, {"type": "append_entries", "term": message.term, "commit_index": 0})
        follower = self._follower
        follower.heard(sender, self._now)
        self._defers = True
        match message:
            case AppendRequest():
                self._append(sender, message)
            case Heartbeat():
                follower.handle_heartbeat(sender, message)
            case SnapshotChunk():
                follower.handle_snapshot_chunk(sender, message)
            case TimeoutNow():
                if self._may_campaign():
                    self._campaign(by_transfer=True)

    def _append(self, sender: NodeId, message: AppendRequest) -> None:
        """Let PySyncObj append the entries that are not here yet, after the last one that is."""
        log, entries, follower = self._log, message.entries, self._follower
        previous, previous_term = message.prev_index, message.prev_term
        new: list[tuple[bytes, int, int]] = []
        if previous < log.base_index or log.term_at(previous) == previous_term:
            first = log.first_difference(entries, max(entries.first_index, log.base_index))
            if first <= min(entries.last_index, max(self.commit_index, follower.verified_index)):
                self._violations += 1  # no leader replaces a committed entry, or one of its own
                follower.contradicted = not follower.verified_index
                return
            previous = max(log.base_index, min(first - 1, entries.last_index))
            previous_term = log.term_at(previous) or 0
            terms = [run.term for run in entries.runs for _ in range(run.count)]
            indexes = range(entries.first_index, entries.last_index + 1)
            new = list(zip(entries.data, indexes, terms, strict=True))[previous + 1 - entries.first_index :]
        request = {
            "type": "append_entries",
            "term": message.term,
            "commit_index": min(message.commit_index, max(previous, entries.last_index)),
            "entries": new,
            "prevLogIdx": previous,
            "prevLogTerm": previous_term,
        }
        self._request = message
        try:
            self._algorithm.receive(sender, request)
        except ValueError:  # a configuration that no leader can have written
            self._violations += 1

    def _answer(self, to: NodeId, index: int, success: bool) -> None:
        request = self._request
        assert isinstance(request, AppendRequest)
        if success:
            self._follower.verified_index = max(self._follower.verified_index, index)
            self._follower.contradicted = False
            self._journal.acknowledge(to, AppendReply(self.term, request.round, True, index, 0), index)
        else:
            hint = self._log.last_at_or_below(request.prev_index, request.prev_term)
            self._journal.send(to, AppendReply(self.term, request.round, False, *hint))

    # -- what PySyncObj decides ----------------------------------------------------------------------------

    def _enter(self, term: int, vote: NodeId | None) -> None:
        """It has entered a term, or has voted."""
        if term > self.term:
            self._journal.enter_term(term, vote)
            self._violations += self._follower.violations
            self._follower = Follower(self._config, self._journal)
        elif vote is not None:
            self._journal.vote_for(vote)

    def _commit(self, index: int) -> None:
        """It has found out that the log is committed up to an index."""
        if self._leadership is not None and self._role_now is Role.LEADER:
            self._leadership.commit(index)
        else:
            self._journal.commit_to(index)

    def _settle(self) -> None:
        """Draw the consequences if this replica no longer leads, or if there are other members now."""
        algorithm, members, leadership = self._algorithm, self.configuration, self._leadership
        self.role = self._role_now
        if leadership is not None and self.role is not Role.LEADER:
            self._confirmed_reads += leadership.reads.take_confirmed()
            self._failed_reads += leadership.reads.unconfirmed()
            self._round = leadership.round
            self._leadership = None
            algorithm.campaign_at = self._now + algorithm.new_timeout_s()
        if members is not self._members:
            self._members = members
            algorithm.voters = algorithm.nodes(members.voters - {self.id})
            algorithm.learners = algorithm.nodes(members.learners - {self.id})
            if self._leadership is not None:
                self._leadership.welcome(members, self._now)
        if self._leadership is None:
            algorithm.connected = algorithm.voters | algorithm.learners
        self._fresh = True
        self._journal.check()
