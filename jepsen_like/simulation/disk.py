"""A simulated disk, in memory. A crash loses what it may lose on a real disk. It implements the `Disk` port.

The medium owns the bytes and names; a `SimDisk` is one boot's view of it. After `crash` or `kill`, every call on the
old view raises an error, so a dead process cannot change what its successor reads. All randomness comes from the given
entropy: the same random numbers leave the same disk.
"""

import asyncio
import builtins
import errno
import os
import sqlite3
import weakref
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Literal

from quorate.core import SYNC_LIMIT_S, Clock, ConfigError, DirectoryLock, Entropy, File, sleep

Operation = Literal["read", "append", "sync"]


@dataclass(slots=True)
class _Append:
    offset: int
    data: bytes


@dataclass(slots=True)
class _Cut:
    size_bytes: int


class _Inode:
    """A file's bytes as they read, its durable bytes, and the changes in between, oldest first."""

    __slots__ = ("dirty", "durable", "seen", "version")

    def __init__(self) -> None:
        self.seen = bytearray()
        self.durable = bytearray()
        self.dirty: list[tuple[int, _Append | _Cut]] = []
        self.version = 0

    def change(self, change: _Append | _Cut) -> None:
        _apply(self.seen, change)
        self.version += 1
        self.dirty.append((self.version, change))

    def take_dirty(self, version: int) -> list[_Append | _Cut]:
        """Remove and return the dirty changes up to `version`."""
        taken = [change for number, change in self.dirty if number <= version]
        self.dirty = [(number, change) for number, change in self.dirty if number > version]
        return taken

    def crash(self, rng: Entropy, out_of_order: bool) -> None:
        changes = self.take_dirty(self.version)
        for change in _survivors(changes, rng, out_of_order):
            _apply(self.durable, change)
        self.seen = bytearray(self.durable)


def _apply(content: bytearray, change: _Append | _Cut) -> None:
    if isinstance(change, _Cut):
        del content[change.size_bytes :]
    elif change.offset == len(content):
        content += change.data  # an assignment to a slice would copy the data twice
    else:
        content.extend(bytes(max(0, change.offset - len(content))))  # a hole reads as zeros
        content[change.offset : change.offset + len(change.data)] = change.data


def _survivors(changes: list[_Append | _Cut], rng: Entropy, out_of_order: bool) -> list[_Append | _Cut]:
    if out_of_order:
        return [_scarred(change, rng) for change in changes if rng.random() < 0.75]
    count = _draw(rng, len(changes) + 1)
    survivors = changes[:count]
    if count < len(changes) and isinstance(next_change := changes[count], _Append):
        survivors.append(_torn(next_change, rng))
    return survivors


def _scarred(change: _Append | _Cut, rng: Entropy) -> _Append | _Cut:
    """Return the change whole, torn, or as zeros (the file has grown, but its data was not written)."""
    fate = rng.random()
    if fate < 0.6 or isinstance(change, _Cut):
        return change
    return _torn(change, rng) if fate < 0.8 else _Append(change.offset, bytes(len(change.data)))


def _torn(change: _Append, rng: Entropy) -> _Append:
    return _Append(change.offset, change.data[: _draw(rng, len(change.data) + 1)])


def _draw(rng: Entropy, below: int) -> int:
    return min(below - 1, int(rng.random() * below))


@dataclass(frozen=True, slots=True)
class _NameChange:
    """A change in one directory: `name` now refers to `entry` (None: to nothing). A rename also removes `source`."""

    name: str
    entry: "_Inode | _Directory | None"
    source: str | None = None


class _Directory:
    """A directory's names as they read, its durable names, and the changes in between, oldest first."""

    __slots__ = ("dirty", "durable", "seen")

    def __init__(self) -> None:
        self.seen: dict[str, _Inode | _Directory] = {}
        self.durable: dict[str, _Inode | _Directory] = {}
        self.dirty: list[_NameChange] = []

    def change(self, change: _NameChange) -> None:
        _rename(self.seen, change)
        self.dirty.append(change)

    def crash(self, rng: Entropy, out_of_order: bool) -> None:
        changes, self.dirty = self.dirty, []
        if out_of_order:
            changes = [change for change in changes if rng.random() < 0.5]
        else:
            changes = changes[: _draw(rng, len(changes) + 1)]
        for change in changes:
            _rename(self.durable, change)
        self.seen = dict(self.durable)
        for name in sorted(self.seen):
            self.seen[name].crash(rng, out_of_order)


