"""The files of large parked states: `parked/1.state` and so on, each with nothing but one encoded state.

A file is complete and durable before a record of `parking.py` refers to it, and is removed after the last such record is obsolete.
"""

import asyncio
from contextlib import closing, suppress
from typing import NamedTuple

import crc32c

from quorate.core import DecodeError, Disk

DIRECTORY = "parked"
SUFFIX = ".state"
SLICE_BYTES = 512 * 1024  # written in one turn of the loop
SYNC_BYTES = 8 * SLICE_BYTES  # written between two syncs, because those of the store's log wait for them


class StateFile(NamedTuple):
    """How a record refers to a file."""

    number: int
    checksum: int

    @property
    def path(self) -> str:
        return f"{DIRECTORY}/{self.number}{SUFFIX}"


def read_file(disk: Disk, path: str) -> bytes:
    """Raises `OSError`."""
    with closing(disk.open(path)) as file:
        return file.read(0, file.size())


async def write_file(disk: Disk, path: str, data: bytes) -> int:
    """Write a file in slices, and make it durable. Returns its CRC-32C. Raises `OSError`, and then leaves no file."""
    checksum = 0
    try:
        with closing(disk.open(path, create=True)) as file:
            file.truncate(0)
            for start in range(0, len(data), SLICE_BYTES):
                piece = data[start : start + SLICE_BYTES]
                file.append(piece)
                checksum = crc32c.crc32c(piece, checksum)
                await (asyncio.sleep(0) if (start + SLICE_BYTES) % SYNC_BYTES else file.sync())
            await file.sync()
        await disk.sync_dir(DIRECTORY)
    except OSError:
        with suppress(OSError):  # it may have filled the disk
            disk.remove(path)
        raise
    return checksum


class StateFolder:
    """The files of one node. Records that have the same `bytes` object share a file."""

    def __init__(self, disk: Disk) -> None:
        self.disk = disk
        # By `id`, because to hash or compare a state takes as long as to copy it.
        self._written: dict[int, tuple[bytes, StateFile]] = {}
        self._failed: dict[int, bytes] = {}  # also by `id`
        numbers = {name: name.partition(".")[0] for name in disk.list(DIRECTORY)}
        self._last = max([int(number) for number in numbers.values() if number.isdecimal()], default=0)
        self._paths = [f"{DIRECTORY}/{name}" for name in numbers if name.endswith(SUFFIX)]

    def of(self, data: bytes) -> StateFile | None:
        """The file with this state."""
        return self._written[id(data)][1] if id(data) in self._written else None

    async def write(self, data: bytes) -> StateFile | None:
        """Return the file with this state, which is written first if there is none. Raises `OSError`.

        After a failure it returns None until `try_again`, because each attempt may fill the disk.
        """
        if id(data) not in self._written and id(data) not in self._failed:
            self._last += 1
            path = StateFile(self._last, 0).path
            self._paths.append(path)
            try:
                checksum = await write_file(self.disk, path, data)
            except OSError:
                self._failed[id(data)] = data
                raise
            self._written[id(data)] = data, StateFile(self._last, checksum)
        return self.of(data)

    def try_again(self) -> None:
        self._failed.clear()

    def read(self, wanted: StateFile) -> bytes:
        """Raises `DecodeError` if the file is missing or damaged."""
        for data, known in self._written.values():
            if known == wanted:
                return data
        if not self.disk.exists(wanted.path):
            raise DecodeError(f"{wanted.path} is missing")
        data = read_file(self.disk, wanted.path)
        if crc32c.crc32c(data) != wanted.checksum:
            raise DecodeError(f"the checksum of {wanted.path} is wrong")
        self._written[id(data)] = data, wanted
        return data

    async def keep_only(self, states: list[bytes]) -> bool:
        """Remove the files of all other states. Returns whether there were any. Raises `OSError`."""
        self._failed = {id(data): data for data in states if id(data) in self._failed}
        self._written = {id(data): self._written[id(data)] for data in states if id(data) in self._written}
        unused = self._take_unused()
        for path in unused:
            with closing(self.disk.open(path)) as file:
                # Freeing a large file in one step would block the loop.
                for size in reversed(range(0, file.size(), SYNC_BYTES)):
                    file.truncate(size)
                    await asyncio.sleep(0)
            self.disk.remove(path)
        return bool(unused)

    def any_unused(self) -> bool:
        return len(self._paths) > len(self._written)

    def keep_unused(self) -> None:
        """Rename the files that were not read, because they or their records are damaged. Raises `OSError`."""
        for path in self._take_unused():
            self.disk.rename(path, f"{path}.damaged")

    def _take_unused(self) -> list[str]:
        used = dict.fromkeys(file.path for _, file in self._written.values())
        unused = [path for path in self._paths if path not in used and self.disk.exists(path)]
        self._paths = list(used)
        return unused
