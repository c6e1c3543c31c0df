"""The persistent state of one Raft replica: its hard state, its log and its snapshots, in one data directory.

`RaftStorage` is for the shell of the Raft core, which writes what `ready()` returns, syncs, and only then sends. The
files are the record of what this replica has promised to the others. The core holds a copy of it in memory.

How log and snapshots fit together, wherever a crash happens:

* A snapshot of this replica's own state is saved next to a log that reaches it. Nothing changes in the log.
* A received snapshot that the log does not reach, or contradicts, is made durable first. Then a reset record in the log
  says that the snapshot replaces everything so far. Only then may entries follow. A crash between the two leaves a
  snapshot that the log does not reach, and recovery lets the log begin anew after it, as Raft does.
* Segments are removed only up to the older of the two durable snapshots that are kept. The first remaining segment says
  where the log stood before it.

So a crash always leaves a state that the replica was in: the last synced one, and a prefix of what was written since.
The entries always connect to the snapshot below them.
"""

import asyncio
import logging

from quorate.consensus.errors import LogCorrupt
from quorate.consensus.raft.types import EntryBatch, HardState, Recovered, Snapshot
from quorate.core import Disk
from quorate.core.goals import reachable

from .datadir import DataDir, refused
from .log_end import require_log_end
from .replay import Replayed, read_log, repair
from .segments import ADVICE, DIRECTORY
from .snapshots import SnapshotFiles
from .stats import LogStats
from .wal import SEGMENT_BYTES, Wal

logger = logging.getLogger(__name__)


class RaftStorage:
    """Open it with `RaftStorage.open`. After one `DiskFailed` from any method, all of them raise it."""

    def __init__(self, wal: Wal, snapshots: SnapshotFiles, unsaved_bytes: int) -> None:
        self.start_sync = wal.start_sync
        """Like `sync`, but with a callback: see `Wal.start_sync`."""
        self._wal = wal
        self._snapshots = snapshots
        self._saving = asyncio.Lock()
        self._unsaved_bytes = unsaved_bytes

    @classmethod
    async def open(
        cls, data_dir: DataDir, *, segment_bytes: int = SEGMENT_BYTES
    ) -> tuple["RaftStorage", Recovered]:
        """Read everything back. Once all of it has verified, a torn tail is cut off and logged. Nothing else changes.

        Raises `LogCorrupt`, `NewerFormat`, and `DataDirError` if the operating system reports an error.
        """
        disk = data_dir.disk
        try:
            snapshots = SnapshotFiles(disk)
            replayed, snapshot = await _read(disk, snapshots, data_dir.dir_id, must_exist=data_dir.log_begun)
            if data_dir.log_begun:
                require_log_end(disk, data_dir.dir_id)
            recovered = _recovered(replayed, snapshot)
            await snapshots.clean()
            await repair(disk, replayed)
            if data_dir.log_begun:
                reachable("storage: a node continues its log after a restart")
            wal = await Wal.open(
                disk, data_dir.dir_id, data_dir.open_count, replayed, segment_bytes=segment_bytes
            )
            try:
                if snapshot is not None and _begins_anew(replayed, snapshot):
                    reachable("storage: a node starts with a snapshot that its log does not reach")
                    wal.reset(snapshot.meta.index, snapshot.meta.term)
                    await wal.sync()
                await data_dir.mark_log_begun()
            except BaseException:
                await wal.close()
                raise
        except OSError as error:
            raise refused(disk, error) from error
        index = snapshot.meta.index if snapshot else 0
        unsaved_bytes = sum(size for last, size in replayed.sizes if last > index)
        return cls(wal, snapshots, unsaved_bytes), recovered

    @property
    def bytes_since_snapshot(self) -> int:
        """Approximate size of the entries that no snapshot covers. The shell uses it to time the next snapshot."""
        return self._unsaved_bytes + self._wal.entry_bytes

    @property
    def snapshot_index(self) -> int:
        """Index of the newest durable snapshot; 0 if there is none."""
        return self._snapshots.newest_index

    @property
    def progress(self) -> int:
        """A number that grows with each sync of the log, and with each write and sync of a snapshot."""
        return self._snapshots.steps + self._wal.syncs

    def stats(self, sync_p99_s: float | None) -> LogStats:
        """The sizes of the files. The caller has the clock, so it times the syncs."""
        return LogStats(self._wal.size_bytes, self._snapshots.newest_bytes, self.snapshot_index, sync_p99_s)

    def write(self, *, hard_state: HardState | None = None, entries: EntryBatch | None = None) -> None:
        """Append without waiting for the disk. What is written is durable after the next `sync`.

        Entries replace what is at their indexes and everything after. Raises `DiskFailed`, `StoreStopped`, `TooLarge`,
        and `ValueError` for what Raft never does (a gap, a decreasing term, a second vote).
        """
        if entries is not None and entries.data and entries.first_index <= self._snapshots.newest_index:
            raise ValueError(
                f"entries from {entries.first_index} on would replace some up to {self.snapshot_index}, which a "
                f"snapshot covers"
            )
        self._wal.append(hard_state, entries)

    async def sync(self) -> None:
        """Return when everything written before the call would survive a power failure. Raises `DiskFailed`."""
        await self._wal.sync()

    async def save_snapshot(self, snapshot: Snapshot) -> None:
        """Return when the snapshot is durable and the log connects to it. For own and for received snapshots.

        If a received snapshot is ahead of the log, write no entries after it before this returns. A snapshot older than
        the newest saved one is ignored. What was written before the call is durable, too, when this returns, so that
        term and log are never behind a snapshot of this replica's own. Raises `DiskFailed`, `StoreStopped`.
        """
        before = self._wal.entry_bytes
        await self._wal.sync()
        async with self._saving:
            meta = snapshot.meta
            if meta.index <= self.snapshot_index:
                return
            try:
                await self._snapshots.save(snapshot)
            except OSError as error:
                raise self._wal.fail(error) from error
            if self._wal.shape.term_at(meta.index) != meta.term:
                reachable("storage: a saved snapshot replaces the log")
                self._wal.reset(meta.index, meta.term)
                await self._wal.sync()
            self._unsaved_bytes = -before

    def compact(self, index: int) -> None:
        """Remove log segments that hold nothing after `index`. Raises `DiskFailed`, `StoreStopped`.

        `index` must be that of a durable snapshot or lower (else `ValueError`); the caller keeps what slow followers
        need. The entries after the second newest snapshot are always kept, because that one is useless without them.
        """
        indexes = self._snapshots.indexes
        if index > self.snapshot_index:
            raise ValueError(f"no snapshot covers the entries up to {index}")
        self._wal.compact(min(index, indexes[-2] if len(indexes) > 1 else 0))

    def abandon(self) -> None:
        """Stop as a killed process does: write nothing more, not even the evidence that something was synced."""
        self._wal.abandon()

    async def close(self) -> None:
        """Sync pending writes and close the files. The data directory stays open. A disk error is only logged."""
        await self._wal.close()


