"""One replica of the store: the shell that carries out what the Raft core decides.

The core (`raft/`) owns term, log and leadership; the state machine owns keys and sessions. The replica passes messages,
time and finished writes to the core, and performs each `Ready`: it writes, syncs in groups, sends, and applies in
order.

A message is sent only when what it depends on is durable (the core holds it back until `persisted`). Every entry is
applied exactly once. After a disk error, nothing more happens. Any unexpected error stops the replica for good: the
other nodes continue, and a core or a state machine that was interrupted is never used again.

Work is grouped per turn of the loop. However many proposals, reads and messages arrive in one turn, the core is asked
once, and what it wants written is one append. The sync starts before the messages leave, and the core continues while it
runs; the next sync covers everything that was written meanwhile. While a snapshot from the leader is being saved, the core's writes wait for it,
and everything else continues.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from contextvars import Context
from dataclasses import replace
from math import inf
from typing import Any, Protocol

from quorate.consensus.engines.client.applier import Applied, Applier, machine_of
from quorate.consensus.engines.client.protocol import name_of, read_raft
from quorate.consensus.errors import DiskFailed, NotLeader, Overloaded, StoreError, StoreStopped
from quorate.consensus.raft import (
    SNAPSHOT_LIMIT_BYTES,
    Change,
    Configuration,
    Core,
    Message,
    NodeId,
    ProposalRefused,
    Ready,
    Refusal,
    Role,
    Snapshot,
    encode,
)
from quorate.consensus.raft.messages import AppendReply
from quorate.consensus.state.machine import StoreMachine
from quorate.consensus.storage import RaftStorage
from quorate.consensus.storage.stats import LogStats, SyncTimes
from quorate.consensus.store import Event
from quorate.consensus.transport import seal, unseal
from quorate.core import BackgroundTasks, Clock, DecodeError, Timer
from quorate.core.goals import reachable

from .read_index import ReadIndexes

log = logging.getLogger("quorate.consensus")

# A leader that contradicts what is committed here is tolerated for this long. A faulty one does not lead for long.
CONTRADICTION_S = 5.0

Refused = Callable[[StoreError], object]


class ReplicaListener(Protocol):
    """The owner of a replica. It is called on the loop, never from inside one of the replica's methods."""

    def on_applied(self, applied: Sequence[Applied]) -> None:
        """These entries were applied, in order."""
        ...

    def on_swept(self, events: Sequence[Event]) -> None:
        """More keys of the sessions that the last applied entry ended were removed."""
        ...

    async def on_replaced(self, machine: StoreMachine) -> None:
        """A snapshot from the leader has replaced the state machine; entries were skipped. `machine` is the new one.

        No further entry is applied before this returns.
        """
        ...

    def on_leadership(self) -> None:
        """Role, term, known leader or readiness to lead have changed."""
        ...

    def member_positions(self) -> Sequence[int]:
        """The entries after which nodes without a log of their own need the log, now or soon."""
        ...

    def on_failed(self, error: StoreError) -> None:
        """The replica has stopped for good."""
        ...


