"""Turns the records and the rows of a cluster with states in its tables into those of its copy, for backups and `store copy`.

A copy in a database has tables too. Any other keeps the states in its coordination store. Both begin without a layout, because
that is where a cluster of their kind has its states anyway.
"""

from collections.abc import Mapping
from dataclasses import replace

from quorate.consensus import KEY_LIMIT_BYTES, KeyValue, Op, Put
from quorate.consensus.engines.sql.bulk import HasBulk, Page, Pages
from quorate.consensus.state.machine import StoreMachine
from quorate.core import ConfigError, TooLarge, pack, unpack
from quorate.registry.records.keys import PARTS, STORED, decode_name, sized

from . import buckets, hinted_classes
from .coordination import CoordinationStates
from .layout import Layout
from .port import Fence
from .records import LAYOUT, SETTING, Stored
from .tables import TABLES, names_tables
from .tenancy import ID_BYTES, LASTING, TENANT


def uses_tables(machine: StoreMachine, log: object = None) -> bool:
    """Whether the cluster has its states in the tables of `log`, which is open. Raises `ConfigError` if only some may be there."""
    layout, setting = Layout.decode(machine.get(LAYOUT)), machine.get(SETTING)
    if layout.moves and any(place.where == TABLES for end in layout.ends() for place in end.places):
        raise ConfigError(
            "nothing was written, because the cluster's states are being moved. Let `quorate states move` finish, or repeat it"
        )
    if setting is not None:
        return names_tables(setting)
    if not (isinstance(log, HasBulk) and log.state_tables.founded):
        return False
    return not any(Stored.decode(item).store for item in machine.range(STORED))  # stored before the setting


def name_of_tables(machine: StoreMachine) -> str:
    """The name under which owners have recorded the tables, or ""."""
    setting = machine.get(SETTING)
    return str(unpack(setting.value)[0]) if setting and names_tables(setting) else ""


def keys_for_tables(machine: StoreMachine, name: str) -> list[KeyValue]:
    """The records for a copy whose tables are the state store `name`."""
    return _renamed(machine, name, TABLES, {})


async def rows_for_cluster(pages: Pages, cluster_id: bytes) -> Pages:
    """The same rows, but with this cluster as their tenant."""
    tenant = Fence(0, int.from_bytes(cluster_id[:ID_BYTES], "big"), LASTING)
    yield Page(fences=[(TENANT, tenant.text())])
    async for fences, parts in pages:
        yield Page([one for one in fences if not _is_of_tenancy(one[0])], parts)


async def keys_with_states(machine: StoreMachine, pages: Pages) -> list[KeyValue]:
    """The records for a copy without tables. Like its nodes, this holds all states in memory. Raises `ConfigError`."""
    fences, states = dict[bytes, Fence](), dict[bytes, dict[bytes, dict[bytes, bytes]]]()
    async for page in pages:
        fences.update((owner, Fence.parse(text)) for owner, text in page.fences)
        for owner, key, part, value in page.parts:
            states.setdefault(owner, {}).setdefault(key, {})[part] = value
    name, revision = name_of_tables(machine), machine.revision
    items = {item.key: item for item in _renamed(machine, CoordinationStates.name, "", fences)}
    for owner, fence in fences.items():
        store = Stored.decode(machine.get(STORED + owner)).store
        if store == name if store else owner in states:
            for hidden in machine.range(PARTS + sized(owner)):  # by `accept-states`
                del items[hidden.key]
            for put in _records_of(owner, fence, states.pop(owner, {})):
                items[put.key] = KeyValue(put.key, put.value, revision, revision, 1)
    return [items[key] for key in sorted(items)]


def _is_of_tenancy(owner: bytes) -> bool:
    return owner.startswith(TENANT) and not owner.startswith(hinted_classes.OWNER)


def _renamed(machine: StoreMachine, name: str, where: str, fences: Mapping[bytes, Fence]) -> list[KeyValue]:
    """An owner in `fences` gets the era of its fence, which it may have begun without recording it yet."""
    before = name_of_tables(machine)

    def renamed(item: KeyValue) -> KeyValue:
        if item.key == SETTING:
            return replace(item, value=pack([name, where, 0]))
        if item.key.startswith(STORED) and before and (stored := Stored.decode(item)).store == before:
            era = max(stored.era, fences.get(item.key.removeprefix(STORED), stored).era)
            return replace(item, value=replace(stored, era=era, store=name, move=0).encode())
        return item

    return [renamed(item) for item in machine.range(b"") if item.key != LAYOUT]


def _records_of(owner: bytes, fence: Fence, states: Mapping[bytes, Mapping[bytes, bytes]]) -> list[Put]:
    head = PARTS + sized(owner)
    ops: list[Op] = [Put(head, fence.text().encode())]
    for key in states or [b""]:  # the name of the owner has to fit too
        state = head + sized(key)
        if len(state) >= KEY_LIMIT_BYTES:
            raise _does_not_fit(owner, key, "its name is too long")
        try:
            ops += _buckets_of(state, states.get(key, {}))
        except TooLarge:
            raise _does_not_fit(owner, key, "it is too large") from None
    return [op for op in ops if isinstance(op, Put)]


def _buckets_of(state: bytes, parts: Mapping[bytes, bytes]) -> list[Op]:
    ops: list[Op] = []
    for path, own in buckets.by_bucket(state, parts).items():
        try:
            ops += buckets.rewritten(path, (), own)
        except TooLarge:
            replies = [part for part in own if part.startswith(buckets.REPLY)]
            ops += [buckets.apart(state, part, own.pop(part)) for part in replies]
            ops += buckets.rewritten(path, (), own)
    return ops


def _does_not_fit(owner: bytes, key: bytes, why: str) -> ConfigError:
    which = f"{decode_name(key)!r:.100} in " if key and key[0] else ""
    return ConfigError(
        f"nothing was written. Without a database, the state of {which}{decode_name(owner)!r:.100} has to be in the "
        f"coordination store, but {why} for that. Use `quorate store copy` with the target sqlite://PATH or postgresql://..."
    )
