"""States that ended ownerships left on this node and no later owner has yet: in memory, and on disk if there is one.

All states share one file, `parked/states.log`, to which records are appended (length, CRC-32C, body). All
pending records are written together, with one sync. A record is either a state, or the note that a later
owner has it. The file is rewritten when much of it is obsolete, and removed when nothing is parked. A state
that is too large for the store has a file of its own, to which its record refers (`state_files.py`).

This node is the authority over a state until the store says that a later owner has it (see
`custody/`). Once `written` has returned, a state is in the file, unless the disk has failed. A large
state that does not fit keeps no other state off the disk. A damaged file is copied before it is replaced.
"""

import asyncio
import hashlib
import logging
import struct
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace

import crc32c

from quorate.core import DecodeError, Disk, File, pack, unpack
from quorate.core.runtime.background import own_task

from .singleton_records import CHECKPOINT_BYTES
from .state_files import DIRECTORY, StateFile, StateFolder, read_file, write_file

log = logging.getLogger("quorate.registry")

PATH = f"{DIRECTORY}/states.log"
SLICE_BYTES = 1024 * 1024  # appended in one turn of the loop
ENCODED_BYTES = 64 * 1024  # encoded again in one turn of the loop, when the file is rewritten
WASTE_BYTES = 4 * 1024 * 1024  # of obsolete records, before the file is rewritten
RETRIES_LIMIT = 64  # calls of `retry` between two attempts to write a large state, at most
HEAD = struct.Struct(">II")
DEPOSIT_VERSION = b"\1"
_SPARE = "spare"
_CUT_OFF = "its last record is cut off"

Key = tuple[bytes, int]  # the name and the fence of a state


@dataclass(frozen=True, slots=True)
class ParkedState:
    """The encoded state that the ownership `fence` of a singleton left on `node`.

    `checkpoint` is the last checkpoint that the store confirmed to that owner, and `revision` is its revision
    (None and 0: there was none). `in_doubt` is a later checkpoint that the store may or may not have taken.

    `holds` are the earlier ownerships whose states this one contains. `shared` is the last of these states,
    if the store may not know that this owner received it. Then a later owner may have received the same
    state.

    An `interim` state is one that its owner continued with: the large state that it began with, or that it tried to hand over. It
    stands in for the checkpoint that the store cannot take. The last state of the ownership replaces it, and a later checkpoint of that
    ownership makes it obsolete.

    A state `is_spare` if the store has all of it that was acknowledged, so nothing is lost without it.
    Only 0.7.0 and earlier left `interrupted` states, whose owners were stopped in the middle of a message.
    """

    name: bytes
    fence: int
    node: str
    data: bytes
    revision: int = 0
    checkpoint: bytes | None = None
    in_doubt: bytes | None = None
    holds: tuple[int, ...] = ()
    shared: bytes | None = None
    interim: bool = False
    interrupted: bool = False
    is_spare: bool = False
    since: float = field(default=0.0, compare=False)  # the time of day, for operators; the file lacks it

    def large(self) -> list[bytes]:
        """Those of `data` and `shared` that have their own files."""
        return [data for data in (self.data, self.shared or b"") if len(data) > CHECKPOINT_BYTES]


# Those of `data` and of `shared`, which are empty in the record then.
Files = tuple[StateFile | None, StateFile | None]
NO_FILES: Files = (None, None)


def encode_parked(state: ParkedState, files: Files = NO_FILES) -> bytes:
    """Encode a state as a record of the file."""
    fields = [
        state.name,
        state.fence,
        state.node,
        b"" if files[0] else state.data,
        state.revision,
        state.checkpoint,
        state.in_doubt,
        list(state.holds),
        b"" if files[1] else state.shared,
    ]
    if (sort := _sort_of(state)) is not False or files != NO_FILES:
        fields += [sort, *[list(file or ()) for file in files]]
    return framed(pack(fields))


def _sort_of(state: ParkedState) -> bool | str | None:
    """One field has the four sorts of state. 0.7.0 reads a spare one as an ordinary one."""
    if state.interrupted:
        return None
    return state.interim or (state.is_spare and _SPARE)


