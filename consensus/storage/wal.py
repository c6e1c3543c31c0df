"""The log on disk. One replica appends to it, with grouped syncs, and reads it back at start (`replay.py`).

`append` passes records to the kernel. `sync` returns when everything that was appended before it would survive a power
failure. Callers of `sync` share one `fdatasync`: those that arrive while one is running are covered by the next. The
shell of Raft sends nothing before the sync that covers what it depends on. It uses `start_sync`, which needs no task.

The Wal owns the segment files. `sync` never returns for bytes that are not on the disk. One failure makes the Wal
unusable, because a failed sync must not be repeated: the kernel may have dropped the bytes and would report success
(see "fsyncgate"). A segment gets its header only after the one before it has been synced completely.
Before `sync` returns, a second file says how far the segment was synced (`log_end.py`).
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from contextvars import Context

from quorate.consensus.errors import DiskFailed, StoreStopped
from quorate.consensus.raft.types import EntryBatch, HardState
from quorate.core import Disk, File, TooLarge
from quorate.core.host.real_disk import sync_starter
from quorate.core.runtime.background import own_task

from .log_end import PATH as LOG_END
from .log_end import LogEnd, encode_mark, write_log_end
from .records import MAX_PAYLOAD_BYTES, Framing, Kind, pack_entries, pack_hard_state
from .replay import Replayed, SealedSegment
from .segments import DIRECTORY, SegmentHeader, encode_start, segment_path
from .shape import LogShape, require_successor

logger = logging.getLogger(__name__)

SEGMENT_BYTES = 64 * 1024 * 1024
"""When a segment has grown to this size, it is sealed and the next one is begun."""

Synced = Callable[[DiskFailed | None], object]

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
        self._loop = asyncio.get_running_loop()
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
        self._waiters: deque[tuple[int, Synced]] = deque()  # each with the appends that it waits for
        self._syncing: tuple[int, int] | None = None  # the appends and the bytes that the running sync covers
        self._begin_sync: Callable[[Callable[[Exception | None], None]], None] = self._sync_in_task
        self._task: asyncio.Task[None] | None = None  # begins a segment, or syncs a file without `start_sync`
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
            await wal._begin_segment(wal._seal())
        except BaseException as error:
            if isinstance(error, asyncio.CancelledError):  # the disk is sound, so nothing is logged
                wal._failure = "the opening of the log was cancelled"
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
            self._appended += 1
            self._write(items)

    def reset(self, index: int, term: int) -> None:
        """A durable snapshot replaces everything up to `index`. The next entry is `index + 1`."""
        self._require_usable()
        self.shape.reset(index, term)
        self._appended += 1
        self._write([(Kind.RESET, index, term, b"")])

    async def sync(self) -> None:
        """Return when everything appended before the call would survive a power failure.

        Raises `DiskFailed`. Then it is unknown whether what was appended since the last successful sync is durable.
        """
        self._require_usable()
        if self._durable == self._appended and self._syncing is None:
            return
        answer: asyncio.Future[DiskFailed | None] = self._loop.create_future()
        self.start_sync(lambda error: None if answer.done() else answer.set_result(error))
        if (error := await answer) is not None:
            raise error

    def start_sync(self, done: Synced) -> None:
        """Like `sync`, but a later turn calls `done`, with the error or with None. It may append, and must not raise."""
        self._waiters.append((self._appended, done))
        if self._failure is not None or self._closed:
            self._fail_waiters(self._failure or "the log was closed")
        elif self._syncing is None and not self._rolling:
            self._sync_next()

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
            while self._task is not None and not self._task.done():  # it may be creating a segment
                await asyncio.wait([self._task])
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
        if self._task is not None:
            self._task.cancel()
        self._fail_waiters(self._failure)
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
        self._fail_waiters(self._failure)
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

    def _write(self, items: list[_Item]) -> None:
        """One `File.append`, now or as soon as the next segment exists. Raises `DiskFailed`."""
        if self._rolling:
            self._held += items
            return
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

    def _sync_next(self) -> None:
        """Begin one sync for all current waiters."""
        self._syncing = self._appended, self._size
        self._begin_sync(self._sync_ended)

    def _sync_in_task(self, done: Callable[[Exception | None], None]) -> None:
        """`start_sync` for a file that has only `sync`."""

        async def sync(file: File) -> None:
            try:
                await file.sync()
            except Exception as error:  # noqa: BLE001 -- passed on
                done(error)
            except BaseException as error:
                self.fail(error)
                raise
            else:
                done(None)

        assert self._file is not None
        self._task = own_task(sync(self._file))

    def _sync_ended(self, error: Exception | None) -> None:
        """Record the sync, begin what is due next, and only then call its waiters."""
        covered, self._syncing = self._syncing, None
        assert covered is not None
        if self._failure is not None or self._closed:
            return
        if error is not None:
            self.fail(error)
            return
        served: list[Synced] = []
        try:
            served = self._mark(*covered)
            # The evidence that this much was synced. The kernel must have it when the waiters continue.
            self._write([(Kind.DURABLE, self.shape.last, self.shape.last_term, b"")])
        except DiskFailed:
            pass  # the other waiters get the error
        else:
            if self._size >= self._segment_bytes:
                self._task = own_task(self._roll(self._seal(), self._appended))
            elif self._waiters:
                self._sync_next()
        for done in served:
            done(None)

    def _mark(self, appended: int, size_bytes: int) -> list[Synced]:
        """Record how far the segment is synced. Returns the waiters that this satisfies. Raises `DiskFailed`."""
        assert self._marks is not None
        self.syncs += 1
        try:
            self._marks.append(encode_mark(self._framing, size_bytes))
        except OSError as error:
            raise self.fail(error) from error
        self._durable, self._durable_bytes = appended, size_bytes
        served = []
        while self._waiters and self._waiters[0][0] <= appended:
            served.append(self._waiters.popleft()[1])
        return served

    def _fail_waiters(self, failure: str) -> None:
        while self._waiters:
            self._loop.call_soon(self._waiters.popleft()[1], DiskFailed(failure), context=Context())

    def _synced(self) -> None:
        self.syncs += 1

    def _seal(self) -> SegmentHeader:
        """Append nothing more to the current segment. Returns the header of the next one."""
        self._rolling = True
        return SegmentHeader(
            self._number + 1,
            self._open_count,
            self._hard_state,
            self.shape.last,
            self.shape.last_term,
            self._size,
        )

    async def _roll(self, header: SegmentHeader, appended: int) -> None:
        """Sync the sealed segment, which holds the first `appended` appends, and continue in the next one."""
        assert self._file is not None
        try:
            await self._file.sync()
            for done in self._mark(appended, self._size):
                done(None)
            self._require_usable()
            self._close_files()
            self._sealed.append(SealedSegment(self._number, header.last_index, self._size))
            await self._begin_segment(header)
        except (OSError, DiskFailed, StoreStopped) as error:
            self.fail(error)
        except BaseException as error:
            self.fail(error)
            raise
        else:
            if self._waiters:
                self._sync_next()

    async def _begin_segment(self, header: SegmentHeader) -> None:
        """Raises `OSError`, `DiskFailed`."""
        path = segment_path(header.number)
        file = self._file = await self._disk.create(path)
        self._begin_sync = sync_starter(file) or self._sync_in_task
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
