"""The planted bugs: what each of them is, and the runs that should find it."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any

from quorate.jepsen_like.runs.spec import RunSpec

from . import convoy_plants as convoy
from . import custody_plants as custody
from . import grace_plants as grace
from . import merge_plants as merges
from . import name_plants as names
from . import outbox_plants as outbox
from . import pool_plants as pools
from . import presence_plants as presence
from . import process_plants as process
from . import reminder_plants as reminders
from . import store_plants as store
from . import stream_plants as streams

ELECTIONS = "elections"
"""The workload of `elections.py`: the pure Raft core alone, without faults of its own."""


@dataclass(frozen=True, slots=True)
class PlantedBug:
    """One bug. The library has it while the context manager that `plant()` returns is active.

    `workload`, `faults`, `nodes`, `time_s`, `rate`, `preset`, `store` and `snapshot_after_bytes` are those of the runs (`RunSpec`) that have to
    find it. (None: the seed decides.) The workload may also be `ELECTIONS`.
    """

    name: str
    what: str
    plant: Callable[[], AbstractContextManager[Any]]
    workload: str
    faults: str = "all"
    nodes: int = 3
    time_s: float = 20.0
    rate: float = 20.0
    preset: str = "lan"
    snapshot_after_bytes: int | None = None
    store: str = "raft"


def _by_default(
    name: str,
    what: str,
    plant: Callable[[], AbstractContextManager[Any]],
    workload: str = "shapes",
    store: str = "raft",
) -> PlantedBug:
    """A bug that `quorate jepsen sim` has to find without any option but `--workload` and `--store`."""
    usual = RunSpec()
    return PlantedBug(
        name, what, plant, workload, usual.faults, usual.nodes, usual.time_s, usual.rate, store=store
    )


_ALL = (
    PlantedBug(
        "vote-not-stored",
        "term and vote are written to disk only together with the next entries",
        store.vote_not_stored,
        "register",
        faults="kill",
        rate=30.0,
    ),
    PlantedBug(
        "acknowledged-before-replication",
        "a leader commits entries that are only on its own disk",
        store.acknowledged_before_replication,
        "register",
        faults="partition",
    ),
    PlantedBug(
        "old-entries-committed-by-counting",
        "a leader commits an entry of an earlier term because a majority has it",
        store.old_entries_committed_by_counting,
        ELECTIONS,
    ),
    PlantedBug(
        "stale-read",
        "a leader answers reads without asking a quorum whether it still leads",
        store.stale_read,
        "register",
        faults="partition",
        rate=40.0,
    ),
    PlantedBug(
        "any-term-believed",
        "a replica adopts any term that it receives, even the highest possible one",
        store.any_term_believed,
        "register",
        faults="peer",
    ),
    PlantedBug(
        "emptied-voter-counts-as-the-old-one",
        "a voter is identified only by its name, even after it has lost its data directory",
        store.emptied_voter_counts_as_the_old_one,
        "register",
        faults="directory-lost,kill,partition",
        rate=30.0,
    ),
    PlantedBug(
        "leader-waits-for-its-disk",
        "a leader whose disk hangs does not step down",
        store.leader_waits_for_its_disk,
        "register",
        faults="disk-hang-leader",
        preset="local",
    ),
    PlantedBug(
        "acknowledged-before-fsync",
        "writes are acknowledged before they are synced",
        store.acknowledged_before_fsync,
        "register",
        faults="crash",
        rate=30.0,
    ),
    PlantedBug(
        "torn-record-accepted",
        "a log record is accepted if its header is complete, whatever its checksum says",
        store.torn_record_accepted,
        "register",
        faults="crash",
        rate=30.0,
    ),
    PlantedBug(
        "retried-request-applied-twice",
        "results of requests are not remembered, so a repeated request is applied again",
        store.retried_request_applied_twice,
        "register",
        faults="partition,link",
        rate=30.0,
    ),
    PlantedBug(
        "snapshot-forgets-session",
        "a snapshot leaves out sessions that own no keys",
        store.snapshot_forgets_session,
        "register",
    ),
    PlantedBug(
        "watch-misses-a-snapshot",
        "watches are not notified of changes that the leader's snapshot skipped",
        store.watch_misses_a_snapshot,
        "singletons",
        faults="partition,kill",
        snapshot_after_bytes=4_000,
    ),
    PlantedBug(
        "fence-repeats",
        "a name that is registered again after its removal has the fence of its last owner",
        store.fence_repeats,
        "registry",
    ),
    PlantedBug(
        "session-counted-from-receipt",
        "a holder counts its session from the reply to a keepalive, and not from sending it",
        store.session_counted_from_receipt,
        "registry",
        faults="partition-fading,clock-rate",
    ),
    PlantedBug(
        "session-expired-by-a-fresh-leader",
        "a new leader immediately expires the sessions that it finds",
        store.session_expired_by_a_fresh_leader,
        "registry",
    ),
    PlantedBug(
        "keepalive-without-quorum",
        "a leader confirms keepalives without asking a quorum whether it still leads",
        store.keepalive_without_quorum,
        "registry",
        faults="partition-fading-leader",
        time_s=60.0,
        rate=30.0,
    ),
    PlantedBug(
        "registration-without-quorum",
        "a registry that gets no reply assumes that it owns a name that looks free",
        process.registration_without_quorum,
        "registry",
        faults="partition",
    ),
    PlantedBug(
        "name-stays-with-the-dead",
        "a dead owner's claim ends, but its name is not released",
        process.name_stays_with_the_dead,
        "registry",
    ),
    PlantedBug(
        "replacement-does-not-wait",
        "a replacer removes the owner's record itself, and does not wait for the former claim to end",
        process.replacement_does_not_wait,
        "registry",
        faults="partition",
    ),
    PlantedBug(
        "members-outlive-their-exit",
        "a copy of another node's groups ignores the removals that it has missed while the link was lost",
        process.members_outlive_their_exit,
        "groups",
        faults="partition",
    ),
    PlantedBug(
        "conflict-without-merge",
        "the loser of a conflict about an available name exits before its state is merged",
        process.conflict_without_merge,
        "groups",
        faults="partition",
    ),
    PlantedBug(
        "acts-after-its-lease",
        "an owner does not check the clock before it acts, so its claim is valid until it is notified of the loss",
        process.acts_after_its_lease,
        "registry",
        faults="pause",
    ),
    PlantedBug(
        "gate-left-open",
        "a singleton's handler continues after its node's session is over",
        process.gate_left_open,
        "singletons",
        faults="pause-one,pause-minority",
        nodes=5,
        rate=40.0,
        preset="local",
    ),
    PlantedBug(
        "handoff-loses-state",
        "a singleton continues to handle messages after it has handed its state over",
        process.handoff_loses_state,
        "singletons",
    ),
    PlantedBug(
        "background-work-goes-on",
        "a task that a singleton has started continues while another node owns the singleton",
        process.background_work_goes_on,
        "singletons",
    ),
    PlantedBug(
        "large-state-forgotten",
        "a node does not keep a copy of a state over 256 KiB when it hands it over",
        process.large_state_forgotten,
        "memory",
        faults="partition,pause,link",
    ),
    _by_default(
        "crash-drops-the-copy",
        "an object whose message fails loses the earlier changes that are not saved yet",
        merges.crash_drops_the_copy,
        "handoff",
    ),
    _by_default(
        "half-a-message-is-kept",
        "the memory of an object whose message fails or is cut off becomes its copy",
        merges.half_a_message_is_kept,
        "handoff",
    ),
    _by_default(
        "reply-before-its-save",
        "a singleton without `reconcile` replies while its save is still under way",
        merges.reply_before_its_save,
        "handoff",
    ),
    _by_default(
        "first-state-ignored",
        "a partitioned singleton that is removed and created again starts without its first state",
        merges.first_state_ignored,
        "handoff",
        store="sql",
    ),
    PlantedBug(
        "merge-without-saves",
        "a merge is not saved before and after, so a second cut during it loses a state",
        merges.merge_without_saves,
        "handoff",
        faults="partition-one,database-cut",
        nodes=5,
        time_s=30.0,
        store="sql",
    ),
    _by_default(
        "later-version-is-refused",
        "a parked state with a later `state_version` counts as an error of `reconcile`",
        custody.later_version_is_refused,
        "handoff",
    ),
    _by_default(
        "deleted-state-comes-back",
        "the record of a deletion is removed although a node without a disk has left a state in the store",
        custody.deleted_state_comes_back,
        "handoff",
        store="sql",
    ),
    _by_default(
        "merge-ends-the-process",
        "a merge restarts an object that has `terminate`, which so misses the messages of its groups",
        custody.merge_ends_the_process,
        "handoff",
    ),
    _by_default(
        "no-hand-over-erases",
        "a class without `hand_over` loses its checkpoint when it moves",
        process.no_hand_over_erases,
    ),
    _by_default(
        "idle-entity-erased",
        "an entity without `hand_over` loses its checkpoint when it is stopped",
        process.idle_entity_erased,
    ),
    _by_default(
        "cancelled-retire-stops-saving",
        "after a cancelled `retire`, a `Durable` entity replies, but never saves again",
        process.cancelled_retire_stops_saving,
    ),
    _by_default(
        "job-recorded-before-its-state",
        "a run of a job is recorded as done before its changes are saved",
        process.job_recorded_before_its_state,
    ),
    _by_default(
        "restart-keeps-its-fence",
        "an entity or partitioned singleton that starts again on its node has the same fence",
        process.restart_keeps_its_fence,
    ),
    PlantedBug(
        "reply-kept-in-memory",
        "the reply to a call with a key is not saved, so the next owner runs the call again",
        process.reply_kept_in_memory,
        "keyed",
    ),
    PlantedBug(
        "due-reminder-displaced",
        "a reminder that is set again is forgotten, although it was due and has not been handled",
        process.due_reminder_displaced,
        "durable",
        faults="kill,partition,pause",
    ),
    PlantedBug(
        "sent-before-the-commit",
        "a message of `after_save` leaves before its sender has saved it",
        outbox.sent_before_the_commit,
        "bank",
    ),
    PlantedBug(
        "receiver-forgets-at-a-start",
        "a `Durable` that starts again does not know which messages of `after_save` it has handled",
        outbox.receiver_forgets_at_a_start,
        "bank",
    ),
    PlantedBug(
        "mark-after-the-last-block",
        "a message of `after_save` is recorded as handled after its last block, not with it",
        outbox.mark_after_the_last_block,
        "bank",
    ),
    PlantedBug(
        "outbox-without-a-hint",
        "an entity with unsent messages is not started until somebody calls it",
        outbox.outbox_without_a_hint,
        "bank",
    ),
    PlantedBug(
        "read-before-its-commit",
        "a read that shares the commit of earlier messages replies before that is durable",
        convoy.read_before_its_commit,
        "bank",
        faults="crash",
    ),
    PlantedBug(
        "reminder-without-a-hint",
        "an entity whose reminder is due is not started until somebody calls it",
        reminders.reminder_without_a_hint,
        "bank",
    ),
    PlantedBug(
        "release-without-a-hint",
        "a released partition is not started for its next reminder",
        reminders.release_without_a_hint,
        "bank",
    ),
    PlantedBug(
        "front-without-reminders",
        "a partition stores the hints of outboxes, but not those of reminders",
        reminders.front_without_reminders,
        "bank",
    ),
    PlantedBug(
        "broken-stream-ends",
        "a stream whose producer is lost ends as if it were complete",
        streams.broken_stream_ends,
        "streams",
        faults="kill,partition,pause",
    ),
    PlantedBug(
        "stream-resumed-too-early",
        "an idempotent stream goes on with the last item that has arrived",
        streams.stream_resumed_too_early,
        "streams",
        faults="kill,partition,pause",
    ),
    PlantedBug(
        "item-before-its-save",
        "a `Durable` yields items without saving its changes",
        streams.item_before_its_save,
        "streams",
        faults="kill,partition,pause",
    ),
    PlantedBug(
        "runner-started-before-its-record",
        "the manager of a pool starts a runner while its record is still being saved",
        pools.started_before_its_record,
        "pools",
    ),
    PlantedBug(
        "record-dropped-with-the-link",
        "the manager of a pool replaces a runner that it cannot reach, although its session lives",
        pools.record_dropped_with_the_link,
        "pools",
        faults="partition,link",
    ),
    PlantedBug(
        "work-after-the-session",
        "the work of a runner goes on until the runner has heard that its session has ended",
        pools.work_after_the_session,
        "pools",
        faults="pause",
    ),
    PlantedBug(
        "session-removed-in-one-turn",
        "the end of a session removes all its keys in a single turn of the event loop",
        store.session_removed_in_one_turn,
        "crowd",
        faults="kill-one",
        time_s=6.0,
    ),
    PlantedBug(
        "duplicate-after-reconnect",
        "the last signal over a lost link is sent again over the next one",
        process.duplicate_after_reconnect,
        "messages",
    ),
    PlantedBug(
        "reordered-after-reconnect",
        "messages sent without a link are sent later, after newer ones",
        process.reordered_after_reconnect,
        "messages",
    ),
    PlantedBug(
        "late-reply-delivered",
        "the number of a timed-out call is reused, so its late reply is taken for that of the next call",
        process.late_reply_delivered,
        "messages",
    ),
    PlantedBug(
        "lost-down",
        "monitors are forgotten when a link is lost",
        process.lost_down,
        "messages",
    ),
    PlantedBug(
        "era-not-checked",
        "the statements of the simulated database do not check that the server is still the one that began the era",
        store.era_not_checked,
        "registry",
        faults="database-failover,kill-all",
        store="sql",
    ),
    PlantedBug(
        "era-opened-without-the-wait",
        "after a change of the database's server, nodes do not wait for the earlier sessions to run out",
        store.era_opened_without_the_wait,
        "singletons",
        faults="database-restart-cut,database-failover-cut",
        store="sql",
    ),
    _by_default(
        "keepalive-resumes",
        "on SQL, a confirmed keepalive resumes a session, although its expiry may be under way",
        grace.keepalive_resumes,
        "singletons",
        store="sql",
    ),
    _by_default(
        "gate-opens-before-the-confirmation",
        "the objects of a node that waits for the store go on when it asks to resume",
        grace.gate_opens_before_the_confirmation,
        "singletons",
    ),
    _by_default(
        "lost-claim-returns",
        "a claim that does not pause is valid again when its node's session resumes",
        grace.lost_claim_returns,
        "registry",
    ),
    _by_default(
        "older-replacement-wins",
        "a replacement that is delayed takes the name from one that began later",
        names.older_replacement_wins,
        "registry",
    ),
    _by_default(
        "regain-beats-later-claim",
        "a process that regains a name takes it from a later claim",
        names.regain_beats_later_claim,
        "registry",
    ),
    _by_default(
        "membership-outlives-its-claim",
        "a membership that is tied to a claim lasts as long as the process",
        presence.membership_outlives_its_claim,
        "registry",
    ),
)

BUGS = {bug.name: bug for bug in _ALL}