async def read_storage(disk: Disk, dir_id: bytes, *, must_exist: bool) -> Recovered:
    """Read what `RaftStorage.open` would recover, and write nothing. The disk may be full or read-only.

    This is the last resort, so a log that ends too early is read with a warning. A copy of the directory of a running node
    may be like that. `must_exist`: the directory has held a log. Raises `LogCorrupt`, `NewerFormat`, `OSError`.
    """
    try:
        found = await _read(disk, SnapshotFiles(disk), dir_id, must_exist=must_exist)
    except LogCorrupt as error:
        found = await _read(disk, SnapshotFiles(disk), dir_id, must_exist=must_exist, marks=False)
        logger.warning(
            "%s ends at byte %s, before its last sync: the writes after that are lost",
            error.path,
            error.offset,
        )
    return _recovered(*found)


async def _read(
    disk: Disk, snapshots: SnapshotFiles, dir_id: bytes, *, must_exist: bool, marks: bool = True
) -> tuple[Replayed, Snapshot | None]:
    snapshot, problems = await snapshots.load_newest()
    replayed = await read_log(disk, dir_id, must_exist=must_exist, marks=marks)
    _require_connected(replayed, snapshot, problems, disk.describe(DIRECTORY))
    return replayed, snapshot


def _recovered(replayed: Replayed, snapshot: Snapshot | None) -> Recovered:
    shape = replayed.shape
    if snapshot is not None and _begins_anew(replayed, snapshot):
        entries = EntryBatch(snapshot.meta.index + 1, (), [])
    else:
        entries = EntryBatch(shape.base + 1, shape.runs(), replayed.data)
    return Recovered(replayed.hard_state, snapshot, entries)


def _require_connected(
    replayed: Replayed, snapshot: Snapshot | None, problems: list[LogCorrupt], log: str
) -> None:
    """Raise `LogCorrupt` if there is a gap between snapshot and log. Otherwise, damaged newer snapshots do no harm."""
    index = snapshot.meta.index if snapshot else 0
    if replayed.shape.base > index:
        what = str(problems[0]) if problems else f"no snapshot connects to the log in {log}"
        where = problems[0].path if problems else log
        raise LogCorrupt(
            f"{what}: the log begins at entry {replayed.shape.base + 1}, but the newest usable snapshot ends "
            f"at {index}. {ADVICE}",
            path=where,
            offset=problems[0].offset if problems else 0,
        )
    for problem in problems:
        reachable("storage: a damaged snapshot is skipped")
        logger.warning("%s. It was skipped, because the log reaches back beyond it", problem)


def _begins_anew(replayed: Replayed, snapshot: Snapshot) -> bool:
    """Whether the log does not reach the snapshot or contradicts it, so that it begins anew (Raft paper, section 7)."""
    shape, meta = replayed.shape, snapshot.meta
    if meta.index == shape.base and shape.base_term is None:
        return False
    return shape.term_at(meta.index) != meta.term
