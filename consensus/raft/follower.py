"""What a replica does for a leader: store its entries, learn what is committed, receive its snapshots.

A `Follower` exists for one term. It owns `verified_index`, which says how much of the log here equals the leader's.

An entry that matches is never removed. Only entries in the verified prefix count as committed. A snapshot that is
outdated, has the wrong checksum, or cannot be restored is neither installed nor acknowledged.
"""

import crc32c

from .config import RaftConfig
from .journal import Journal
from .messages import (
    AppendReply,
    AppendRequest,
    Heartbeat,
    HeartbeatReply,
    SnapshotChunk,
    SnapshotReply,
)
from .types import NodeId, Snapshot, SnapshotMeta

OUT_OF_REACH = float("-inf")
SNAPSHOT_GROWTH = 4  # a snapshot over the limit may be at most this many times as large as the last one here


class Incoming:
    """A snapshot that is being received, and its checksum so far."""

    __slots__ = ("checksum", "meta", "parts", "size_bytes")

    def __init__(self, meta: SnapshotMeta) -> None:
        self.meta = meta
        self.parts: list[bytes] = []
        self.size_bytes = 0
        self.checksum = 0

    def add(self, data: bytes) -> None:
        self.parts.append(data)
        self.size_bytes += len(data)
        self.checksum = crc32c.crc32c(data, self.checksum)


class Offer:
    """A complete snapshot for the shell to examine, and the chunk that completed it."""

    __slots__ = ("chunk", "sender", "snapshot", "taken")

    def __init__(self, sender: NodeId, chunk: SnapshotChunk, snapshot: Snapshot) -> None:
        self.sender = sender
        self.chunk = chunk
        self.snapshot = snapshot
        self.taken = False