def decode_records(data: bytes) -> Iterator[tuple[ParkedState | Key, Files]]:
    """Yield the records of a file in order, each with the files that it refers to.

    A record is a state, or the name and fence of a deleted one. Raises `DecodeError` at the first record that
    is damaged or truncated.
    """
    start = 0
    while start < len(data):
        if len(data) < start + HEAD.size:
            raise DecodeError(_CUT_OFF)
        length, checksum = HEAD.unpack_from(data, start)
        end = start + HEAD.size + length
        body = data[start + HEAD.size : end]
        if len(body) != length:
            raise DecodeError(_CUT_OFF)
        if crc32c.crc32c(body) != checksum:
            raise DecodeError(f"the checksum of the record at byte {start} is wrong")
        match unpack(body):
            case [
                bytes(name),
                int(fence),
                str(node),
                bytes(state),
                int(revision),
                (bytes() | None) as checkpoint,
                (bytes() | None) as in_doubt,
                list(holds),
                (bytes() | None) as shared,
                *more,
            ]:
                sort, first, second = more or (False, (), ())
                parked = ParkedState(
                    name, fence, node, state, revision, checkpoint, in_doubt, tuple(holds), shared
                )
                parked = replace(
                    parked, interim=sort is True, interrupted=sort is None, is_spare=sort == _SPARE
                )
                yield parked, (StateFile(*first) if first else None, StateFile(*second) if second else None)
            case [bytes(name), int(fence)]:
                yield (name, fence), NO_FILES
            case _:
                raise DecodeError(f"the record at byte {start} is not a parked state")
        start = end


def decode_deposit(data: bytes) -> list[ParkedState]:
    """The states in a record of `custody/deposits.py`. Raises `DecodeError`."""
    if not data.startswith(DEPOSIT_VERSION):
        raise DecodeError(f"the parked states in the store have the unknown version {data[:1]!r}")
    return [one for one, _ in decode_records(data[1:]) if isinstance(one, ParkedState)]


def _ends_with_record(data: bytes) -> bool:
    """Whether the end of a damaged file is a complete record. Then a loss of power has not cut it off."""
    for length in range(1, len(data) - HEAD.size + 1):
        found, checksum = HEAD.unpack_from(data, len(data) - length - HEAD.size)
        if found == length and crc32c.crc32c(data[-length:]) == checksum:
            return True
    return False


def framed(body: bytes) -> bytes:
    return HEAD.pack(len(body), crc32c.crc32c(body)) + body


