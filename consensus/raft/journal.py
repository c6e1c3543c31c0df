"""Term, vote and log of one replica: what it holds, what of it is durable, what of it is committed.

The journal owns all of that. `Raft`, `Leader` and `Follower` change it through the methods here.

A promise (a vote, an acknowledgement of entries) is sent only when what it promises is durable. A committed entry never
changes. An entry is handed out for applying only when it is both committed and durable here.

Writes are numbered. `take_write` returns what has changed since the last one, and `persisted` reports that it is
durable. Messages that depend on a write are held until then. A later write may replace entries of an earlier one that
is still in progress; the earlier one then makes the log durable only up to these entries.
"""

from collections import deque
from collections.abc import Sequence

from quorate.core.goals import reachable

from .log import Log
from .membership import Membership, configurations_in, encode_configuration
from .messages import AppendReply, Message
from .types import Configuration, EntryBatch, HardState, NodeId, Recovered, Snapshot


class Stall:
    """Distinguishes a disk that hangs from a slow one, and from a process that was paused.

    Counts how many times in a row a regular check has found the same write not durable. It counts checks, not seconds:
    a process that was paused has not checked, and its disk may have finished meanwhile.
    """

    __slots__ = ("_awaited", "_looks")

    def __init__(self) -> None:
        self._awaited = 0
        self._looks = 0

    def look(self, awaited: int) -> int:
        """Check the write with the number `awaited` (0: none). Returns the number of checks since its first one."""
        if awaited != self._awaited:
            self._awaited, self._looks = awaited, 0
        elif awaited:
            self._looks += 1
        return self._looks