def _rename(names: "dict[str, _Inode | _Directory]", change: _NameChange) -> None:
    if change.source is not None:
        names.pop(change.source, None)
    if change.entry is None:
        names.pop(change.name, None)
    else:
        names[change.name] = change.entry


@dataclass(frozen=True, slots=True)
class DiskFault:
    """A fault that lasts until `mend`: `operation` raises `OSError(error)` on paths for which `matches` is true."""

    operation: Operation
    matches: Callable[[str], bool]
    error: int


@dataclass(slots=True, weakref_slot=True)
class _Medium:
    """The state of a disk that outlives a boot."""

    name: str
    capacity_bytes: int | None
    root: _Directory = field(default_factory=_Directory)
    faults: list[DiskFault] = field(default_factory=list)
    frozen: bool = False
    frozen_syncs: list[asyncio.Future[None]] = field(default_factory=list)
    syncs: int = 0
    latency_s: float = 0.0
    failures: int = 0
    delayed_syncs: int = 0
    database: sqlite3.Connection | None = None

    def used_bytes(self, directory: _Directory | None = None) -> int:
        entries = (directory or self.root).seen.values()
        return sum(self.used_bytes(e) if isinstance(e, _Directory) else len(e.seen) for e in entries)


class SimFile:
    """One open file of a `SimDisk`."""

    def __init__(self, disk: "SimDisk", inode: _Inode, path: str) -> None:
        self._disk = disk
        self._inode = inode
        self._path = path
        self._open = True

    def size(self) -> int:
        self._require_open()
        return len(self._inode.seen)

    def read(self, offset: int, size_bytes: int) -> bytes:
        self._require_open("read")
        return bytes(memoryview(self._inode.seen)[offset : offset + size_bytes])

    def append(self, data: bytes) -> None:
        self._require_open("append")
        room = self._disk.free_bytes()
        if room is not None and len(data) > room:
            self._disk.count_failure()
            if room > 0:
                self._inode.change(_Append(len(self._inode.seen), bytes(data[:room])))
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        if data:
            self._inode.change(_Append(len(self._inode.seen), bytes(data)))

    def truncate(self, size_bytes: int) -> None:
        self._require_open()
        if size_bytes < len(self._inode.seen):
            self._inode.change(_Cut(size_bytes))

    async def sync(self) -> None:
        self._require_open()
        version = self._inode.version
        await self._disk.reach_platter()
        self._make_durable(version)

    def _make_durable(self, version: int) -> None:
        self._disk.require_alive()
        try:
            self._disk.require_sound("sync", self._path)
        except OSError:
            self._inode.take_dirty(version)  # no longer dirty, but not durable either
            raise
        for change in self._inode.take_dirty(version):
            _apply(self._inode.durable, change)

    def close(self) -> None:
        self._open = False

    def _require_open(self, operation: Operation | None = None) -> None:
        self._disk.require_alive()
        if not self._open:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        if operation is not None:
            self._disk.require_sound(operation, self._path)


class _TimedFile(SimFile):
    """A file of a disk with a clock. Like a real file, it can sync without a task, so the log takes the same way."""

    plain_sync = SimFile.sync  # see `sync_starter`

    def start_sync(self, done: Callable[[Exception | None], None]) -> None:
        self._require_open()
        self._disk.after_platter(partial(self._synced, self._inode.version, done))

    def _synced(
        self, version: int, done: Callable[[Exception | None], None], error: Exception | None = None
    ) -> None:
        if error is None:
            try:
                self._make_durable(version)
            except OSError as failure:
                error = failure
        done(error)


class SimLock:
    """The lock of a `SimDisk`."""

    def __init__(self, disk: "SimDisk") -> None:
        self._disk = disk
        self.deleted = False  # the directory was deleted since

    def release(self) -> None:
        self._disk.release(self)


