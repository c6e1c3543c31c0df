"""The log on disk. One replica appends to it, with grouped syncs, and reads it back at start (`replay.py`).

`append` passes records to the kernel. `sync` returns when everything that was appended before it would survive a power
failure. Callers of `sync` share one `fdatasync`: those that arrive while one is running are covered by the next. The
shell of Raft sends nothing before the sync that covers what it depends on.

The Wal owns the segment files. `sync` never returns for bytes that are not on the disk. One failure makes the Wal
unusable, because a failed sync must not be repeated: the kernel may have dropped the bytes and would report success
(see "fsyncgate"). A segment gets its header only after the one before it has been synced completely.
Before `sync` returns, a second file says how far the segment was synced (`log_end.py`).
"""

import asyncio
import logging

from quorate.consensus.errors import DiskFailed, StoreStopped
from quorate.consensus.raft.types import EntryBatch, HardState
from quorate.core import Disk, File, TooLarge

from .log_end import PATH as LOG_END
from .log_end import LogEnd, encode_mark, write_log_end
from .records import MAX_PAYLOAD_BYTES, Framing, Kind, pack_entries, pack_hard_state
from .replay import Replayed, SealedSegment
from .segments import DIRECTORY, SegmentHeader, encode_start, segment_path
from .shape import LogShape, require_successor

logger = logging.getLogger(__name__)

SEGMENT_BYTES = 64 * 1024 * 1024
"""When a segment has grown to this size, it is sealed and the next one is begun."""

_Item = tuple[Kind, int, int, bytes]


