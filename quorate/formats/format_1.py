"""Converts a data directory of format 1, that of the first release, to the present format.

Each node converts its own directory when it starts, and asks no other node. Every entry keeps its index and its term, and
the node keeps its term and its vote. The result for an entry depends only on the log up to it. So logs that agreed still agree,
wherever their snapshots are, and Raft goes on as after any other restart.

| format 1 | now |
|---|---|
| A voter is a name, and only snapshots list the voters. | It has a directory (see `storage/datadir.py`). The first entry, which was empty, lists them. |
| The record of a name is `[pid, metadata]`. | It ends with the number of an attempt. |
| `sh/<name>` lists the fences that were handed over. | That list is under `su/<name>`, because `sh/` has another meaning. |
| A compare takes the value of an absent key for `b""`. | It never holds, so a compare that held for that reason is left out. |

The conversion can be interrupted anywhere, and is then repeated. The snapshot and the log are each replaced in one step, and
each shows whether it has been. The identity is the last to change. Parked states stay where they are.
"""

import asyncio
import logging
from dataclasses import replace
from itertools import groupby
from typing import Any

from crc32c import crc32c

from quorate.consensus.engines.client.applier import machine_of
from quorate.consensus.engines.client.protocol import name_of, voter_id
from quorate.consensus.errors import LogCorrupt
from quorate.consensus.raft import Configuration, Recovered, Snapshot
from quorate.consensus.raft.membership import encode_configuration
from quorate.consensus.raft.types import EntryBatch, TermRun
from quorate.consensus.state.commands import EQUAL, LESS, UNEQUAL, VALUE, Request, decode
from quorate.consensus.state.keyspace import KeySpace
from quorate.consensus.state.machine import SWEEP_KEYS, StoreMachine
from quorate.consensus.state.snapshot import StateSnapshot, read_snapshot
from quorate.consensus.storage import DataDir
from quorate.consensus.storage.datadir import Format1, Identity, refused
from quorate.consensus.storage.replacement import is_replaced, replace_log
from quorate.consensus.storage.segments import ADVICE
from quorate.consensus.storage.storage import read_storage
from quorate.consensus.store import NO_SESSION, KeyValue, TxnResult
from quorate.core import Disk, pack, unpack

log = logging.getLogger("quorate.consensus")

_SLICE = 500  # entries between two pauses for the event loop
_PAIR, _TRIPLE = b"\x92", b"\x93"  # how msgpack begins such arrays


async def convert(data_dir: DataDir) -> None:
    """Convert the directory, if it needs that. Raises `LogCorrupt`, `NewerFormat`, `DataDirError`."""
    disk, identity = data_dir.disk, data_dir.identity
    if identity.format_1 is None:
        return
    try:
        await replace_log(disk, identity.dir_id, identity.open_count, await read_any(disk, identity))
        await data_dir.converted()
    except OSError as error:
        raise refused(disk, error) from error
    log.warning(
        "%s was converted from format 1. The release that wrote it cannot open it any more", disk.describe()
    )


async def read_any(disk: Disk, identity: Identity) -> Recovered:
    """Read a directory of any format as one of the present format, and write nothing. Raises as `read_storage` does."""
    old = identity.format_1
    if old is None or is_replaced(disk, identity.dir_id):
        return await read_storage(disk, identity.dir_id, must_exist=identity.log_begun)
    found = await read_storage(disk, old.dir_id, must_exist=identity.log_begun)
    try:
        return await _present_log(found, old)
    except ValueError as error:
        where = disk.describe()
        raise LogCorrupt(
            f"{where} can be read, but its content is invalid ({error}). {ADVICE}", path=where
        ) from error


