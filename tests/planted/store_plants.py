"""Bugs in consensus: in the Raft core, in its log on disk, in the sessions. A context manager each.

Each changes one place, as a slip of somebody who writes that place might. `test_plants.py` checks that each does what its name
says, and nothing else.
"""

from collections.abc import Iterable
from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch
from weakref import WeakKeyDictionary

from crc32c import crc32c

from quorate.consensus import Event, KeyValue, SessionInfo
from quorate.consensus.engines.client import store_client
from quorate.consensus.engines.client.leader_client import Reply
from quorate.consensus.engines.client.protocol import Confirmed, Gone, Keepalive, Renew
from quorate.consensus.engines.raft.leader_service import LeaderService
from quorate.consensus.engines.raft.replica import Replica
from quorate.consensus.engines.sql.eras import Eras, Step
from quorate.consensus.raft import core as core_module
from quorate.consensus.raft import leader as leader_module
from quorate.consensus.raft.journal import Journal
from quorate.consensus.raft.leader import Leader
from quorate.consensus.raft.membership import committed_index
from quorate.consensus.raft.types import EntryBatch, HardState, Snapshot
from quorate.consensus.sessions import HolderSession, LeaderSessions, _Lease
from quorate.consensus.state.commands import Branch
from quorate.consensus.state.keyspace import KeySpace
from quorate.consensus.state.machine import StoreMachine
from quorate.consensus.state.session_state import Remembered, SessionState
from quorate.consensus.state.snapshot import StateSnapshot
from quorate.consensus.storage.datadir import DataDir
from quorate.consensus.storage.records import _TAIL, HEAD_BYTES, MAGIC, Framing, Kind, Record
from quorate.jepsen_like.simulation.tables import Tables

Planted = AbstractContextManager[Any]


# -- the Raft core ---------------------------------------------------------------------------------------------


def vote_not_stored() -> Planted:
    """Term and vote go to the disk with the next entries only."""
    take_write = Journal.take_write

    def careless(
        self: Journal,
    ) -> tuple[int, HardState | None, Snapshot | None, EntryBatch | None]:
        number, _, snapshot, entries = take_write(self)
        state = HardState(self.term, self.vote) if entries is not None else None
        return number, state, snapshot, entries

    return patch.object(Journal, "take_write", careless)


def acknowledged_before_replication() -> Planted:
    """A leader commits what it has on its own disk."""

    def maybe_commit(self: Leader) -> None:
        journal, before = self._journal, self._journal.commit_index
        index = journal.durable_index
        if index > before and journal.log.term_at(index) == journal.term and journal.commit_to(index):
            self._uncommitted_bytes -= journal.log.size_bytes(before + 1, index)

    return patch.object(Leader, "maybe_commit", maybe_commit)


def old_entries_committed_by_counting() -> Planted:
    """A leader commits an entry of an earlier term because a majority has it (Raft paper, figure 8)."""

    def maybe_commit(self: Leader) -> None:
        journal, before = self._journal, self._journal.commit_index
        acked = {peer: progress.match_index for peer, progress in self.peers.items()}
        acked[self._config.id] = journal.durable_index
        index = committed_index(self._journal.membership.current, acked)
        if index > before and journal.commit_to(index):
            self._uncommitted_bytes -= journal.log.size_bytes(before + 1, index)

    return patch.object(Leader, "maybe_commit", maybe_commit)


def any_term_believed() -> Planted:
    """A replica takes over any term that it hears of, also one after which there can be no other."""
    return patch.multiple(core_module, TERM_LEAD_LIMIT=1 << 62, TERM_STEP_LIMIT=1 << 62)


def leader_waits_for_its_disk() -> Planted:
    """A leader never steps down because of its own disk."""
    return patch.object(leader_module, "DISK_PATIENCE", 1 << 30)


def emptied_voter_counts_as_the_old_one() -> Planted:
    """A voter is known by its name alone, so one that has lost its directory votes as if it had not."""
    return patch.object(
        DataDir, "dir_id", property(lambda self: crc32c(self.node.encode()).to_bytes(16, "big"))
    )


def stale_read() -> Planted:
    """A leader answers reads from what it knows, without asking a quorum whether it still leads."""

    def confirm_reads(self: Leader) -> None:
        self.reads.confirm(self.round)

    return patch.object(Leader, "_confirm_reads", confirm_reads)


# -- the shell and the disk ------------------------------------------------------------------------------------


def acknowledged_before_fsync() -> Planted:
    """Written is taken for durable: the sync comes after the promise."""

    def sync(self: Replica, now: float) -> None:
        self._persisted(self._written)
        self._wake()
        self._storage.start_sync(lambda error: None)

    return patch.object(Replica, "_sync", sync)