class Wal:
    """Open it with `Wal.open`. Not safe for use from more than one loop."""

    def __init__(
        self, disk: Disk, dir_id: bytes, open_count: int, replayed: Replayed, segment_bytes: int
    ) -> None:
        self.shape: LogShape = replayed.shape
        self.entry_bytes = 0
        """Bytes of entries appended since it was opened."""
        self.syncs = 0
        """How many syncs the disk has completed, including those for a new segment."""
        self._disk = disk
        self._dir_id = dir_id
        self._open_count = open_count
        self._segment_bytes = segment_bytes
        self._hard_state = replayed.hard_state
        self._sealed = list(replayed.segments)
        # The segment that is being written.
        self._number = replayed.last_number
        self._size = replayed.last_bytes
        self._file: File | None = None
        self._marks: File | None = None
        self._framing = Framing(0, 0)
        self._durable_bytes = 0
        # While the next segment is being created, appended records wait here.
        self._rolling = False
        self._held: list[_Item] = []
        # Appends are counted; `_durable` of them would survive a power failure.
        self._appended = 0
        self._durable = 0
        self._waiters: list[tuple[int, asyncio.Future[None]]] = []
        self._syncer: asyncio.Task[None] | None = None
        self._failure: str | None = None
        self._closed = False

    @classmethod
    async def open(
        cls,
        disk: Disk,
        dir_id: bytes,
        open_count: int,
        replayed: Replayed,
        *,
        segment_bytes: int = SEGMENT_BYTES,
    ) -> "Wal":
        """Continue a log that was read and repaired, in a new segment. Raises `OSError`."""
        wal = cls(disk, dir_id, open_count, replayed, segment_bytes)
        try:
            await wal._begin_segment()
        except BaseException as error:
            wal.fail(error)
            await wal.close()
            raise
        return wal

    @property
    def size_bytes(self) -> int:
        """The size of all segments."""
        sealed = sum(segment.size_bytes for segment in self._sealed if segment.number != self._number)
        return sealed + self._size

    def append(self, hard_state: HardState | None, entries: EntryBatch | None) -> None:
        """Append a hard state, entries, or both. They are durable after the next `sync`.

        Entries replace what is at their indexes and everything after. Raises `DiskFailed`, `StoreStopped`, `TooLarge`,
        and `ValueError` for what Raft never does: a gap, a decreasing term, a second vote.
        """
        self._require_usable()
        items: list[_Item] = []
        if hard_state is not None:
            require_successor(self._hard_state, hard_state)
            items.append((Kind.HARD_STATE, 0, hard_state.term, pack_hard_state(hard_state)))
        if entries is not None and entries.data:
            payload = pack_entries(entries)
            if len(payload) > MAX_PAYLOAD_BYTES:
                raise TooLarge(
                    f"{len(payload)} bytes of entries exceed the log's limit. Write them in smaller batches",
                    size_bytes=len(payload),
                    limit_bytes=MAX_PAYLOAD_BYTES,
                )
            self.shape.append(entries.first_index, entries.runs)
            self.entry_bytes += len(payload)
            items.append((Kind.ENTRIES, entries.first_index, entries.runs[0].term, payload))
        if hard_state is not None:
            self._hard_state = hard_state
        if items:
            self._put(items)

    def reset(self, index: int, term: int) -> None:
        """A durable snapshot replaces everything up to `index`. The next entry is `index + 1`."""
        self._require_usable()
        self.shape.reset(index, term)
        self._put([(Kind.RESET, index, term, b"")])

    async def sync(self) -> None:
        """Return when everything appended before the call would survive a power failure.

        Raises `DiskFailed`. Then it is unknown whether what was appended since the last successful sync is durable.
        """
        self._require_usable()
        target = self._appended
        if self._durable >= target:
            return
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters.append((target, waiter))
        if self._syncer is None or self._syncer.done():
            self._syncer = asyncio.create_task(self._sync_until_idle())
        await waiter
        if self._durable < target:
            self._require_usable()

    def compact(self, index: int) -> None:
        """Remove the segments that hold no entry after `index`. A durable snapshot must cover the entries up to there.

        The removals need no sync, because a segment that reappears after a crash does no harm. Raises `DiskFailed`.
        """
        self._require_usable()
        try:
            while self._sealed and self._sealed[0].last_index <= index:
                self._disk.remove(segment_path(self._sealed[0].number))
                del self._sealed[0]
        except OSError as error:
            raise self.fail(error) from error

    async def close(self) -> None:
        """Sync pending writes, record that they were synced, and close. A disk error is only logged."""
        if self._closed:
            return
        try:
            if self._failure is None:
                await self.sync()
            if self._syncer is not None:  # it may be creating a segment
                await asyncio.wait([self._syncer])
            if self._failure is None and self._file is not None:
                await self._file.sync()
                self._close_files()
                await write_log_end(self._disk, self._dir_id, LogEnd(self._number, self._size))
        except (DiskFailed, OSError) as error:
            logger.warning("the log was closed without a final sync: %s", error)
        finally:
            self._closed = True
            self._close_files()

    def abandon(self) -> None:
        """Close immediately and write nothing more. A running sync may finish, but nothing waits for it."""
        if self._closed:
            return
        self._closed = True
        self._failure = self._failure or "the log was abandoned"
        if self._syncer is not None:
            self._syncer.cancel()
        self._wake(None)
        self._close_files()

    def fail(self, error: BaseException) -> DiskFailed:
        """Make the Wal unusable because of `error`. Returns the exception to raise."""
        if self._failure is None:
            reason = (error.strerror or str(error)) if isinstance(error, OSError) else repr(error)
            self._failure = (
                f"{self._disk.describe(DIRECTORY)}: {reason}. This node no longer takes part in the cluster. Writes "
                f"that it had not confirmed may be lost. Repair the disk (or free space) and restart the node"
            )
            logger.error("%s", self._failure)
        self._wake(None)
        return DiskFailed(self._failure)

    def _close_files(self) -> None:
        for file in (self._file, self._marks):
            if file is not None:
                file.close()

    def _require_usable(self) -> None:
        if self._failure is not None:
            raise DiskFailed(self._failure)
        if self._closed:
            raise StoreStopped("the log was closed")

    def _put(self, items: list[_Item]) -> None:
        self._appended += 1
        if self._rolling:
            self._held += items
        else:
            self._write(items)

    def _write(self, items: list[_Item]) -> None:
        """One `File.append`. Raises `DiskFailed`."""
        assert self._file is not None
        framing, durable, offset = self._framing, self._durable_bytes, self._size
        parts: list[bytes] = []
        for kind, index, term, payload in items:
            parts.append(framing.encode(kind, offset, durable, index, term, payload))
            offset += len(parts[-1])
        try:
            self._file.append(parts[0] if len(parts) == 1 else b"".join(parts))
        except OSError as error:
            raise self.fail(error) from error
        self._size = offset

    async def _sync_until_idle(self) -> None:
        try:
            while self._waiters:
                await self._sync_once()
                if self._size >= self._segment_bytes:
                    await self._begin_segment()
        except OSError as error:
            self.fail(error)
        except DiskFailed:
            pass  # `fail` has notified the waiters
        except BaseException as error:
            self.fail(error)
            raise
        finally:
            self._syncer = None

    async def _sync_once(self) -> None:
        """One sync for all current waiters. Raises `OSError`, `DiskFailed`."""
        await self._sync_segment()
        # The evidence that this much was synced. The kernel must have it when the callers continue. It does, because
        # `_wake` lets them run in the next turn of the loop.
        self._write([(Kind.DURABLE, self.shape.last, self.shape.last_term, b"")])

    async def _sync_segment(self) -> None:
        """Sync what was written so far, record how far that is, and wake its waiters. Raises `OSError`."""
        assert self._file is not None and self._marks is not None
        appended, size = self._appended, self._size
        await self._file.sync()
        self._synced()
        self._marks.append(encode_mark(self._framing, size))
        self._durable, self._durable_bytes = appended, size
        self._wake(appended)

    def _synced(self) -> None:
        self.syncs += 1

    def _wake(self, durable: int | None) -> None:
        """Wake the waiters whose appends are covered; with None, all of them."""
        waiting: list[tuple[int, asyncio.Future[None]]] = []
        for target, waiter in self._waiters:
            if durable is not None and target > durable:
                waiting.append((target, waiter))
            elif not waiter.done():
                waiter.set_result(None)
        self._waiters = waiting

    async def _begin_segment(self) -> None:
        """Seal the current segment and begin the next one. Raises `OSError`, `DiskFailed`."""
        self._rolling = True
        header = SegmentHeader(
            self._number + 1,
            self._open_count,
            self._hard_state,
            self.shape.last,
            self.shape.last_term,
            self._size,
        )
        if self._file is not None:
            await self._sync_segment()
            self._close_files()
            self._sealed.append(SealedSegment(self._number, header.last_index, self._size))
        path = segment_path(header.number)
        file = self._file = await self._disk.create(path)
        start = encode_start(self._dir_id, header)
        file.append(start)
        await file.sync()
        self._synced()
        await self._disk.sync_dir(DIRECTORY)
        self._synced()
        await write_log_end(self._disk, self._dir_id, LogEnd(header.number), self._synced)
        self._marks = self._disk.open(LOG_END)
        self._number, self._size, self._durable_bytes = header.number, len(start), len(start)
        self._framing = Framing.of(self._dir_id, header.number, self._open_count)
        self._rolling = False
        held, self._held = self._held, []
        self._write([(Kind.DURABLE, header.last_index, header.last_term, b""), *held])