class Parking:
    """The parked states of one node. Without a disk, they are kept only in memory."""

    def __init__(self, disk: Disk | None) -> None:
        self.states: dict[bytes, dict[int, ParkedState]] = {}  # by name and fence; for reading
        self._count = 0
        self._large: dict[Key, ParkedState] = {}  # the states with files
        # Those on disk. Each stays there until the state that replaces it is on disk too.
        self._recorded: dict[Key, ParkedState] = {}
        self._recording: dict[Key, ParkedState] = {}  # those in the present write
        self._left_out: dict[Key, ParkedState] = {}  # those whose files could not be written
        self._retries = 0
        self._folder = None if disk is None else StateFolder(disk)
        self._unwritten: list[bytes | ParkedState] = []  # records, and states whose files come first
        self._writing = asyncio.Lock()
        self._next: asyncio.Task[None] | None = None  # the next write, which all present callers await
        self._file: File | None = None
        self._waste_bytes = 0
        self.failed = False  # the last write failed or left a state out
        self.any_aside = False  # a state was set aside
        self._damaged = b""  # the content of the file, if part of it could not be read
        self.has_lost_states = False  # at the start, the damage was more than an unfinished last record
        self._keeps_files = False  # the damage may concern the files of large states
        if self._folder is not None and self._folder.disk.exists(PATH):
            self._load(self._folder)

    @property
    def in_memory(self) -> bool:
        """Whether the states are lost when this node stops."""
        return self._folder is None

    @property
    def is_behind(self) -> bool:
        """Whether `written` has work left: the last write failed, or a crash has left files that no record refers to."""
        return self.failed or (self._folder is not None and self._folder.any_unused())

    def of(self, name: bytes) -> list[ParkedState]:
        """The parked states of a singleton, the oldest first."""
        return sorted(self.states.get(name, {}).values(), key=lambda state: state.fence)

    def get(self, name: bytes, fence: int) -> ParkedState | None:
        return self.states.get(name, {}).get(fence)

    def names(self) -> list[bytes]:
        """The names of singletons with parked states, in the order in which they were parked."""
        return list(self.states)

    def interim(self) -> list[ParkedState]:
        """The interim states."""
        return [state for state in self._large.values() if state.interim]

    def is_unwritten(self, name: bytes, fence: int) -> bool:
        """Whether this ownership has a large state here, and there is a disk that has no state of it yet."""
        return not self.in_memory and (name, fence) in self._large and (name, fence) not in self._recorded

    def __len__(self) -> int:
        return self._count

    def add(self, state: ParkedState) -> None:
        """Keep a state, in place of another one of that ownership. It is on disk when `written` returns."""
        states = self.states.setdefault(state.name, {})
        if state.fence in states:
            self._forget(states[state.fence])
        self._count += 1
        states[state.fence] = state
        if state.large():
            self._large[state.name, state.fence] = state
        if self._folder is not None:
            self._unwritten.append(state if state.large() else encode_parked(state))

    def remove(self, name: bytes, fence: int) -> None:
        """Delete a state. The deletion is on disk when `written` returns."""
        states = self.states.get(name, {})
        state = states.pop(fence, None)
        if state is None:
            return
        if not states:
            del self.states[name]
        self._forget(state)
        self._recorded.pop((name, fence), None)
        self._recording.pop((name, fence), None)
        self._unwritten.append(framed(pack([name, fence])))

    def _forget(self, state: ParkedState) -> None:
        self._count -= 1
        self._large.pop((state.name, state.fence), None)
        self._left_out.pop((state.name, state.fence), None)
        self._waste_bytes += len(state.data) + len(state.checkpoint or b"") + len(state.in_doubt or b"")

    async def written(self) -> None:
        """Return when everything that was added or deleted before is on disk.

        If the disk fails, that is logged, `failed` is True, and the states stay in memory. The next call
        tries again, except for large states (see `retry`). If the caller is cancelled, writing continues.
        """
        if self._next is None:
            self._next = own_task(self._write())
        await asyncio.shield(self._next)

    async def retry(self, *, last: bool = False) -> None:
        """`written`, for periodic calls. Large states that have failed are tried ever more rarely, and in the `last` call."""
        self._retries = self._retries + 1 if self.failed else 0
        due = self._retries.bit_count() == 1 or self._retries % RETRIES_LIMIT == 0
        if self._folder is not None and (due or last):
            self._folder.try_again()
        await self.written()

    async def _write(self) -> None:
        async with self._writing:
            self._next = None  # whatever is added from now on may miss this write
            if (folder := self._folder) is None:
                self._unwritten.clear()
                return
            if not self._unwritten and not self.is_behind:
                return  # the write before included it
            complete = await self._write_records(folder)
            if await self._free_files(folder) and not complete:  # there may be room now
                complete = await self._write_records(folder)
            if complete and self.failed:
                log.warning("parked singleton states are written to %s again", folder.disk.describe(PATH))
                self.failed, self._retries = False, 0

    async def _write_records(self, folder: StateFolder) -> bool:
        """Returns whether all states are on disk."""
        self._unwritten += self._left_out.values()
        self._left_out, self._recording = {}, {}
        try:
            if not self.states:
                await self._remove(folder)
            elif self._file is None or self._waste_bytes > WASTE_BYTES:
                await self._rewrite(folder)
            else:
                await self._append(folder, self._file)
        except OSError as error:
            self._fail(folder, error)
            self.close()  # its content is unknown now, so the next write replaces it
            return False
        self._recorded |= self._recording
        if not self._unwritten:  # small states have replaced the others
            self._recorded = {key: state for key, state in self._recorded.items() if key in self._large}
        self.failed |= bool(self._left_out)
        return not self._left_out

    async def _free_files(self, folder: StateFolder) -> bool:
        """Remove the files of obsolete states, and return whether there were any.

        Their records are deleted first, unless that fails: it may need the room that the files take.
        """
        if self._keeps_files or (self._unwritten and not self.failed):
            return False
        needed = [data for one in (*self._large.values(), *self._recorded.values()) for data in one.large()]
        with suppress(OSError):  # the next start of the node finds what is left
            if await folder.keep_only(needed):
                folder.try_again()
                return True
        return False

    def _fail(self, folder: StateFolder, error: OSError) -> None:
        if not self.failed:
            log.error(
                "cannot write parked singleton states to %s, so they are only in memory: %s",
                folder.disk.describe(PATH),
                error,
            )
        self.failed = True

    async def set_aside(self, state: ParkedState) -> str | None:
        """Move a state that no owner accepts into a file of its own. Returns the path, or None if there is no disk to keep it on.

        If `data` or `shared` is large, it is in a further file, whose name ends with `.0` or `.1`. Raises `OSError`, and then the
        state is still parked.
        """
        if self._folder is None:
            self.remove(state.name, state.fence)
            return None
        self.any_aside = True
        disk = self._folder.disk
        path = f"{DIRECTORY}/{hashlib.sha256(state.name).hexdigest()[:16]}-{state.fence}.aside"
        files: list[StateFile | None] = [None, None]
        for number, data in enumerate((state.data, state.shared or b"")):
            if len(data) > CHECKPOINT_BYTES:
                files[number] = StateFile(number, await write_file(disk, f"{path}.{number}", data))
        await write_file(disk, path, encode_parked(state, (files[0], files[1])))
        self.remove(state.name, state.fence)
        await self.written()
        return disk.describe(path)

    def close(self) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None

    # The file

    async def _encoded(self, folder: StateFolder, state: ParkedState) -> bytes:
        """Write the files of a state, and return its record. That is empty if they fail, or if a later record replaces it."""
        key, large = (state.name, state.fence), state.large()
        try:
            for data in large:
                if self.get(*key) is not state or await folder.write(data) is None:
                    break
        except OSError as error:
            self._fail(folder, error)
        if self.get(*key) is not state:
            return b""
        if not all(map(folder.of, large)):
            self._left_out[key] = state
            return b""
        if large:
            self._recording[key] = state
        return _record_of(folder, state)

    async def _append(self, folder: StateFolder, file: File) -> None:
        """Append the unwritten records in slices, including those added meanwhile, then sync."""
        while records := self._unwritten:
            some: list[bytes] = []
            size = 0
            while len(some) < len(records) and size < SLICE_BYTES:
                record = records[len(some)]
                some.append(record if isinstance(record, bytes) else await self._encoded(folder, record))
                size += len(some[-1])
            file.append(b"".join(some))
            del records[: len(some)]
            await asyncio.sleep(0)
        await file.sync()

    async def _rewrite(self, folder: StateFolder) -> None:
        """Write everything into a new file, which then replaces the old one."""
        self.close()
        disk = folder.disk
        disk.make_dir(DIRECTORY)
        await disk.sync_dir()  # otherwise a loss of power may lose the whole directory
        await self._keep_damaged(folder)
        temporary = PATH + ".tmp"
        file = disk.open(temporary, create=True)
        try:
            file.truncate(0)
            self._unwritten.clear()  # the states below include it
            self._waste_bytes = 0
            size = 0
            for name in self.names():
                for state in self.of(name):
                    record = await self._encoded(folder, state)
                    if not record and (earlier := self._recorded.get((name, state.fence))):
                        record = _record_of(folder, earlier)
                    file.append(record)
                    size += len(record)
                if size >= ENCODED_BYTES:
                    size = 0
                    await asyncio.sleep(0)
            await self._append(folder, file)
        except BaseException:
            file.close()
            with suppress(OSError):  # it may have filled the disk
                disk.remove(temporary)
            raise
        disk.rename(temporary, PATH)
        self._file = file
        await disk.sync_dir(DIRECTORY)

    async def _remove(self, folder: StateFolder) -> None:
        """Remove the file, because nothing is parked any more."""
        self.close()
        self._unwritten.clear()
        self._waste_bytes = 0
        await self._keep_damaged(folder)
        if folder.disk.exists(PATH):
            folder.disk.remove(PATH)
            await folder.disk.sync_dir(DIRECTORY)

    async def _keep_damaged(self, folder: StateFolder) -> None:
        """Copy a damaged file before it is replaced."""
        if not self._damaged:
            return
        if self._keeps_files:
            folder.keep_unused()
            self._keeps_files = False
        await write_file(folder.disk, f"{PATH}.damaged", self._damaged)
        self._damaged = b""

    def _load(self, folder: StateFolder) -> None:
        disk = folder.disk
        data = read_file(disk, PATH)
        cut_off = False
        found: dict[Key, tuple[ParkedState, Files]] = {}
        try:
            for record, files in decode_records(data):
                if isinstance(record, ParkedState):
                    found[record.name, record.fence] = record, files
                else:
                    found.pop(record, None)
        except DecodeError as error:
            self._damaged, cut_off = data, str(error) == _CUT_OFF
            log.error(
                "the parked singleton states in %s are damaged: %s. The states before the damage are used. "
                "The file will be kept as %s.damaged.",
                disk.describe(PATH),
                error,
                disk.describe(PATH),
            )
        for state, (own, shared) in found.values():
            try:
                whole = replace(state, data=folder.read(own)) if own else state
                self.add(replace(whole, shared=folder.read(shared)) if shared else whole)
            except DecodeError as error:
                self._damaged, cut_off = data, False
                log.error(
                    "a parked singleton state (fence %d) in %s is damaged, and is not used: %s",
                    state.fence,
                    disk.describe(DIRECTORY),
                    error,
                )
        self._unwritten.clear()
        self._recorded = dict(self._large)
        # Nothing relies on a record that a loss of power has cut off, or on its file.
        self.has_lost_states = bool(self._damaged) and (not cut_off or _ends_with_record(data))
        self._keeps_files = self.has_lost_states and folder.any_unused()


def _record_of(folder: StateFolder, state: ParkedState) -> bytes:
    return encode_parked(state, (folder.of(state.data), folder.of(state.shared or b"")))
