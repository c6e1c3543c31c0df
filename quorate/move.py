"""Starts a node on a data directory that it had under another name: `Node(moved={old: new})`.

1. The node renames the replicas in its own directory (`consensus/engines/raft/renaming.py`), and marks it as moving.
2. When the store is available, the node renames the nodes in the histories of singletons, which say where states are
   parked. It takes no singletons until then, because they would start without those states.
3. It removes the mark. From then on, `moved` has no effect on it, so other nodes may take the old names.
"""

import logging
from collections.abc import Mapping
from dataclasses import replace

from quorate.consensus import DataDir, DiskFailed, Put, Store, StoreError, StoreStopped, unchanged
from quorate.consensus.engines.raft.renaming import rename_replicas
from quorate.core import Clock, Codec, ConfigError, NodeName, sleep
from quorate.registry.records.keys import HISTORIES
from quorate.registry.records.singleton_records import decode_history, encode_history

log = logging.getLogger("quorate.node")

PAGE = 100  # histories in one transaction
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


async def move_directory(data_dir: DataDir, name: str, moved: Mapping[str, str]) -> None:
    """Step 1, if the directory has another name. Raises `DataDirError` and its subclasses."""
    if (old := data_dir.node) != name:
        await rename_replicas(data_dir, moved)
        log.warning(
            "%s has taken over the data directory of %s. Never start a copy of it as %s", name, old, old
        )


async def finish_move(
    data_dir: DataDir, moved: Mapping[str, str], store: Store, codec: Codec, clock: Clock
) -> None:
    """Steps 2 and 3. Waits for a majority. Raises `DiskFailed`, `StoreStopped`, `DecodeError`, `OSError`."""
    after: bytes | None = b""
    while after is not None:
        try:
            after = await _rename_page(store, codec, moved, after)
        except (DiskFailed, StoreStopped):
            raise
        except StoreError:
            await sleep(clock, RETRY_S)
    await data_dir.end_move()


async def _rename_page(store: Store, codec: Codec, moved: Mapping[str, str], after: bytes) -> bytes | None:
    """Rename the nodes in the next histories. Returns the key after which to continue; None at the end."""
    items = await store.page(HISTORIES, after, PAGE)
    compares, puts = [], []
    for item in items:
        old = decode_history(codec, item)
        missing = tuple(replace(one, node=moved.get(one.node, one.node)) for one in old.missing)
        new = replace(old, node=old.node and moved.get(old.node, old.node), missing=missing)
        if new != old:
            compares.append(unchanged(item.key, item.mod_revision))
            puts.append(Put(item.key, encode_history(codec, new)))
    if puts and not (await store.txn(compares, puts)).succeeded:
        return after  # another node was faster
    return items[-1].key if items else None
