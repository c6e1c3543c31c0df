"""What a shell uses of a replica, whichever implementation decides for it: `Raft`, or PySyncObj.

`Core` owns the journal and the exchange with the shell: facts about the log, and the work that `ready` returns. Its
subclasses decide about terms, votes, leadership and commits.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import ClassVar, Protocol

from .config import RaftConfig
from .follower import Follower
from .journal import Journal
from .messages import (
    INDEX_LEAD_LIMIT,
    TERM_LEAD_LIMIT,
    TERM_STEP_LIMIT,
    AppendRequest,
    Message,
    SnapshotChunk,
)
from .reads import Reads
from .ready import PeerProgress, Proposal, Ready, Status
from .types import Change, Configuration, NodeId, Recovered, Role, Snapshot

DELAY_FACTOR = 4.0  # the extra time, in delays of its own event loop
MAX_EXTRA = 4.0  # the same in election timeouts, at most
HALF_LIFE_S = 5.0  # of a delay that does not come again

BACKLOG_ENTRIES = 5_000
"""A replica with more entries than this to apply lets others lead first: applying them may take seconds."""


class Patience:
    """Extends the timeouts of a replica while its own event loop is late.

    On a busy node, what the others have sent is handled late, so their silence says little about them. With the normal
    timeouts, nodes with busy processors would depose one leader after another.
    """

    __slots__ = ("_late_s", "_max_extra_s", "_observed_at")

    def __init__(self, election_s: float, now: float) -> None:
        self._max_extra_s = MAX_EXTRA * election_s
        self._late_s = 0.0
        self._observed_at = now

    @property
    def extra_s(self) -> float:
        """To be added to every timeout after which this replica acts without the others."""
        return DELAY_FACTOR * self._late_s

    def observe(self, now: float, late_s: float) -> float:
        """Record that the event loop is `late_s` late. Returns the increase of `extra_s`."""
        if late_s > self._max_extra_s:  # this node was suspended, not busy
            return 0.0
        before = self.extra_s
        faded_s = self._late_s * 0.5 ** ((now - self._observed_at) / HALF_LIFE_S)
        self._late_s, self._observed_at = min(max(late_s, faded_s), self._max_extra_s / DELAY_FACTOR), now
        return max(0.0, self.extra_s - before)


class Leadership(Protocol):
    """What a replica asks of its own leadership."""

    reads: Reads

    def propose(self, data: Sequence[bytes]) -> Proposal: ...

    def begin_transfer(self, target: NodeId, now: float) -> None: ...


class Core(ABC):
    """One replica of a group. The docstring of `quorate.consensus.raft` is its manual."""

    engine: ClassVar[str]
    """The name of the implementation, as users choose it."""
    changes_voters: ClassVar[bool] = True

    def __init__(
        self, config: RaftConfig, recovered: Recovered, rng: Callable[[], float], now: float
    ) -> None:
        """`rng` returns floats in [0, 1). Raises `ValueError` if the recovered state contradicts itself."""
        self.id = config.id
        self.role = Role.FOLLOWER
        self._config = config
        self._rng = rng
        self._journal = Journal(recovered, config.configuration)
        self._follower = Follower(config, self._journal)
        self._round = int(rng() * (1 << 31))  # random, so that replies to an earlier process do not match
        self._patience = Patience(config.election_s, now)
        self._defers = True  # see `_must_catch_up`
        self._confirmed_reads: list[tuple[int, int]] = []
        self._failed_reads: list[int] = []
        self._told = Status(Role.FOLLOWER, self.term, None)
        self._fresh = True  # something has happened since the last Ready
        self._violations = 0

    # -- facts ---------------------------------------------------------------------------------------------

    @property
    def term(self) -> int:
        return self._journal.term

    @property
    def vote(self) -> NodeId | None:
        """The candidate that it voted for in its term, durable or not."""
        return self._journal.vote

    @property
    def leader(self) -> NodeId | None:
        """The leader of this term as far as known; None also while it is unreachable."""
        return self.id if self.role is Role.LEADER else self._follower.leader_in_reach

    @property
    def configuration(self) -> Configuration:
        """The last configuration in the log. It may not be committed yet."""
        return self._journal.membership.current

    @property
    def configuration_index(self) -> int:
        """Index of the entry that put `configuration` in force."""
        return self._journal.membership.index

    def configuration_at(self, index: int) -> Configuration | None:
        """The configuration as of an entry; None if a later snapshot has replaced it."""
        return self._journal.membership.at(index)

    @property
    def commit_index(self) -> int:
        return self._journal.commit_index

    @property
    def applied_index(self) -> int:
        """Last entry that the shell has reported as applied."""
        return self._journal.applied_index

    @property
    def durable_index(self) -> int:
        """Last entry of the log that is durable here."""
        return self._journal.durable_index

    @property
    def first_index(self) -> int:
        """First entry that is held in memory."""
        return self._journal.log.first_index

    @property
    def last_index(self) -> int:
        return self._journal.log.last_index

    @property
    def snapshot(self) -> Snapshot | None:
        """The latest snapshot."""
        return self._journal.snapshot

    @property
    def violations(self) -> int:
        """How many messages were dropped because no correct peer sends them. It should be 0."""
        return self._violations + self._follower.violations

    @property
    def contradicted(self) -> bool:
        """The leader has other entries than this replica has committed, and has agreed with it on nothing in this term.

        Either the leader is faulty, or a majority has lost what it had promised, for example because old copies of
        disks were restored.
        """
        return self._follower.contradicted

    def committed_after(self, index: int) -> AppendRequest | SnapshotChunk:
        """The committed entries after this one, as many as fit into a message, or else the beginning of the snapshot.

        For nodes that keep no log themselves. There must be a later committed entry.
        """
        journal, config = self._journal, self._config
        term = journal.log.term_at(index)
        if term is None:
            assert journal.snapshot is not None, "what is compacted away is in a snapshot"
            return self.snapshot_part(journal.snapshot, 0)
        count = min(config.max_batch_entries, journal.commit_index - index)
        entries = journal.log.batch_within(index + 1, count, config.max_batch_bytes)
        return AppendRequest(journal.term, 0, index, term, journal.commit_index, entries)

    def snapshot_part(self, snapshot: Snapshot, offset: int) -> SnapshotChunk:
        """A part of a snapshot of this log, for the same nodes."""
        data = snapshot.data[offset : offset + self._config.snapshot_chunk_bytes]
        return SnapshotChunk(self._journal.term, 0, snapshot.meta, offset, data)

    def term_at(self, index: int) -> int | None:
        """Term of an entry; None if it is compacted away or beyond the end."""
        return self._journal.log.term_at(index)

    @abstractmethod
    def progress(self) -> Mapping[NodeId, PeerProgress]:
        """The progress of the peers, as seen by their leader. Empty on other replicas."""

    def take_forgetful(self) -> tuple[NodeId, int] | None:
        """A peer that has lost entries it had acknowledged to this leader, and the last of them. Returned once.

        The leader sends them again. If messages overtake each other, as in tests, it can be a false alarm.
        """
        return None

    # -- requests ------------------------------------------------------------------------------------------

    def propose(self, data: Sequence[bytes], now: float) -> Proposal:
        """Append entries, none of which may be empty or begin with `CONFIGURATION_MARK`. They are not committed yet.

        Raises `ProposalRefused` if this replica does not lead, is transferring leadership, or already has
        `max_uncommitted_bytes`.
        """
        leader = self._leading()
        self._fresh = True
        return leader.propose(data)

    def read(self, context: int, now: float) -> None:
        """Request a linearizable read. `context` is returned in `Ready.reads` or in `Ready.failed_reads`.

        Reads wait until the first entry of this term is committed. Raises `ProposalRefused` (not the leader).
        """
        self._leading().reads.add(context)
        self._fresh = True

    def transfer(self, target: NodeId, now: float) -> None:
        """Transfer leadership to `target` (dissertation 3.10): bring it up to date, then let it campaign.

        Proposals are refused meanwhile. The transfer is abandoned after `election_s`. Raises `ProposalRefused` (not the
        leader) or `ValueError` (not a voter).
        """
        self._leading().begin_transfer(target, now)
        self._fresh = True

    @abstractmethod
    def bootstrap(self, voters: frozenset[NodeId], now: float) -> None:
        """Write the first entry of a new group: its voters, including this replica. It campaigns at the next `tick`.

        Only one replica may do this, once, and only while no replica has a log. Otherwise there would be two groups
        that take themselves for the same one. Raises `ValueError` if this replica has a log or a configuration already.
        """

    @abstractmethod
    def change(self, target: Configuration, now: float, lost: frozenset[NodeId] = frozenset()) -> Change:
        """Change to the voters and learners of `target` (joint consensus, paper section 6).

        The change begins when a majority of the current voters and one of the new voters have made a new entry durable,
        and still reply. The result says when it has begun, and can withdraw it until then.
        So new voters should be learners first, since only members receive the log. If that takes longer than an election
        timeout, nothing happens, and the caller should ask again. A leader may remove itself; it leads until that is
        committed.

        `lost` are voters that have lost their disks, or are gone for good. They count as silent. So every committed
        entry, and every vote that could still elect a leader, is known to some member of every later quorum, even if
        what the lost ones had promised is forgotten. If one of them replies, nothing happens.

        Raises `ProposalRefused` (not the leader, or another change is not committed yet), and `ValueError` if `target`
        has no voters or is a joint configuration, or if one of the `lost` is in it or is this replica.
        """

    @abstractmethod
    def unreachable(self, peer: NodeId, now: float) -> None:
        """The connection to `peer` broke. This is a hint: safety does not depend on it, and a wrong one is harmless.

        If `peer` was the leader, this replica campaigns soon instead of after a full timeout. The voters take turns, at
        least half a heartbeat time divided by their number apart, so that they do not split the vote.
        """

    # -- time and messages ---------------------------------------------------------------------------------

    @abstractmethod
    def deadline(self) -> float:
        """When `tick` should be called next. Any other call may change it."""

    @abstractmethod
    def tick(self, now: float, late_s: float = 0.0) -> None:
        """Do what is due at this time. Early calls do nothing. `late_s`: how long after its time this call comes."""

    @abstractmethod
    def step(self, sender: NodeId, message: Message, now: float) -> None:
        """Process a message from a peer. Never raises for a message that `decode` has returned.

        Requests are answered whoever the sender is, because it may belong to a configuration that this replica has not
        received yet (dissertation 4.1). Replies count only from members.
        """

    # -- work for the shell, and its reports ---------------------------------------------------------------

    def ready(self, now: float) -> Ready | None:
        """All the work that the calls since the last `ready` have caused, or None if there is none."""
        if not self._fresh:
            return None
        self._fresh = False
        journal = self._journal
        if self.role is Role.LEADER:
            self._send(now)  # in which it may step down
        leads = self.role is Role.LEADER
        leader = self.id if leads else self._follower.leader_in_reach
        offered = None if leads else self._follower.take_offer()
        write_seq, hard_state, snapshot, entries = journal.take_write()
        messages = journal.take_messages() if journal.outbox else ()
        committed = journal.take_committed() if journal.commit_index > journal.handed_index else None
        reads, self._confirmed_reads = self._confirmed_reads, []
        failed_reads, self._failed_reads = self._failed_reads, []
        status, told = None, self._told
        if self.role is not told.role or journal.term != told.term or leader != told.leader:
            status = self._told = Status(self.role, journal.term, leader)
        if committed is None and not (write_seq or messages or reads or failed_reads or status or offered):
            return None
        return Ready(
            write_seq,
            hard_state,
            snapshot,
            entries,
            messages,
            committed,
            reads,
            failed_reads,
            status,
            offered,
        )

    @abstractmethod
    def _send(self, now: float) -> None:
        """As the leader, put everything that is worth sending now into the journal's outbox, as one round."""

    @abstractmethod
    def persisted(self, write_seq: int, now: float) -> None:
        """All writes up to `write_seq` are durable. Raises `ValueError` if there was no such write."""

    def examined(self, snapshot: Snapshot, valid: bool, now: float) -> None:
        """Report whether the state machine can be restored from a snapshot that was `offered`.

        An invalid snapshot is refused, and the leader sends it again. Call this once for each offer. The answer to an
        offer of an earlier term is ignored.
        """
        self._fresh = True
        self._follower.examined(snapshot, valid)
        self._journal.check()

    def disk_worked(self, steps: int) -> None:
        """The disk has completed this many operations so far. While the number grows, the disk is slow, but does not hang."""
        self._journal.disk_steps = steps

    def applied(self, index: int) -> None:
        """The state machine has applied everything up to `index`. Raises `ValueError` if it was not handed out."""
        if index > self._journal.handed_index:
            raise ValueError(
                f"entry {index} was not handed out, only those up to {self._journal.handed_index}"
            )
        self._journal.applied_index = max(self._journal.applied_index, index)

    def compact(self, snapshot: Snapshot, positions: Sequence[int] = ()) -> None:
        """Drop the entries before a snapshot. It must be durable, and of an entry that is applied.

        `trailing_entries` are kept, as far as they fit into `trailing_bytes`. A leader also keeps the entries that a
        follower in contact needs next, if they are smaller than the snapshot. The same holds for other nodes that have the
        log up to `positions`. A snapshot older than the current one is ignored. The shell compacts the log on disk. Raises
        `ValueError` if the snapshot does not belong to this log.
        """
        meta = snapshot.meta
        if meta.index > self._journal.applied_index:
            raise ValueError(
                f"a snapshot of entry {meta.index}, but only those up to {self._journal.applied_index} are applied"
            )
        if meta.size_bytes != len(snapshot.data):
            raise ValueError("the size of the snapshot's data does not match its description")
        config = self._config
        self._journal.compact(
            snapshot,
            config.trailing_entries,
            config.trailing_bytes,
            sorted([*self._follower_positions(), *positions]),
        )

    @abstractmethod
    def _follower_positions(self) -> Sequence[int]:
        """Up to which index each follower in contact has the log, or will have it after its snapshot."""

    # -- for the implementations ---------------------------------------------------------------------------

    @abstractmethod
    def _leading(self) -> Leadership:
        """What this replica has while it leads. Raises `ProposalRefused` if it does not."""

    @abstractmethod
    def _follow_in(self, term: int, now: float) -> None:
        """Become a follower in a later term."""

    def _admits(self, sender: NodeId, message: Message, now: float) -> bool:
        """Whether to process a message. If its term is far ahead, this replica only makes a step towards it."""
        if sender == self.id or self._out_of_reach(message):
            self._violations += 1
            return False
        if message.term > self._journal.term + TERM_STEP_LIMIT:
            self._follow_in(self.term + TERM_STEP_LIMIT, now)
            return False
        return True

    def _out_of_reach(self, message: Message) -> bool:
        """Whether no cluster can have reached this term, or the index of this snapshot."""
        if isinstance(message, SnapshotChunk) and message.meta.index > self.last_index + INDEX_LEAD_LIMIT:
            return True
        return message.term > self._journal.term + TERM_LEAD_LIMIT

    def _may_lead(self) -> bool:
        """Whether it is a voter, or was one before a change that may not be committed.

        A removed voter may be the only one that can be elected, because the others lack the entry that removes it. It
        leads until that entry is committed (dissertation 4.2.2).

        A restart sets the commit index back, perhaps to before this replica became a voter. But every configuration
        except the last is committed, because a leader appends the next one only then.
        """
        index = max(self.commit_index, self.configuration_index - 1)
        committed = self.configuration_at(index) or self.configuration
        return self.id in self.configuration.electorate | committed.electorate

    def _must_catch_up(self) -> bool:
        """Let the others campaign first, once: as a leader, it could not serve before it has applied its log."""
        defers, self._defers = self._defers and len(self.configuration.electorate) > 1, False
        return defers and self.last_index - self.applied_index > BACKLOG_ENTRIES