async def present_snapshot(snapshot: Snapshot) -> Snapshot:
    """A snapshot of any format with the keys of the present one. Raises `ValueError`."""
    if any(map(name_of, snapshot.meta.configuration.voters)):
        return snapshot
    content, keys = read_snapshot(snapshot.data), KeySpace()
    for block in content.blocks:
        for item in block:
            keys.put(_present_item(item))
        await asyncio.sleep(0)
    for session in content.sessions:
        for sequence, result in session.remembered.items():
            if isinstance(result, TxnResult):
                items = tuple(None if item is None else _present_item(item) for item in result.results)
                session.remembered[sequence] = TxnResult(result.succeeded, result.revision, items)
    parts = []
    for part in StateSnapshot.of(
        content.applied_index, content.revision, content.sessions, keys.frozen()
    ).chunks():
        parts.append(part)
        await asyncio.sleep(0)
    data = b"".join(parts)
    return Snapshot(replace(snapshot.meta, checksum=crc32c(data), size_bytes=len(data)), data)


async def _present_log(found: Recovered, old: Format1) -> Recovered:
    """The snapshot and the entries after it. The entries are applied, because compares depend on the state before them."""
    ids = {name: voter_id(name, old.derived_id(name)) for name in old.voters}
    voters = Configuration(frozenset(ids.values()))
    snapshot, machine = found.snapshot, StoreMachine()
    if snapshot is not None:
        snapshot = await present_snapshot(snapshot)
        snapshot = Snapshot(replace(snapshot.meta, configuration=voters), snapshot.data)
        machine = await machine_of(snapshot)
    first = machine.applied_index + 1
    skipped = first - found.entries.first_index
    terms = [run.term for run in found.entries.runs for _ in range(run.count)][skipped:]
    entries = []
    for index, command in enumerate(found.entries.data[skipped:], first):
        if index == 1 and command:
            raise ValueError("the first entry is not empty")
        present = _present_command(command, machine)
        entries.append(encode_configuration(voters) if index == 1 else present)
        machine.apply(index, present)
        while machine.sweeping:
            machine.sweep(SWEEP_KEYS)
            await asyncio.sleep(0)
        if index % _SLICE == 0:
            await asyncio.sleep(0)
    runs = tuple(TermRun(term, len(list(run))) for term, run in groupby(terms))
    vote = found.hard_state.vote
    state = replace(found.hard_state, vote=None if vote is None else ids.get(vote, vote))
    return Recovered(state, snapshot, EntryBatch(first, runs, entries))


def _present_command(command: bytes, machine: StoreMachine) -> bytes:
    """Edits the fields themselves, because `encode` would apply the limits for new commands."""
    try:
        request = decode(command)
    except ValueError:  # empty, or rejected by every version
        return command
    if not isinstance(request, Request):
        return command
    fields: Any = unpack(command, members_limit=len(command))
    *head, if_, then, else_ = fields
    if_ = [[_present_key(key), *rest] for key, *rest in if_ if not _held_for_absent_key(machine, key, *rest)]
    return pack([*head, if_, list(map(_present_op, then)), list(map(_present_op, else_))])


def _held_for_absent_key(
    machine: StoreMachine, key: bytes, target: int, relation: int, value: object
) -> bool:
    if target != VALUE or machine.get(_present_key(key)) is not None:
        return False
    return relation in ((UNEQUAL, LESS) if value else (EQUAL,))


def _present_op(op: list[Any]) -> list[Any]:
    match op:
        case [kind, key, value, session]:
            return [kind, _present_key(key), _present_value(key, value, session), session]
    return [op[0], _present_key(op[1])]


def _present_item(item: KeyValue) -> KeyValue:
    return replace(item, key=_present_key(item.key), value=_present_value(item.key, item.value, item.session))


def _present_key(key: bytes) -> bytes:
    return b"su/" + key[3:] if key.startswith(b"sh/") else key


def _present_value(key: bytes, value: bytes, session: int) -> bytes:
    is_name = key.startswith(b"n/") and session != NO_SESSION and value.startswith(_PAIR)
    return _TRIPLE + value[1:] + pack(0) if is_name else value