class Journal:
    """The state of a replica that outlives its process, and the messages that wait until it is durable."""

    def __init__(self, recovered: Recovered, configuration: Configuration) -> None:
        """`configuration` is in force until the log contains another one. Raises `ValueError` as `Raft` does."""
        snapshot = recovered.snapshot
        self.snapshot = snapshot
        self.term = recovered.hard_state.term
        self.vote = recovered.hard_state.vote
        self.log, kept = _recovered_log(recovered)
        if self.log.last_term > self.term:
            raise ValueError(
                f"the log ends in term {self.log.last_term}, but the term on disk is {self.term}"
            )
        base = snapshot.meta.index if snapshot else 0
        self.membership = Membership(base, snapshot.meta.configuration if snapshot else configuration)
        if base < self.log.last_index:
            self.membership.add(configurations_in(self.log.batch(base + 1, self.log.last_index), base + 1))
        if self.membership.current.outgoing:
            reachable("raft: a node starts in a change of voters")
        self.commit_index = base  # not kept on disk: the next leader sends it
        self.durable_index = self.log.last_index
        self.durable_term = self.term
        self.handed_index = (
            base  # the last entry that was handed out for applying, or is in a snapshot that was
        )
        self.applied_index = base  # as reported by the shell
        self._written_index = self.log.last_index
        self._written_state = recovered.hard_state
        # If the log on disk does not reach the snapshot, have it dropped before anything is appended to it.
        self._unwritten_snapshot = None if kept else snapshot
        self._write_seq = 0
        self._persisted_seq = 0
        self.disk_steps = 0  # see `Core.disk_worked`
        # The writes in progress: number, term, and the last index of the log, as it is now, that each makes durable.
        self._writes: deque[tuple[int, int, int]] = deque()
        self._held: deque[tuple[int, NodeId, Message]] = deque()
        self.outbox: list[tuple[NodeId, Message]] = []

    # -- messages ------------------------------------------------------------------------------------------

    def send(self, to: NodeId, message: Message) -> None:
        """Send a message that promises nothing, or only what is durable already."""
        self.outbox.append((to, message))

    def send_when_durable(self, to: NodeId, message: Message) -> None:
        """Send a message when all changes so far are durable."""
        seq = self._write_seq + 1 if self._changed() else self._write_seq
        if seq > self._persisted_seq:
            self._held.append((seq, to, message))
        else:
            self.outbox.append((to, message))

    def acknowledge(self, to: NodeId, message: Message, index: int) -> None:
        """Send a message that promises the log up to `index`, and this term, when both are durable."""
        if index <= self.durable_index and self.durable_term == self.term:
            self.outbox.append((to, message))
        else:
            self.send_when_durable(to, message)

    def take_messages(self) -> Sequence[tuple[NodeId, Message]]:
        messages, self.outbox = self.outbox, []
        return messages

    # -- changes -------------------------------------------------------------------------------------------

    def enter_term(self, term: int, vote: NodeId | None) -> None:
        """Move to a later term. Messages that were held back in an earlier term are dropped."""
        assert term > self.term, f"term {term} after {self.term}"
        self.term = term
        self.vote = vote
        self._held.clear()

    def vote_for(self, candidate: NodeId) -> None:
        """Cast the one vote of this term, or repeat it for the same candidate."""
        assert self.vote in (None, candidate), f"voted for {self.vote} in term {self.term}"
        self.vote = candidate

    def append(self, data: Sequence[bytes]) -> int:
        """Append entries of this term, none of them a configuration. Returns their first index."""
        first_index = self.log.last_index + 1
        self.log.append(self.term, data)
        return first_index

    def reconfigure(self, configuration: Configuration) -> int:
        """Append an entry of this term that puts a configuration in force. Returns its index."""
        index = self.append([encode_configuration(configuration)])
        self.membership.add([(index, configuration)])
        return index

    def overwrite(self, batch: EntryBatch, first_index: int) -> None:
        """Replace the log from `first_index` on with the entries of `batch`.

        Raises `ValueError` if they contain an invalid configuration; then nothing has changed.
        """
        assert first_index > self.commit_index, f"entry {first_index} is committed and would change"
        configurations = configurations_in(batch, first_index)
        if first_index <= self.log.last_index:
            reachable("raft: a follower drops entries that conflict with the leader's")
            if first_index <= self.membership.index:
                reachable("raft: a follower drops a change of voters")
            self.log.truncate(first_index)
            self.membership.truncate(first_index)
            self._forget_from(first_index)
        self.log.append_batch(batch, first_index)
        if configurations:
            self.membership.add(configurations)

    def install(self, snapshot: Snapshot) -> None:
        """Replace the whole log with a snapshot."""
        meta = snapshot.meta
        assert meta.index > self.commit_index, f"snapshot {meta.index} at commit index {self.commit_index}"
        reachable("raft: a follower installs a snapshot")
        if meta.configuration.voters != self.membership.current.voters:
            reachable("raft: a snapshot brings other voters")
        self._forget_from(1)
        self.log.reset(meta.index, meta.term)
        self.membership.reset(meta.index, meta.configuration)
        self.snapshot = self._unwritten_snapshot = snapshot
        self.commit_index = self.handed_index = self._written_index = meta.index

    def commit_to(self, index: int) -> bool:
        """Everything up to `index` is committed. Returns True if this was not known."""
        if index <= self.commit_index:
            return False
        assert index <= self.log.last_index, (
            f"commit index {index} beyond the log's end {self.log.last_index}"
        )
        self.commit_index = index
        return True

    def compact(
        self,
        snapshot: Snapshot,
        trailing_entries: int,
        trailing_bytes: int,
        follower_positions: Sequence[int],
    ) -> None:
        """Drop entries well before a snapshot. It must be durable, and of an entry that is applied.

        `follower_positions` lists up to which index each follower has the log, lowest first. The entries that a follower needs next
        are kept if they are smaller than the snapshot that it would need instead.
        """
        meta = snapshot.meta
        if self.snapshot is not None and meta.index <= self.snapshot.meta.index:
            return
        if meta.index > min(self.handed_index, self.durable_index):
            raise ValueError(f"a snapshot of entry {meta.index}, which has not been applied")
        if self.log.term_at(meta.index) != meta.term:
            raise ValueError(f"entry {meta.index} is not of term {meta.term}")
        if meta.configuration != self.membership.at(meta.index):
            raise ValueError(f"entry {meta.index} has another configuration than the snapshot")
        self.snapshot = snapshot
        if meta.configuration.outgoing or self.membership.current.outgoing:
            reachable("raft: the log is compacted in a change of voters")
        self.membership.forget(meta.index)
        index = self.log.trailing(meta.index, trailing_entries, trailing_bytes)
        for last in follower_positions:
            if last >= index:
                break
            if last >= self.log.base_index and self.log.size_bytes(last + 1, meta.index) <= meta.size_bytes:
                index = last
                break
        self.log.compact(index)

    # -- writes --------------------------------------------------------------------------------------------

    def take_write(self) -> tuple[int, HardState | None, Snapshot | None, EntryBatch | None]:
        """What has changed since the last call, and the number of this write (0: nothing has changed)."""
        hard_state = entries = None
        if self.term != self._written_state.term or self.vote != self._written_state.vote:
            hard_state = self._written_state = HardState(self.term, self.vote)
        snapshot, self._unwritten_snapshot = self._unwritten_snapshot, None
        if self._written_index < self.log.last_index:
            entries = self.log.batch(self._written_index + 1, self.log.last_index)
        elif hard_state is None and snapshot is None:
            return 0, None, None, None
        self._write_seq += 1
        self._written_index = self.log.last_index
        self._writes.append((self._write_seq, self.term, self.log.last_index))
        return self._write_seq, hard_state, snapshot, entries

    def persisted(self, write_seq: int, own_id: NodeId) -> list[Message]:
        """All writes up to `write_seq` are durable. Releases held messages; returns those that are for `own_id`."""
        if write_seq > self._write_seq:
            raise ValueError(f"write {write_seq} is durable, but {self._write_seq} was the last")
        while self._writes and self._writes[0][0] <= write_seq:
            self._persisted_seq, self.durable_term, last_index = self._writes.popleft()
            self.durable_index = max(self.durable_index, last_index)
        to_self = []
        while self._held and self._held[0][0] <= self._persisted_seq:
            _, to, message = self._held.popleft()
            if to == own_id:
                to_self.append(message)
            elif self.outbox and _supersedes(to, message, *self.outbox[-1]):
                self.outbox[-1] = to, message
            else:
                self.outbox.append((to, message))
        return to_self

    def take_committed(self) -> EntryBatch | None:
        """Entries that can be applied and were not handed out before."""
        last_index = min(self.commit_index, self.durable_index)
        if last_index <= self.handed_index:
            return None
        batch = self.log.batch(self.handed_index + 1, last_index)
        self.handed_index = last_index
        return batch

    @property
    def awaited(self) -> int:
        """For `Stall`: 0 when all writes are durable, else a number that grows whenever the disk completes something."""
        return self._writes[0][0] + self.disk_steps if self._writes else 0

    def _changed(self) -> bool:
        return (
            self._written_index < self.log.last_index
            or self.term != self._written_state.term
            or self.vote != self._written_state.vote
            or self._unwritten_snapshot is not None
        )

    def _forget_from(self, first_index: int) -> None:
        """From `first_index` on, what is durable or being written no longer matches the log."""
        self.durable_index = min(self.durable_index, first_index - 1)
        self._written_index = min(self._written_index, first_index - 1)
        self._writes = deque((seq, term, min(last, first_index - 1)) for seq, term, last in self._writes)

    def check(self) -> None:
        """Assert the invariants."""
        log = self.log
        assert log.base_index <= self.handed_index <= self.commit_index <= log.last_index
        assert self._written_index <= log.last_index and self.durable_index <= log.last_index
        assert log.last_term <= self.term and self.durable_term <= self.term