class SimDisk:
    """One boot's view of a simulated disk.

        disk = SimDisk("a")
        ...                                  # the code under test uses it
        disk = disk.crash(entropy)           # power loss: the next boot of the node gets what is left
        disk = disk.kill()                   # only the process exits: the kernel still has every byte

    Synced data survives a loss of power. `crash` decides at random, with its entropy, how much of the rest survives:

    * *Bytes.* Appends and truncations since the last `sync` of a file survive up to a random one, which is torn at a random
      byte. With `out_of_order`, each of them survives whole, torn, as zeros or not at all; holes read as zeros.
    * *Names.* Creations, renames and removals in a directory survive up to a random one since its last `sync_dir`. With
      `out_of_order`, any of them may survive. A file without a name is lost, even if its bytes were synced.

    Faults: `set_capacity` (a full disk writes what fits, then raises `ENOSPC`), `fail` (an operation raises an error on
    chosen paths), `freeze` (syncs wait until `thaw`, on a disk with a clock for at most `SYNC_LIMIT_S`) and `flip` (bits
    are corrupted). A failed sync drops the dirty bytes, as Linux does: they can still be read, but they are not on the
    disk, and later syncs do not report it.
    """

    _sync_limit_s = SYNC_LIMIT_S

    def __init__(
        self, name: str = "disk", *, capacity_bytes: int | None = None, clock: Clock | None = None
    ) -> None:
        self._medium = _Medium(name, capacity_bytes)
        self._clock = clock
        self._alive = True
        self._lock: SimLock | None = None

    def wait_longer(self, extra_s: float) -> None:
        """See `PatientDisk`. It holds for this boot."""
        self._sync_limit_s = SYNC_LIMIT_S + extra_s

    # Crashes

    def crash(self, rng: Entropy, *, out_of_order: bool = False, clock: Clock | None = None) -> "SimDisk":
        """Lose power. Returns the disk for the next boot. This one becomes unusable, and its frozen syncs fail.

        `clock` is the clock of the next boot, by default that of this one.
        """
        self._die()
        self._medium.root.crash(rng, out_of_order)
        return self._next_boot(clock)

    def kill(self, *, clock: Clock | None = None) -> "SimDisk":
        """End only the process. Returns the disk for the next boot. Nothing is lost, and nothing becomes durable."""
        self._die()
        return self._next_boot(clock)

    def database(self) -> sqlite3.Connection:
        """The SQLite database on this disk. It is in memory: a crash keeps all transactions, and no fault affects it."""
        if self._medium.database is None:
            self._medium.database = sqlite3.connect(":memory:", check_same_thread=False)
            weakref.finalize(self._medium, self._medium.database.close)
        return self._medium.database

    # Faults

    def set_capacity(self, capacity_bytes: int | None) -> None:
        """Limit the total size of all files; None for no limit."""
        self._medium.capacity_bytes = capacity_bytes

    def fail(
        self,
        operation: Operation,
        matches: Callable[[str], bool] = lambda path: True,
        *,
        error: int = errno.EIO,
    ) -> DiskFault:
        """Make `operation` raise `OSError(error)` on paths for which `matches(path)` is true, until `mend`.

        `sync` includes `sync_dir`.
        """
        fault = DiskFault(operation, matches, error)
        self._medium.faults.append(fault)
        return fault

    def mend(self, fault: DiskFault | None = None) -> None:
        """End one fault, or all of them."""
        if fault is None:
            self._medium.faults.clear()
        else:
            self._medium.faults.remove(fault)

    def freeze(self) -> None:
        """Make all further syncs wait until `thaw`, or until the end of this boot.

        On a disk with a clock, as in a simulation, they fail after `SYNC_LIMIT_S`, and the node fails with them.
        """
        self._medium.frozen = True

    def thaw(self) -> None:
        """Let the frozen syncs continue, in the order in which they were called."""
        self._medium.frozen = False
        waiting, self._medium.frozen_syncs = self._medium.frozen_syncs, []
        for future in waiting:
            if not future.done():
                future.set_result(None)

    def delete(self) -> None:
        """Delete the whole directory while it is in use. Open files can still be written, as on Linux."""
        for name in sorted(self._medium.root.seen):
            self._medium.root.change(_NameChange(name, None))
        if self._lock is not None:
            self._lock.deleted = True

    def flip(self, path: str, offset: int, mask: int = 1) -> None:
        """Corrupt a file: flip the bits of `mask` in the byte at `offset`, in the durable bytes and in what is read."""
        inode = self._file(path)
        for content in (inode.seen, inode.durable):
            if offset < len(content):
                content[offset] ^= mask

    @property
    def latency_s(self) -> float:
        """How long a sync takes, on the clock of the boot. Setting it raises `ConfigError` without a clock."""
        return self._medium.latency_s

    @latency_s.setter
    def latency_s(self, seconds: float) -> None:
        if self._clock is None:
            raise ConfigError("latency_s needs a clock: SimDisk(name, clock=clock)")
        self._medium.latency_s = seconds

    # For tests

    @property
    def syncs(self) -> int:
        """How many syncs of files and directories were requested, over all boots."""
        return self._medium.syncs

    @property
    def failures(self) -> int:
        """How many calls failed because of a fault or a full disk, over all boots."""
        return self._medium.failures

    @property
    def delayed_syncs(self) -> int:
        """How many syncs were frozen, or took `latency_s`, over all boots."""
        return self._medium.delayed_syncs

    def dirty(self) -> int:
        """How many changes, of bytes and of names, a loss of power could undo now."""

        def count(entry: _Inode | _Directory) -> int:
            if isinstance(entry, _Inode):
                return len(entry.dirty)
            return len(entry.dirty) + sum(count(inner) for inner in entry.seen.values())

        return count(self._medium.root)

    def frozen_syncs(self) -> int:
        """How many syncs are waiting for `thaw`."""
        return sum(not future.done() for future in self._medium.frozen_syncs)

    def files(self) -> builtins.list[str]:
        """The paths of all files, sorted."""
        found: list[str] = []

        def walk(directory: _Directory, prefix: str) -> None:
            for name, entry in directory.seen.items():
                if isinstance(entry, _Directory):
                    walk(entry, f"{prefix}{name}/")
                else:
                    found.append(prefix + name)

        walk(self._medium.root, "")
        return sorted(found)

    def content(self, path: str) -> bytes:
        """The bytes of a file as they read."""
        return bytes(self._file(path).seen)

    def durable_content(self, path: str) -> bytes:
        """The durable bytes of a file. Its name may not be durable."""
        return bytes(self._file(path).durable)

    def free_bytes(self) -> int | None:
        """How many more bytes fit; None without a limit."""
        capacity = self._medium.capacity_bytes
        return None if capacity is None else max(0, capacity - self._medium.used_bytes())

    # The port

    def describe(self, path: str = "") -> str:
        return f"{self._medium.name}:/{path}"

    def open(self, path: str, *, create: bool = False) -> File:
        self.require_alive()
        directory, name = self._parent(path)
        entry = directory.seen.get(name)
        if entry is None:
            if not create:
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
            entry = _Inode()
            directory.change(_NameChange(name, entry))
        if isinstance(entry, _Directory):
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), path)
        return (SimFile if self._clock is None else _TimedFile)(self, entry, path)

    async def create(self, path: str) -> File:
        file = self.open(path, create=True)
        if file.size():
            file.truncate(0)
        return file

    def exists(self, path: str) -> bool:
        self.require_alive()
        try:
            directory, name = self._parent(path)
        except FileNotFoundError:
            return False
        return name in directory.seen

    def list(self, path: str = "") -> builtins.list[str]:
        self.require_alive()
        try:
            return sorted(self._directory(path).seen)
        except FileNotFoundError:
            return []

    def make_dir(self, path: str = "") -> None:
        self.require_alive()
        directory = self._medium.root
        for part in _parts(path):
            entry = directory.seen.get(part)
            if entry is None:
                entry = _Directory()
                directory.change(_NameChange(part, entry))
            if not isinstance(entry, _Directory):
                raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), path)
            directory = entry

    def rename(self, source: str, target: str) -> None:
        """Implement the port. A move to another directory is atomic, and durable immediately if that directory is."""
        self.require_alive()
        directory, name = self._parent(source)
        target_directory, target_name = self._parent(target)
        if name not in directory.seen:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), source)
        if directory is target_directory:
            directory.change(_NameChange(target_name, directory.seen[name], name))
            return
        target_directory.change(_NameChange(target_name, directory.seen[name]))
        directory.change(_NameChange(name, None))
        for changed in (directory, target_directory):  # as a journal does, with all changes before it
            changed.durable, changed.dirty = dict(changed.seen), []

    def remove(self, path: str) -> None:
        self.require_alive()
        self._file(path)
        directory, name = self._parent(path)
        directory.change(_NameChange(name, None))

    async def sync_dir(self, path: str = "") -> None:
        self.require_alive()
        directory = self._directory(path)
        count = len(directory.dirty)
        changes = directory.dirty[:count]
        await self.reach_platter()
        self.require_alive()
        self.require_sound("sync", path)
        for change in changes:
            if change in directory.dirty:
                directory.dirty.remove(change)
                _rename(directory.durable, change)

    def lock(self) -> DirectoryLock:
        self.require_alive()
        if self._lock is not None:
            raise BlockingIOError(errno.EWOULDBLOCK, "held by another user of the simulated disk")
        self._lock = SimLock(self)
        return self._lock

    def deleted(self) -> bool:
        return self._lock is not None and self._lock.deleted

    # For `SimFile` and `SimLock`

    def release(self, lock: SimLock) -> None:
        """Release the lock, unless it is no longer held. `SimLock` calls this."""
        if self._lock is lock:
            self._lock = None

    def require_alive(self) -> None:
        """Raise `OSError` if the process of this boot has exited."""
        if not self._alive:
            raise OSError(errno.EIO, f"this run of {self._medium.name} is over")

    def require_sound(self, operation: Operation, path: str) -> None:
        """Raise the `OSError` of a fault that matches."""
        for fault in self._medium.faults:
            if fault.operation == operation and fault.matches(path):
                self.count_failure()
                raise OSError(fault.error, os.strerror(fault.error), self.describe(path))

    async def reach_platter(self) -> None:
        """Wait as long as a sync takes: one turn of the loop, `latency_s`, or until `thaw`."""
        self._medium.syncs += 1
        if self._medium.frozen:
            await self._thawed()
        elif self._medium.latency_s and self._clock is not None:
            self._medium.delayed_syncs += 1
            await sleep(self._clock, self._medium.latency_s)
        else:
            await asyncio.sleep(0)

    def after_platter(self, reached: Callable[..., None]) -> None:
        """Like `reach_platter`, on a disk with a clock: call `reached`, with an error if the disk hangs."""
        assert self._clock is not None
        medium = self._medium
        medium.syncs += 1
        if medium.frozen:
            self._thawed().add_done_callback(lambda sync: reached(sync.exception()))
        else:
            medium.delayed_syncs += medium.latency_s > 0
            self._clock.call_later(medium.latency_s, reached)

    def _thawed(self) -> asyncio.Future[None]:
        """Return a future for the end of a frozen sync."""
        self._medium.delayed_syncs += 1
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._medium.frozen_syncs.append(future)
        if self._clock is not None:
            timer = self._clock.call_later(self._sync_limit_s, _hangs, future, self._sync_limit_s)
            future.add_done_callback(lambda _: timer.cancel())
        return future

    def count_failure(self) -> None:
        """Count a call that failed because of a fault."""
        self._medium.failures += 1

    def _die(self) -> None:
        self.require_alive()
        self._alive = False
        self.thaw()  # the frozen syncs continue, and fail in `require_alive`

    def _next_boot(self, clock: Clock | None) -> "SimDisk":
        disk = SimDisk.__new__(SimDisk)
        disk._medium, disk._clock, disk._alive, disk._lock = self._medium, clock or self._clock, True, None
        return disk

    def _parent(self, path: str) -> tuple[_Directory, str]:
        head, _, name = path.rpartition("/")
        return self._directory(head), name

    def _directory(self, path: str) -> _Directory:
        directory = self._medium.root
        for part in _parts(path):
            entry = directory.seen.get(part)
            if not isinstance(entry, _Directory):
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
            directory = entry
        return directory

    def _file(self, path: str) -> _Inode:
        directory, name = self._parent(path)
        entry = directory.seen.get(name)
        if not isinstance(entry, _Inode):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
        return entry


def _hangs(sync: asyncio.Future[None], limit_s: float) -> None:
    if not sync.done():
        sync.set_exception(OSError(errno.EIO, f"the disk has not answered for {limit_s:.0f} s"))


def _parts(path: str) -> list[str]:
    parts = path.split("/") if path else []
    if "" in parts or ".." in parts:
        raise ValueError(f"{path!r} is not a valid path on the disk")
    return parts
