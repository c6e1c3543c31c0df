"""Starts a node on a data directory that it had under another name: `Node(moved={old: new})`.

1. The node renames the replicas in its own directory (`consensus/engines/raft/renaming.py`), and marks it as moving.
2. When the store is available, the node renames the nodes in the histories of singletons, which say where states are
   parked, and in their pins. It takes no singletons until then, because they would start without those states.
3. It removes the mark. From then on, `moved` has no effect on it, so other nodes may take the old names.
"""

import logging
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from quorate.consensus import DiskFailed, KeyValue, Put, Store, StoreError, StoreStopped, unchanged
from quorate.core import Clock, Codec, ConfigError, DecodeError, NodeName, sleep
from quorate.registry.records.keys import HISTORIES, WANTS
from quorate.registry.records.singleton_records import (
    decode_history,
    decode_spec,
    encode_history,
    encode_spec,
)

if TYPE_CHECKING:
    from quorate.consensus import DataDir

log = logging.getLogger("quorate.node")

PAGE = 100  # records in one transaction
RETRY_S = 0.2


def checked_names(moved: object) -> dict[str, str]:
    """The new names by the old ones. Raises `ConfigError`."""
    if moved is None:
        return {}
    if not isinstance(moved, Mapping) or not all(isinstance(name, str) for name in (*moved, *moved.values())):
        raise ConfigError(
            f'moved must map old names to new ones, as in {{"a@10.0.0.1:9101": "a@10.0.1.1:9101"}}, not {moved!r:.100}'
        )
    try:
        names = {str(NodeName.parse(old)): str(NodeName.parse(new)) for old, new in moved.items()}
    except ConfigError as error:
        raise ConfigError(f"moved (--moved): {error}") from None
    if both := sorted(names.keys() & names.values()):
        raise ConfigError(
            f"moved (--moved) has {both[0]} both as an old and as a new name. Give the node that gets this address "
            "another name before the '@'"
        )
    return names


async def move_directory(data_dir: "DataDir", name: str, moved: Mapping[str, str]) -> None:
    """Step 1, if the directory has another name. Raises `DataDirError` and its subclasses."""
    if (old := data_dir.node) != name:
        from quorate.consensus.engines.raft.renaming import rename_replicas

        await rename_replicas(data_dir, moved)
        log.warning(
            "%s has taken over the data directory of %s. Never start a copy of it as %s", name, old, old
        )


async def finish_move(
    data_dir: "DataDir", moved: Mapping[str, str], store: Store, codec: Codec, clock: Clock
) -> None:
    """Steps 2 and 3. Waits for a majority. Raises `DiskFailed`, `StoreStopped`, `DecodeError`, `OSError`."""
    for prefix, rename in ((HISTORIES, _renamed_history), (WANTS, _renamed_pin)):
        after: bytes | None = b""
        while after is not None:
            try:
                after = await _rename_page(store, prefix, partial(rename, codec, moved), after)
            except DiskFailed, StoreStopped:
                raise
            except StoreError:
                await sleep(clock, RETRY_S)
    await data_dir.end_move()


async def _rename_page(
    store: Store, prefix: bytes, renamed: Callable[[KeyValue], bytes | None], after: bytes
) -> bytes | None:
    """Rename the nodes in the next records. Returns the key after which to continue; None at the end."""
    items = await store.page(prefix, after, PAGE)
    compares, puts = [], []
    for item in items:
        if (value := renamed(item)) is not None:
            compares.append(unchanged(item.key, item.mod_revision))
            puts.append(Put(item.key, value))
    if puts and not (await store.txn(compares, puts)).succeeded:
        return after  # another node was faster
    return items[-1].key if items else None


def _renamed_history(codec: Codec, moved: Mapping[str, str], item: KeyValue) -> bytes | None:
    """The new value of the record; None if it has no old name."""
    old = decode_history(codec, item)
    missing = tuple(replace(one, node=moved.get(one.node, one.node)) for one in old.missing)
    new = replace(old, node=old.node and moved.get(old.node, old.node), missing=missing)
    return None if new == old else encode_history(codec, new)


def _renamed_pin(codec: Codec, moved: Mapping[str, str], item: KeyValue) -> bytes | None:
    """The new value of the record; None if it is not pinned to an old name."""
    try:
        spec = decode_spec(codec, item)
    except DecodeError:  # its key may have a type of the application that this node lacks
        log.warning("%r cannot be read here. If that singleton is pinned, repeat `quorate move`", item.key)
        return None
    if spec.pin is None or spec.pin not in moved:
        return None
    return encode_spec(codec, replace(spec, pin=moved[spec.pin]))
