"""The values that the Raft core, its log on disk and its shell exchange. All are immutable.

Entries are passed as a list of byte strings, and their terms separately in run-length form, so that the work per entry
is slicing at C speed. An entry of zero bytes has no effect; a new leader appends one in its own term.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum

from quorate.core import QuorateError, record

NodeId = str


class Refusal(Enum):
    """Why a replica refused a request."""

    NOT_LEADER = "not the leader"
    TRANSFERRING = "leadership is being transferred"
    OVERLOADED = "too much data is uncommitted"
    CHANGING = "another configuration change is not committed yet"
    UNSUPPORTED = "this implementation of Raft cannot change the voters"


class ProposalRefused(QuorateError):
    """A `propose`, `read` or `transfer` was refused. Nothing happened.

    `leader` is the replica to ask instead, as far as this one knows, or None.
    """

    def __init__(self, reason: Refusal, leader: NodeId | None) -> None:
        super().__init__(f"{reason.value}; the leader is {leader or 'unknown'}")
        self.reason = reason
        self.leader = leader


class Role(Enum):
    """The role of a replica in its term (Raft paper 5.1; for the pre-candidate, dissertation 9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


@dataclass(frozen=True, slots=True)
class Configuration:
    """The voters. During a change, `outgoing` are the previous voters, and a majority of each set must agree.

    `learners` receive the log and have no vote (dissertation 4.2.1, 4.3).
    """

    voters: frozenset[NodeId]
    outgoing: frozenset[NodeId] = frozenset()
    learners: frozenset[NodeId] = frozenset()

    @property
    def electorate(self) -> frozenset[NodeId]:
        """All replicas whose votes may count."""
        return self.voters | self.outgoing

    @property
    def members(self) -> frozenset[NodeId]:
        """All replicas that receive the log."""
        return self.voters | self.outgoing | self.learners


@dataclass(frozen=True, slots=True)
class HardState:
    """What a replica must never forget (Raft paper, figure 2): its term, and its vote in that term."""

    term: int = 0
    vote: NodeId | None = None


@record(frozen=True, slots=True)
class TermRun:
    """`count` consecutive entries of one term."""

    term: int
    count: int


@record(frozen=True, slots=True)
class EntryBatch:
    """Consecutive entries: `data[i]` has index `first_index + i`. `runs` has the terms of all of them, in order."""

    first_index: int
    runs: tuple[TermRun, ...]
    data: Sequence[bytes]

    def __len__(self) -> int:
        return len(self.data)

    @property
    def last_index(self) -> int:
        """Index of the last entry (`first_index - 1` if there is none)."""
        return self.first_index + len(self.data) - 1


@dataclass(frozen=True, slots=True)
class SnapshotMeta:
    """The log prefix that a snapshot replaces. `checksum` is the CRC32C of its data."""

    index: int
    term: int
    configuration: Configuration
    checksum: int
    size_bytes: int


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The state machine after entry `meta.index`, as bytes."""

    meta: SnapshotMeta
    data: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class Recovered:
    """What a replica finds on its disk at start.

    `entries` begin at any index up to `snapshot.meta.index + 1`; without a snapshot, at 1. There is no gap between the
    snapshot and the entries.
    """

    hard_state: HardState
    snapshot: Snapshot | None
    entries: EntryBatch


@dataclass(slots=True)
class Change:
    """A request to change the configuration. It begins when a quorum before it, and one after it, has the entry `index`.

    They must also have replied to `round`, which was sent after that. `lost` are voters that have lost their disks. They count as
    silent. When it has `begun`, it is in the leader's log.
    """

    target: Configuration
    lost: frozenset[NodeId] = frozenset()
    index: int = 0
    asked_at: float = 0.0
    round: int = 0
    begun: bool = False
    withdrawn: bool = False

    def withdraw(self) -> None:
        """If it has not begun, it never will."""
        self.withdrawn = True
