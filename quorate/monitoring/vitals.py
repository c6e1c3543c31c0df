"""The figures that show how close a node is to trouble. Reading them takes constant time, and never waits for the disk."""

from dataclasses import dataclass

from quorate.consensus import Store
from quorate.consensus.engines.kinds import is_replica
from quorate.core import Runtime
from quorate.registry import Singleton, Singletons
from quorate.registry.singletons.shards.saves import SAVE_S
from quorate.registry.singletons.shards.site import Site


@dataclass(frozen=True, slots=True)
class Vitals:
    """The result of `Node.vitals`. A value is None where it does not apply, and before the node is open.

    * `loop_delay_s`: the longest delay of the event loop in about the last 10 s. A timer samples it twice a second, so
      a stall may have been up to 0.5 s longer, and a shorter one may be missed.
    * `fsync_p99_s`: the 99th percentile of the time that the log waited for its syncs in the last minute. A sync that
      is still running counts too. None if there was none.
    * `commit_index`, `applied_index`: the last entry that this node knows to be committed, and the last that it has
      applied. With etcd, both are the revision of this node's copy.
    * `commit_wait_s`: for how long this node's log has had entries that are not committed, while none was. On a
      follower, it may be too long by an election timeout.
    * `log_bytes`: the size of the log on disk.
    * `snapshot_bytes`, `snapshot_index`: the size and the last entry of the newest snapshot on disk; 0 before the first.
    * `free_disk_bytes`: the free space for the data directory, as of a few seconds ago.
    * `session_left_s`: for how long the session is certainly alive without another keepalive; 0 if there is none.
    * `memory_bytes`: the resident size of the operating system process. Only on Linux, and not in a simulation.
    * `oldest_unsaved_s`: the age of the oldest change that an object on this node has not saved yet; 0 if there is none.
      It covers the classes with `hand_over`, except `Durable` ones. With `copy_every_s`, any message counts as a change.
    * `save_overdue_s`: by how much that age exceeds the longest period of saves among the node's classes, which is 5 s or a
      `copy_every_s`. So a save is late by at least this time.
    """

    loop_delay_s: float | None = None
    fsync_p99_s: float | None = None
    commit_index: int | None = None
    applied_index: int | None = None
    commit_wait_s: float | None = None
    log_bytes: int | None = None
    snapshot_bytes: int | None = None
    snapshot_index: int | None = None
    free_disk_bytes: int | None = None
    session_left_s: float | None = None
    memory_bytes: int | None = None
    oldest_unsaved_s: float | None = None
    save_overdue_s: float | None = None


def vitals_of(runtime: Runtime, store: Store | None, singletons: Singletons | None) -> Vitals:
    """Read the vitals from the parts of a node. A part is None until the node has opened it."""
    if store is None or singletons is None:
        return Vitals()
    status = store.status()
    log = store.log_stats() if is_replica(store) else None
    site = singletons.lowlevel.site
    unsaved_s = site.saves.oldest_s()
    return Vitals(
        loop_delay_s=singletons.lowlevel.loop_delay_s(),
        fsync_p99_s=log.sync_p99_s if log else None,
        commit_index=status.commit_index,
        applied_index=status.applied_index,
        commit_wait_s=store.commit_wait_s() if is_replica(store) else None,
        log_bytes=log.log_bytes if log else None,
        snapshot_bytes=log.snapshot_bytes if log else None,
        snapshot_index=log.snapshot_index if log else None,
        free_disk_bytes=runtime.disk.free_bytes() if runtime.disk is not None else None,
        session_left_s=max(0.0, store.session.valid_for_s()),
        memory_bytes=runtime.resident_bytes() if runtime.resident_bytes is not None else None,
        oldest_unsaved_s=unsaved_s,
        save_overdue_s=max(0.0, unsaved_s - _longest_period_s(site)),
    )


def _longest_period_s(site: Site) -> float:
    """The longest time for which a class of this node leaves a change unsaved on purpose."""
    kinds = [kind for kind in site.node.exports.servers().values() if issubclass(kind, Singleton)]
    return max((kind.copy_every_s or SAVE_S for kind in kinds), default=SAVE_S)