def _supersedes(to: NodeId, message: Message, earlier_to: NodeId, earlier: Message) -> bool:
    """Whether an acknowledgement says all that an earlier one does. One sync often covers several messages of the leader."""
    return (
        isinstance(message, AppendReply)
        and isinstance(earlier, AppendReply)
        and (to, message.term, message.success, earlier.success) == (earlier_to, earlier.term, True, True)
        and message.index >= earlier.index
        and message.round >= earlier.round
    )


def _recovered_log(recovered: Recovered) -> tuple[Log, bool]:
    """The log as found on disk, and whether it can be continued there, because it reaches the snapshot."""
    snapshot, entries = recovered.snapshot, recovered.entries
    index, term = (snapshot.meta.index, snapshot.meta.term) if snapshot else (0, 0)
    if not 1 <= entries.first_index <= index + 1:
        raise ValueError(f"the log begins at entry {entries.first_index}, the snapshot ends at {index}")
    if sum(run.count for run in entries.runs) != len(entries):
        raise ValueError(f"{len(entries)} entries, but terms for {sum(run.count for run in entries.runs)}")
    log = Log(index, term)
    if entries.first_index == index + 1:
        log.append_batch(entries, index + 1)
        return log, True
    if len(entries):
        # The term before the first entry is unknown, so the first entry itself becomes the base.
        log.reset(entries.first_index, entries.runs[0].term)
        log.append_batch(entries, entries.first_index + 1)
        if log.term_at(index) == term:
            return log, True
        log.reset(index, term)
    return log, False
