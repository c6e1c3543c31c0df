"""Reads what earlier releases have stored in a form that the registry no longer writes.

A missing field or record needs nothing here: its reader has a default. See `stores/setting.py` and `stores/tenancy.py`.

No `History` lists the parked states of 0.1.0, `parked/<hash of the name>-<fence>.parked`. `unlisted.py` delivers them.
Each file is one record: length, CRC-32C, and `[name, fence, node, state]`. That release listed the opposite in the store: the
last fences whose states had reached the next owner. The conversion of a data directory keeps those lists under `RECEIVED`.
"""

import logging
import os
from collections.abc import Mapping
from pathlib import Path

from quorate.consensus.engines.sql.sqlite_url import sqlite_path
from quorate.core import ConfigError, DecodeError, Disk, unpack
from quorate.core.values.saved_text import setting
from quorate.registry.records.job_records import JobRecord
from quorate.registry.records.parking import HEAD, ParkedState, framed
from quorate.registry.records.state_files import DIRECTORY
from quorate.registry.records.state_files import read_file as read_file  # noqa: PLC0414 -- for the readers of these files

log = logging.getLogger("quorate.registry")

RECEIVED = b"su/"
_SUFFIX = ".parked"


def unlisted_paths(disk: Disk) -> list[str]:
    """The files, sorted by singleton and then by fence."""
    return [f"{DIRECTORY}/{name}" for name in disk.list(DIRECTORY) if name.endswith(_SUFFIX)]


def decode_unlisted(data: bytes) -> ParkedState:
    """Raises `DecodeError`."""
    body = data[HEAD.size :]
    if data != framed(body):
        raise DecodeError("its length or its checksum is wrong")
    match unpack(body):
        case [bytes(name), int(fence), str(node), bytes(state)]:
            return ParkedState(name, fence, node, state)
    raise DecodeError("it does not hold a parked state")


def old_job_record(pairs: Mapping[str, float], job: str, times: object, declared: str) -> JobRecord | None:
    """The record of a job for which only a pair says up to which time it has run (`job_records.py`)."""
    done = pairs.get(f"{job}: {times}")
    return None if done is None else JobRecord(declared, done=done)


def old_states_file(address: str) -> Path | None:
    """Earlier versions took all that follows `sqlite://` for the name of the file. If that file exists, it has the states."""
    scheme, _, name = address.partition("://")
    if scheme != "sqlite" or not (name == ":memory:" or os.path.isfile(name)):
        return None
    try:
        meant = sqlite_path(setting(address))
    except ConfigError:
        return Path(name)
    if meant is not None and meant.resolve() != Path(name).resolve():
        log.warning(
            "the states are in the file %r, which an earlier version has created, and not in %r. To change that, stop all "
            "nodes, and rename the file, with its -wal and -shm",
            *(name, str(meant)),
        )
    return Path(name)