class Follower:
    """One term of following. A term has one `leader`; None until it is known."""

    def __init__(self, config: RaftConfig, journal: Journal) -> None:
        self._config = config
        self._journal = journal
        self._incoming: Incoming | None = None
        self._offer: Offer | None = None
        self.leader: NodeId | None = None
        self.leader_in_reach: NodeId | None = None  # the same, but None while it is unreachable
        self.contact = OUT_OF_REACH  # when the leader was last heard of
        self.verified_index = 0
        self.violations = 0
        self.contradicted = False

    def heard(self, leader: NodeId, now: float) -> None:
        """A message of this term's leader has arrived."""
        self.leader = self.leader_in_reach = leader
        self.contact = now

    def lose_contact(self) -> None:
        """The leader is unreachable. This replica does not stick to it until it hears from it again."""
        self.leader_in_reach, self.contact = None, OUT_OF_REACH

    def handle_append(self, sender: NodeId, message: AppendRequest) -> None:
        journal, log, entries = self._journal, self._journal.log, message.entries
        # What is compacted away here is committed, hence equal to the leader's log. It needs no comparison.
        if message.prev_index >= log.base_index and log.term_at(message.prev_index) != message.prev_term:
            hint_index, hint_term = log.last_at_or_below(message.prev_index, message.prev_term)
            journal.send(sender, AppendReply(message.term, message.round, False, hint_index, hint_term))
            return
        new_index = log.first_difference(entries, max(entries.first_index, log.base_index))
        last_index = entries.last_index
        if new_index <= last_index:
            if new_index <= max(journal.commit_index, self.verified_index):
                self.violations += 1  # no leader replaces a committed entry, or one of its own
                self.contradicted = not self.verified_index
                return
            try:
                journal.overwrite(entries, new_index)
            except ValueError:  # a configuration that no leader can have written
                self.violations += 1
                return
        self._verified(last_index, message.commit_index)
        self._acknowledge(sender, message.round, last_index)

    def handle_heartbeat(self, sender: NodeId, message: Heartbeat, clock_ms: int = 0) -> None:
        self._verified(self.verified_index, message.commit_index)
        if message.round:
            journal = self._journal
            reply = HeartbeatReply(
                message.term, message.round, journal.commit_index, journal.applied_index, clock_ms
            )
            self._journal.send(sender, reply)

    def handle_snapshot_chunk(self, sender: NodeId, message: SnapshotChunk) -> None:
        if not self._has_snapshot(sender, message) and self._offer is None:
            self._receive(sender, message)  # otherwise, the reply follows when the offer has been examined

    def take_offer(self) -> Snapshot | None:
        """A snapshot for the shell to examine. Returned once."""
        if self._offer is None or self._offer.taken:
            return None
        self._offer.taken = True
        return self._offer.snapshot

    def examined(self, snapshot: Snapshot, valid: bool) -> None:
        """The shell has tried to restore the state machine from an offered snapshot."""
        offer = self._offer
        if offer is None or offer.snapshot is not snapshot:
            return  # of an earlier term
        self._offer = None
        if not valid:
            self.violations += 1
            self._answer_chunk(offer.sender, offer.chunk, False, 0)
        elif not self._has_snapshot(offer.sender, offer.chunk):  # entries may have arrived meanwhile
            meta = snapshot.meta
            self._journal.install(snapshot)
            self._verified(meta.index, meta.index)
            self._acknowledge(offer.sender, offer.chunk.round, meta.index)

    def _has_snapshot(self, sender: NodeId, message: SnapshotChunk) -> bool:
        """Whether the log here already covers the snapshot. If so, the leader is notified."""
        meta, log = message.meta, self._journal.log
        if meta.index <= self._journal.commit_index:
            # Outdated: it could only undo committed entries. Reply with where the entries after it begin.
            index = self._journal.commit_index
            hint_term = log.term_at(index) or 0
            self._journal.send(sender, AppendReply(message.term, message.round, False, index, hint_term))
        elif log.term_at(meta.index) == meta.term:
            # The log here has all of it (Log Matching Property), and it is committed: nothing to install.
            self._verified(meta.index, meta.index)
            self._acknowledge(sender, message.round, meta.index)
        else:
            return False
        self._incoming = None
        return True

    def _receive(self, sender: NodeId, message: SnapshotChunk) -> None:
        meta, incoming = message.meta, self._incoming
        if incoming is None or incoming.meta != meta:
            incoming = Incoming(meta)
        if meta.size_bytes > self._size_limit_bytes():
            self.violations += 1  # more than fits into memory
            self._answer_chunk(sender, message, False, 0)
        elif message.offset > incoming.size_bytes:
            self._answer_chunk(sender, message, False, incoming.size_bytes)
        else:
            self._incoming = incoming
            incoming.add(message.data[incoming.size_bytes - message.offset :])
            if incoming.size_bytes < meta.size_bytes:
                self._answer_chunk(sender, message, True, incoming.size_bytes)
            else:
                self._complete(sender, message, incoming)

    def _size_limit_bytes(self) -> int:
        """The largest snapshot that is accepted. It is held in memory as a whole."""
        own = self._journal.snapshot
        return max(self._config.max_snapshot_bytes, SNAPSHOT_GROWTH * own.meta.size_bytes if own else 0)

    def _complete(self, sender: NodeId, message: SnapshotChunk, incoming: Incoming) -> None:
        meta, self._incoming = incoming.meta, None
        if incoming.checksum != meta.checksum:
            self.violations += 1
            self._answer_chunk(sender, message, False, 0)
        else:
            self._offer = Offer(sender, message, Snapshot(meta, b"".join(incoming.parts)))

    def _answer_chunk(self, sender: NodeId, message: SnapshotChunk, accepted: bool, offset: int) -> None:
        reply = SnapshotReply(message.term, message.round, accepted, message.meta.index, offset)
        self._journal.send(sender, reply)

    def _acknowledge(self, sender: NodeId, round_: int, index: int) -> None:
        reply = AppendReply(self._journal.term, round_, True, index, 0)
        self._journal.acknowledge(sender, reply, index)

    def _verified(self, index: int, leader_commit: int) -> None:
        """The log up to `index` equals the leader's, so the leader's commit index is valid here up to there."""
        self.verified_index = max(self.verified_index, index)
        self.contradicted = self.contradicted and not index
        self._journal.commit_to(min(leader_commit, self.verified_index))