def torn_record_accepted() -> Planted:
    """A record whose head is there counts as whole; nobody looks at its checksum."""

    def decode(self: Framing, data: bytes, offset: int) -> Record | None:
        head_end = offset + HEAD_BYTES
        if head_end > len(data) or data[offset : offset + 4] != MAGIC:
            return None
        length, creation, kind, durable, index, term = _TAIL.unpack_from(data, offset + 8)
        end = head_end + length
        if end > len(data) or kind not in frozenset(int(known) for known in Kind) or durable > offset:
            return None
        return Record(offset, end, kind, creation, durable, index, term, memoryview(data)[head_end:end])

    return patch.object(Framing, "decode", decode)


# -- the state machine -----------------------------------------------------------------------------------------


def retried_request_applied_twice() -> Planted:
    """What was done is not remembered, so a second copy of a request is done again."""

    def remember(self: SessionState, sequence: int, result: Remembered, size_bytes: int) -> None:
        return

    return patch.object(SessionState, "remember", remember)


def session_removed_in_one_turn() -> Planted:
    """The keys of a session that has ended are all removed in one turn of the loop."""
    sweep = StoreMachine.sweep

    def thorough(self: StoreMachine, most: int) -> list[Event]:
        return sweep(self, 1 << 60)

    return patch.object(StoreMachine, "sweep", thorough)


def snapshot_forgets_session() -> Planted:
    """A snapshot holds the sessions that own keys, and no others."""
    of = StateSnapshot.of

    def forgetful(
        applied_index: int, revision: int, sessions: Iterable[SessionState], keys: KeySpace
    ) -> StateSnapshot:
        return of(applied_index, revision, [state for state in sessions if state.keys], keys)

    return patch.object(StateSnapshot, "of", forgetful)


def fence_repeats() -> Planted:
    """A key that is created again after its removal continues where it ended, with the same fence."""
    perform = StoreMachine._perform
    removed: WeakKeyDictionary[StoreMachine, dict[bytes, int]] = WeakKeyDictionary()

    def continued(
        self: StoreMachine, branch: Branch
    ) -> tuple[tuple[KeyValue | None, ...], tuple[Event, ...]]:
        results, events = perform(self, branch)
        fences = removed.setdefault(self, {})
        for event in events:
            if event.now is None and event.before is not None:
                fences[event.key] = event.before.create_revision
            elif event.key in fences:  # the result, the event and the store share this object
                object.__setattr__(event.now, "create_revision", fences.pop(event.key))
        return results, events

    return patch.object(StoreMachine, "_perform", continued)


def watch_misses_a_snapshot() -> Planted:
    """When a snapshot takes the place of the state, watches are not told of what it skipped."""
    return patch.object(store_client, "differences", lambda before, after, revision, since: [])


# -- sessions --------------------------------------------------------------------------------------------------


def session_counted_from_receipt() -> Planted:
    """A holder counts its session's lifetime from the answer to its keepalive, not from the sending of it."""
    confirmed = HolderSession.confirmed

    def generous(self: HolderSession, token: int, now: float, **how: bool) -> bool:
        if token in self._in_flight:
            self._in_flight[token] = now, self._lifetime_s
        return confirmed(self, token, now, **how)

    return patch.object(HolderSession, "confirmed", generous)


def session_expired_by_a_fresh_leader() -> Planted:
    """A new leader does not give the sessions that it finds their full lifetime."""

    def became_leader(self: LeaderSessions, now: float, sessions: Iterable[SessionInfo]) -> None:
        self.deposed()
        for info in sessions:
            self._leases[info.id] = _Lease(info.ttl_s, now)

    return patch.object(LeaderSessions, "became_leader", became_leader)


def keepalive_without_quorum() -> Planted:
    """A leader confirms keepalives without asking a quorum whether it still leads."""

    def keepalive(self: LeaderService, question: Keepalive | Renew, reply: Reply) -> None:
        if isinstance(question, Renew):  # of members, which the runs of this bug do not have
            return
        if self._sessions.touch(question.session, self._clock.monotonic()):
            reply(Confirmed(question.id, self._replica.raft.commit_index))
        else:
            reply(Gone(question.id, question.session))

    return patch.object(LeaderService, "_renew", keepalive)


# -- the store in a database -----------------------------------------------------------------------------------


def era_not_checked() -> Planted:
    """The statements compare the era's number, but not its server. They run in the database, here the simulated one."""

    def is_current(self: Tables, era: int) -> bool:
        return self.head is not None and self.head.era == era

    return patch.object(Tables, "is_current", is_current)


def era_opened_without_the_wait() -> Planted:
    """The first row of an era does not wait for the sessions of the last one."""
    step = Eras.step

    def hasty(self: Eras, *args: Any, **kwargs: Any) -> Step:
        decided = step(self, *args, **kwargs)
        return Step.OPEN if decided is Step.WAIT else decided

    return patch.object(Eras, "step", hasty)
