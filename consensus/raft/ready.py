"""The interface between the Raft core and its shell: the work that the core requests, and what it reports."""

from collections.abc import Sequence
from enum import Enum

from quorate.core import record

from .messages import Message
from .types import EntryBatch, HardState, NodeId, Role, Snapshot


@record(frozen=True, slots=True)
class Status:
    """The leader, as far as this replica knows, and its own role."""

    role: Role
    term: int
    leader: NodeId | None


@record(frozen=True, slots=True)
class Proposal:
    """The position of proposed entries. They are committed if the entry applied there is of this term.

    If an entry of another term is applied there, they are lost for good.
    """

    term: int
    first_index: int
    count: int


class PeerState(Enum):
    """How a leader sends to a peer: one probe at a time until their logs agree; entries; a snapshot."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


@record(frozen=True, slots=True)
class PeerProgress:
    """A leader's view of a peer. `contact` is when its last reply arrived, by the shell's clock; -inf: it has not replied."""

    state: PeerState
    match_index: int
    applied_index: int
    next_index: int
    inflight: int
    contact: float


@record(frozen=True, slots=True)
class Ready:
    """Work for the shell, in the order of the fields. Readies must be handled in the order in which they are returned.

    The shell need not wait for one Ready to become durable before it asks for the next. It may write several and sync
    once; `persisted` is cumulative.
    """

    write_seq: int = 0
    """Not 0: call `persisted(write_seq)` when the next three fields will survive a power failure.

    So must those of all earlier Readies. Until then, the core holds back whatever depends on them.
    """

    hard_state: HardState | None = None
    """Write it. It replaces the previous one."""

    snapshot: Snapshot | None = None
    """A snapshot from the leader that `examined` has reported as valid. Save it, and drop the whole log on disk.

    The log continues after it. Restore the state machine from it, then call `applied(meta.index)`. In the first Ready
    after a start, it can be the recovered snapshot itself, if the log on disk did not reach it.
    """

    entries: EntryBatch | None = None
    """Append to the log on disk, replacing whatever is there from `entries.first_index` on."""

    messages: Sequence[tuple[NodeId, Message]] = ()
    """Send immediately, even before the writes above are durable. Losing a message does no harm.

    The same object may be addressed to several peers. Encode it only once.
    """

    committed: EntryBatch | None = None
    """Apply to the state machine, in order, then call `applied(committed.last_index)`.

    They are durable here. An entry of zero bytes changes nothing.
    """

    reads: Sequence[tuple[int, int]] = ()
    """(context, index): the read may be served as soon as everything up to `index` is applied here."""

    failed_reads: Sequence[int] = ()
    """Contexts of reads that this replica cannot confirm because it no longer leads. Ask another replica."""

    status: Status | None = None
    """Set if role, term or leader have changed."""

    offered: Snapshot | None = None
    """A complete snapshot from the leader, with the right checksum. Nothing depends on it yet.

    Try to restore a separate state machine from it, then call `examined(offered, valid, now)`. This may take its time.
    If it is valid, a later Ready has it as `snapshot`.
    """