class Replica:
    """Drives one `Raft` with its storage and state machine. All methods are for the loop's thread.

    `send(peer, payload)` passes a message to the network. It may drop the message, and must not raise.
    """

    def __init__(
        self,
        *,
        raft: Core,
        storage: RaftStorage,
        machine: StoreMachine,
        clock: Clock,
        send: Callable[[NodeId, bytes], object],
        listener: ReplicaListener,
        snapshot_after_bytes: int,
        random: Callable[[], float],
    ) -> None:
        self.raft = raft
        """The core, for reading its state."""
        self.machine = machine
        """The state machine as applied here. After `on_replaced`, it is another object."""
        self._storage = storage
        self._applier = Applier(clock, machine, self._slice_applied, listener.on_swept, self.fail)
        self._clock = clock
        self._send = send
        self._listener = listener
        self._snapshot_after_bytes = snapshot_after_bytes
        self._random = random
        self._snapshot_due_bytes = self._draw_snapshot_bytes()
        self._snapshot_due_at = 0  # the index that a snapshot waits for, if one is due
        self._loop = asyncio.get_running_loop()
        self._proposals: list[tuple[bytes, Refused]] = []
        self._reads = ReadIndexes(raft, lambda: self.leader)
        self._written = 0  # write_seq of the last Ready passed to the storage
        self._durable = 0
        self._unwritten: deque[Ready] = deque()  # their writes wait for the snapshot that is being installed
        self._pumping = False  # a pump is scheduled
        self._syncing = 0  # the last write that the running sync covers; 0 while there is none
        self._sync_times = SyncTimes()
        self._installing = False
        self._saving = False  # it writes the snapshot that is being installed
        self.snapshotting = False
        self._restored: tuple[Snapshot, StoreMachine] | None = None  # found valid, to be installed
        self._violations = 0  # as last read from the core
        self._ready_term = 0  # the last term in which it was reported as ready to lead
        self._timer: Timer | None = None
        self._timer_due = inf  # inf while there is no timer
        self._armed_at = 0.0
        # The commit index, and the last tick at which no entry had waited behind it.
        self._committed = -1, 0.0
        self._tasks = BackgroundTasks(self._loop)
        self._stopped: StoreError | None = None
        self._contradicted_since: tuple[int, float] | None = None  # the term, and the time
        self._wake()

    # Facts

    @property
    def stopped(self) -> bool:
        """Whether it has stopped, for good."""
        return self._stopped is not None

    @property
    def syncing(self) -> int:
        """0 unless this replica waits for its disk. If another number does not change, the disk is stuck."""
        return 1 + self._storage.progress if self._saving or self._syncing else 0

    @property
    def leader(self) -> str | None:
        """The name of the node that leads, as far as this replica knows."""
        leader = self.raft.leader
        return None if leader is None else name_of(leader)

    def log_stats(self) -> LogStats:
        """The size of the log and of the newest snapshot, and how long syncs take."""
        return self._storage.stats(self._sync_times.p99_s(self._clock.monotonic()))

    def leading(self) -> bool:
        """Whether it leads, as far as it knows. It may still have old entries to apply: see `ready_to_lead`."""
        return self._stopped is None and self.raft.role is Role.LEADER

    def ready_to_lead(self) -> bool:
        """Whether it leads and has applied an entry of its own term, hence everything that was acknowledged before."""
        return (
            self._stopped is None and self.raft.role is Role.LEADER and self._applier.term == self.raft.term
        )

    # Requests

    def propose(self, command: bytes, refused: Refused) -> None:
        """Add a command to the log if this replica leads. The outcome is known when the command is applied.

        Raises `NotLeader`, `DiskFailed`, `StoreStopped`; then nothing happened. If the core refuses the command,
        `refused(error)` is called in a later turn with `NotLeader` or `Overloaded`; then nothing happened either.
        """
        self.check_leading()
        self._proposals.append((command, refused))
        self._wake()

    def read_index(self) -> asyncio.Future[int]:
        """An index that covers everything that was acknowledged before this call, confirmed by a quorum.

        The future raises `NotLeader` if leadership was lost meanwhile. Raises as `propose` does.
        """
        self.check_leading()
        self._wake()
        return self._reads.ask()

    def check_leading(self) -> None:
        """Raise `NotLeader` unless this replica leads, as far as it knows. If it has stopped, raise the reason."""
        if self._stopped is not None:
            raise type(self._stopped)(*self._stopped.args)
        if self.raft.role is not Role.LEADER:
            raise NotLeader(self.leader)

    def transfer(self, target: NodeId) -> None:
        """Transfer leadership to `target`, a voter, if this replica leads. Raises as `check_leading` does."""
        self.check_leading()
        self.raft.transfer(target, self._clock.monotonic())
        self._wake()

    def receive(self, peer: NodeId, payload: bytes) -> None:
        """Process a message from another replica. Raises `DecodeError` if it is invalid; then nothing happened."""
        if self._stopped is not None:
            return
        try:
            message = read_raft(unseal(payload))
        except ValueError as error:
            raise DecodeError(f"{name_of(peer)} sent an invalid Raft message: {error}") from error
        self._guard(self._step, peer, message)

    def peer_down(self, peer: str) -> None:
        """The connection to the node `peer` broke. This is a hint, not a proof of anything."""
        if self._stopped is None:
            for voter in sorted(self.raft.configuration.members):
                if name_of(voter) == peer:
                    self._guard(self.raft.unreachable, voter, self._clock.monotonic())

    def bootstrap(self, voters: frozenset[NodeId]) -> None:
        """Found a new cluster. See `Raft.bootstrap`."""
        self._guard(self.raft.bootstrap, voters, self._clock.monotonic())

    def change(self, target: Configuration, lost: frozenset[NodeId] = frozenset()) -> Change:
        """See `Raft.change`."""
        change = self.raft.change(target, self._clock.monotonic(), lost)
        self._wake()
        return change

    async def backup(self) -> Snapshot:
        """The state as of the last applied entry."""
        snapshot = await self._applier.snapshot(self.raft.configuration)
        if snapshot.meta.term:
            return snapshot
        # Nothing was applied since the start, so the term of the last entry is not known here. Any later one will do.
        return Snapshot(replace(snapshot.meta, term=self.raft.term), snapshot.data)

    def abandon(self) -> None:
        """Stop in the middle of everything, as a killed process does."""
        self._stop(StoreStopped("the store was abandoned"))
        self._storage.abandon()
        self._tasks.cancel()

    def fail(self, error: Exception) -> None:
        """Stop immediately, so that nothing that depends on the failure is sent."""
        if self._stopped is not None:
            log.debug("error after the store had stopped: %r", error)
            return
        unknown = None
        if isinstance(error, DiskFailed | StoreStopped):
            if isinstance(error, DiskFailed):
                reachable("raft: a replica stops, because its disk has failed")
            failure: StoreError = error
        elif isinstance(error, OSError):
            failure = DiskFailed(
                f"this node can no longer write its log ({error}) and no longer takes part in the cluster. Repair the "
                "disk and restart the node"
            )
        else:
            unknown = error
            failure = StoreStopped(
                f"this node's store has stopped because of an internal error ({error!r}). Report it, and restart "
                "the node"
            )
        log.error("%s", failure, exc_info=unknown)
        self._stop(failure)
        self._listener.on_failed(failure)

    async def close(self) -> None:
        """Stop, with everything that was written on disk. A replica that has failed must be closed, too."""
        self._stop(StoreStopped("the store was closed; nothing happened"))
        await self._tasks.close()
        await self._storage.close()

    def _step(self, peer: str, message: Message) -> None:
        self.raft.step(peer, message, self._clock.monotonic())
        if violations := self.raft.violations:
            self._check_violations(peer, message, violations)
        if isinstance(message, AppendReply) and not message.success:
            self._report_lost_entries()

    def _check_violations(self, peer: str, message: Message, count: int) -> None:
        """The core has dropped `count` messages so far, perhaps this one too. A contradiction counts as one."""
        before, self._violations = self._violations, count
        if count > before and count & (count - 1) == 0:  # the 1st, 2nd, 4th, 8th ...
            log.error(
                "%s sent a Raft message that no correct node sends, so it was ignored (%d so far): %s",
                peer,
                count,
                message,
            )
        if self.raft.contradicted:
            self._contradicted(name_of(peer))

    def _report_lost_entries(self) -> None:
        """Log it if a follower's refusal has shown that it lacks entries that it had acknowledged."""
        lost = self.raft.take_forgetful()
        if lost is not None:
            log.error(
                "%s has lost log entries that it had acknowledged, up to entry %d. Either an old copy of its data "
                "directory was restored, or its disk does not keep synced data. The leader sends it the log again. "
                "Until then, the cluster tolerates one failure less, and acknowledged writes may be lost",
                name_of(lost[0]),
                lost[1],
            )

    def _contradicted(self, leader: str) -> None:
        """Stop if this lasts, because what this node shows to clients is not what the others have."""
        now, term = self._clock.monotonic(), self.raft.term
        if self._contradicted_since is None or self._contradicted_since[0] != term:
            self._contradicted_since = term, now
        elif now - self._contradicted_since[1] >= CONTRADICTION_S:
            self.fail(
                StoreStopped(
                    f"the cluster has lost writes that this node has seen committed: the leader {leader} has other "
                    "entries in their place. Either an old copy of a data directory was restored, or a disk did not "
                    "keep synced data. This node's store has stopped. Its data directory may be the only one that has "
                    "those writes. Move it away, and keep it. With an empty one, the node joins again, without those writes and "
                    "without the states that were parked on it"
                )
            )

    # The pump

    def push(self, *, apply: bool) -> None:
        """Do now what waits for the next turn. For a callback of the loop."""
        if self._pumping:
            self._pump()
        if apply:
            self._applier.push()

    def push_election(self) -> None:
        """Campaign now if the leader is lost and that is due, and get ready to lead. For a callback of the loop."""
        lost = self.raft.leader is None and self.raft.role is Role.FOLLOWER
        if lost and self._timer is not None and self._timer_due <= self._clock.monotonic():
            self._timer.cancel()
            self._tick()
        self.push(apply=self.leading() and not self.ready_to_lead())

    def _wake(self) -> None:
        if not self._pumping and self._stopped is None:
            self._pumping = True
            self._loop.call_soon(self._pump, context=Context())

    def _guard(self, step: Callable[..., None], *args: object) -> None:
        """Call `step(*args)`, which changes the core. If it raises, the replica stops."""
        try:
            step(*args)
        except Exception as error:  # noqa: BLE001 -- any error stops the replica: see the module docstring
            self.fail(error)
        else:
            self._wake()

    def _pump(self) -> None:
        self._pumping = False
        if self._stopped is not None:
            return
        now = self._clock.monotonic()
        try:
            if self._proposals:
                self._feed(now)
            if self._reads.new:
                self._reads.feed(now)
            ready = self.raft.ready(now)
            if ready is not None and ready.write_seq:
                self._write(ready)
            if self._written > self._durable and not self._syncing:
                self._sync(now)
            if ready is not None:
                self._perform(ready)
        except Exception as error:  # noqa: BLE001 -- any error stops the replica: see the module docstring
            self.fail(error)
        if self._stopped is None and (due := self.raft.deadline()) < self._timer_due:
            self._arm(due, now)

    def _refusal(self, refused: ProposalRefused) -> NotLeader | Overloaded:
        """The store's error for a refusal by the core."""
        if refused.reason is Refusal.OVERLOADED:
            return Overloaded(
                "too many writes are already waiting for a majority; nothing happened, retry later"
            )
        return NotLeader(self.leader)

    def _feed(self, now: float) -> None:
        commands, callbacks = zip(*self._proposals, strict=True)
        self._proposals = []
        try:
            self.raft.propose(commands, now)
        except ProposalRefused as error:
            for refused in callbacks:
                refused(self._refusal(error))

    def _perform(self, ready: Ready) -> None:
        """Do what `Ready` requests after its write, in its order: send, answer reads, apply."""
        packed: dict[int, bytes] = {}  # a message may be addressed to several peers
        for peer, message in ready.messages:
            payload = packed.get(id(message))
            if payload is None:
                payload = packed[id(message)] = seal(encode(message))
            self._send(peer, payload)
        if ready.reads or ready.failed_reads:
            self._reads.answer(ready.reads, ready.failed_reads)
        if ready.status is not None:
            if ready.status.role is Role.LEADER:
                reachable("raft: a node begins to lead")
            self._listener.on_leadership()
        if ready.offered is not None:
            self._start(self._examine, ready.offered)
        if ready.committed is not None:
            self._applier.take(ready.committed, immediately=True)

    # Writing

    def _write(self, ready: Ready) -> None:
        if self._installing:
            reachable("raft: a write waits for a snapshot that is being installed")
            self._unwritten.append(ready)
        elif ready.snapshot is not None:
            self._installing = True
            self._start(self._install, ready, ready.snapshot)
        else:
            self._storage.write(hard_state=ready.hard_state, entries=ready.entries)
            self._written = ready.write_seq

    def _sync(self, now: float) -> None:
        """Begin to make everything durable that was written."""
        self._syncing = self._written
        self._sync_times.begin(now)
        self._storage.start_sync(self._synced)

    def _synced(self, error: DiskFailed | None) -> None:
        """The sync has ended. Unless a pump is due anyway, what waited for the sync leaves in this turn."""
        write_seq, self._syncing = self._syncing, 0
        if error is not None:
            self.fail(error)
            return
        self._sync_times.end(self._clock.monotonic())
        self._persisted(write_seq)
        if not self._pumping:
            self._pump()

    def _persisted(self, write_seq: int) -> None:
        if self._stopped is None:
            self._durable = max(self._durable, write_seq)
            try:
                self.raft.persisted(write_seq, self._clock.monotonic())
            except Exception as error:  # noqa: BLE001 -- any error stops the replica: see the module docstring
                self.fail(error)

    def _slice_applied(self, applied: Sequence[Applied]) -> None:
        self.raft.applied(applied[-1].index)
        self._listener.on_applied(applied)
        if self._ready_term != self._applier.term and self.ready_to_lead():
            self._ready_term = self._applier.term
            self._listener.on_leadership()
        if self.snapshotting or self._storage.bytes_since_snapshot < self._snapshot_due_bytes:
            self._snapshot_due_at = 0
            return
        # The snapshot has to cover the entries that have made it due. They may not be applied yet.
        self._snapshot_due_at = min(self._snapshot_due_at or self.raft.last_index, self.raft.last_index)
        if applied[-1].index >= self._snapshot_due_at:
            self.take_snapshot()

    # Time

    def _arm(self, due: float, now: float) -> None:
        """Call `tick` at `due`. If the core's deadline moves to later, the timer notices that when it fires."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer_due, self._armed_at = due, now
        self._timer = self._clock.call_later(max(0.0, due - now), self._tick)

    def _tick(self) -> None:
        due, self._timer, self._timer_due = self._timer_due, None, inf
        if self._stopped is None:
            now = self._clock.monotonic()
            # What was due before the timer was armed is late because this replica has just started.
            late_s = now - max(due, self._armed_at)
            self.raft.disk_worked(self._storage.progress)
            if not self._waits_for_commit():
                self._committed = self.raft.commit_index, now
            self._guard(self.raft.tick, now, late_s)

    def commit_wait_s(self) -> float:
        """For how long the log has had entries that are not committed, while none was."""
        return self._clock.monotonic() - self._committed[1] if self._waits_for_commit() else 0.0

    def _waits_for_commit(self) -> bool:
        return self.raft.last_index > self.raft.commit_index == self._committed[0]

    # Snapshots

    def take_snapshot(self) -> None:
        """Begin a snapshot, unless one is being taken. `snapshotting` is true until it is saved."""
        if not self.snapshotting:
            self.snapshotting, self._snapshot_due_at = True, 0
            self._start(self._snapshot)

    def _draw_snapshot_bytes(self) -> float:
        """The size of the log before the next snapshot. It varies, so that the replicas do not all pause together."""
        return self._snapshot_after_bytes * (1.0 - self._random() / 4)

    async def _snapshot(self) -> None:
        """Save the state as of the last applied entry, then drop the log before it."""
        try:
            self._snapshot_due_bytes = self._draw_snapshot_bytes()
            configuration = self.raft.configuration_at(self.machine.applied_index)
            if configuration is None:
                return  # a snapshot from the leader, which is ahead of this state, is being installed
            snapshot = await self._applier.snapshot(configuration)
            if snapshot.meta.size_bytes > SNAPSHOT_LIMIT_BYTES:
                log.error(
                    "the store's state has %d bytes. A voter with an empty data directory accepts at most %d, so a "
                    "lost disk could not be replaced. Delete keys",
                    snapshot.meta.size_bytes,
                    SNAPSHOT_LIMIT_BYTES,
                )
            await self._storage.save_snapshot(snapshot)
            self.raft.compact(snapshot, self._listener.member_positions())
            # The core may already have a later snapshot, from the leader, that is not saved yet.
            self._storage.compact(min(self.raft.first_index - 1, snapshot.meta.index))
        finally:
            self.snapshotting = False

    async def _examine(self, snapshot: Snapshot) -> None:
        """Restore a snapshot that the leader sent, before anything depends on it."""
        index = snapshot.meta.index
        leader, members = self.raft.leader, self.raft.configuration.members
        machine: StoreMachine | None = None
        try:
            machine = await machine_of(snapshot)
        except ValueError as error:
            log.error("refused the leader's snapshot at entry %d, which cannot be restored: %s", index, error)
        else:
            self._restored = snapshot, machine
        if self._stopped is None:
            self.raft.examined(snapshot, machine is not None, self._clock.monotonic())
            self._violations = self.raft.violations
            accepted = machine is not None and self.raft.snapshot is snapshot
            if accepted and leader is not None and leader not in members and len(self.machine):
                log.warning(
                    "%s leads the cluster, but this node does not know it as a member. Its snapshot replaces this "
                    "node's state: %d keys before, %d now. That is normal if the members have changed while this node "
                    "was away. Otherwise, find out what runs there",
                    name_of(leader),
                    len(self.machine),
                    len(machine or ()),
                )
            self._wake()

    async def _install(self, ready: Ready, snapshot: Snapshot) -> None:
        """Save a snapshot that the leader sent, and switch to its state. The core's later writes wait meanwhile."""
        restored, self._restored = self._restored, None
        if restored is not None and restored[0] is snapshot:
            machine = restored[1]
        else:  # the snapshot that this replica recovered at its start
            machine = await machine_of(snapshot)
        self._saving = True
        self._storage.write(hard_state=ready.hard_state)
        await self._storage.save_snapshot(snapshot)
        self._storage.write(entries=ready.entries)
        await self._storage.sync()
        self._saving = False
        await self._applier.finish()
        if self._stopped is not None:
            return
        meta = snapshot.meta
        self._applier.replace(machine, meta.term)
        self.machine = machine
        self.raft.applied(meta.index)
        log.info("installed a snapshot at entry %d of term %d", meta.index, meta.term)
        await self._listener.on_replaced(machine)
        if self.stopped:
            return
        self._installing = False
        self._written = ready.write_seq
        self._persisted(ready.write_seq)
        self._wake()
        waiting, self._unwritten = self._unwritten, deque()
        for later in waiting:
            self._write(later)

    # Shutdown

    def _start(self, work: Callable[..., Coroutine[Any, Any, None]], *args: Any) -> None:
        """Do `work` concurrently with the pump. If it raises, the replica stops."""

        async def guarded() -> None:
            try:
                await work(*args)
            except Exception as error:  # noqa: BLE001 -- any error stops the replica: see the module docstring
                self.fail(error)

        self._tasks.start(guarded())

    def _stop(self, reason: StoreError) -> None:
        if self._stopped is not None:
            return
        self._stopped = reason
        self._applier.stop()
        if self._timer is not None:
            self._timer.cancel()
        self._reads.fail_all()
