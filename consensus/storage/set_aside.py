"""Sets the log of a data directory aside, so that its node joins a cluster as a new replica. Nothing is deleted.

    set-aside      the decision: what moves where, and which cluster the node joins
    set-aside-1/   what was moved. It is a data directory, which `quorate recover` and `quorate restore` accept

The decision is durable before the first file moves, and is removed after the new identity is. So a start that is interrupted
continues with the move, and never runs on a part of the old log. The identity is replaced, never missing.
"""

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import astuple, dataclass, replace
from itertools import count

from crc32c import crc32c

from quorate.consensus.errors import LogCorrupt, NewerFormat
from quorate.core import DataDirError, DecodeError, Disk, pack
from quorate.core.goals import reachable

from . import log_end, segments, session_file, snapshots
from .datadir import (
    DIR_ID_BYTES,
    IDENTITY,
    DataDir,
    decode_identity,
    encode_identity,
    open_data_dir,
    refused,
    replace_file,
)
from .records import unpack

log = logging.getLogger("quorate.consensus")

DECISION = "set-aside"
FORMAT = 1
LOG_FILES = (segments.DIRECTORY, snapshots.DIRECTORY, log_end.PATH, session_file.PATH)


@dataclass(frozen=True, slots=True)
class _Decision:
    dir_id: bytes  # of the directory before the move
    cluster_id: bytes
    folder: str
    names: Sequence[str]
    why: str


def was_set_aside(disk: Disk) -> bool:
    """Whether a log of this directory was set aside. Its cluster exists then, so its node must not found one."""
    return any(name.startswith(f"{DECISION}-") for name in disk.list())


def cluster_left(data_dir: DataDir) -> bytes:
    """The id of the last other cluster whose log was set aside here; b"" if there is none, or its folder was deleted."""
    disk, left = data_dir.disk, b""
    with suppress(OSError, DataDirError):
        for number in count(1):
            path = f"{DECISION}-{number}/{IDENTITY}"
            if not disk.exists(path):
                break
            if (cluster_id := decode_identity(_read(disk, path), path).cluster_id) != data_dir.cluster_id:
                left = cluster_id
    return left


def next_folder(disk: Disk) -> str:
    """The folder into which the next decision moves the log."""
    return next(folder for number in count(1) if not disk.exists(folder := f"{DECISION}-{number}"))


async def decide_to_set_aside(
    data_dir: DataDir, cluster_id: bytes, why: str, also: Sequence[str] = ()
) -> None:
    """Record that the log, and the files `also`, are to be set aside. They may still be open. Raises `DataDirError`."""
    disk = data_dir.disk
    try:
        decision = _Decision(data_dir.dir_id, cluster_id, next_folder(disk), (*LOG_FILES, *also), why)
        body = pack([FORMAT, *astuple(decision)])
        await replace_file(disk, DECISION, crc32c(body).to_bytes(4, "little") + body)
    except OSError as error:
        raise refused(disk, error) from error


async def set_aside_if_decided(data_dir: DataDir, token: Callable[[int], bytes]) -> DataDir:
    """Carry out the decision, if there is one, and return the directory to use. None of its files may be open.

    Raises `DataDirError` and its subclasses. The caller then still closes `data_dir`.
    """
    disk = data_dir.disk
    try:
        if not disk.exists(DECISION):
            return data_dir
        decision = _decode(_read(disk, DECISION), disk.describe(DECISION))
        if decision.dir_id == data_dir.dir_id:
            reachable("storage: a log is being set aside")
            await _move(disk, decision)
            new = replace(
                data_dir.identity, dir_id=token(DIR_ID_BYTES), log_begun=False, cluster_id=decision.cluster_id
            )
            await replace_file(disk, IDENTITY, encode_identity(new))
        log.warning(
            "%s has set aside %s in %s, because %s. It joins its cluster as a new replica. Delete that folder when you "
            "no longer need it",
            data_dir.node,
            ", ".join(disk.list(decision.folder)),
            disk.describe(decision.folder),
            decision.why,
        )
        disk.remove(DECISION)
        await disk.sync_dir()
    except OSError as error:
        raise refused(disk, error) from error
    data_dir.close()
    return await open_data_dir(disk, data_dir.node, token=token)


async def _move(disk: Disk, decision: _Decision) -> None:
    folder = decision.folder
    if disk.exists(folder):
        reachable("storage: a node goes on setting its log aside after a restart")
    disk.make_dir(folder)
    await disk.sync_dir()
    for name in decision.names:
        # After an interrupted move, opening the directory has made empty folders in place of the moved ones.
        if disk.exists(name) and not disk.exists(f"{folder}/{name}"):
            disk.rename(name, f"{folder}/{name}")
    await replace_file(disk, f"{folder}/{IDENTITY}", _read(disk, IDENTITY))
    await disk.sync_dir(folder)


def _read(disk: Disk, path: str) -> bytes:
    file = disk.open(path)
    try:
        return file.read(0, file.size())
    finally:
        file.close()


def _decode(data: bytes, where: str) -> _Decision:
    """CRC32C of the rest 4 | msgpack, which begins with the format."""
    if data[:4] == crc32c(data[4:]).to_bytes(4, "little"):
        with suppress(DecodeError):
            match unpack(data[4:]):
                case [1, bytes(dir_id), bytes(cluster_id), str(folder), list(names), str(why)]:
                    return _Decision(dir_id, cluster_id, folder, names, why)
                case [int(version), *_] if version > FORMAT:
                    raise NewerFormat(
                        f"{where} is of a newer version of quorate. Start the node with that version"
                    )
    raise LogCorrupt(f"{where} is corrupt. {segments.ADVICE}", path=where)
