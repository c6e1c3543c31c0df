"""Refuses a class that may be an earlier one under another name, because its entities would start empty.

Without `name=`, the store knows a class by its Python path. So a class that was renamed or moved looks like a new one, and only its
author can tell. The case is ambiguous if a class without `name=` is new to the store, while another such class has stored entities,
and this node does not export it. Singletons need no such check, because their records name their class.

The node is refused before it offers the class or records its exports. So the attempt leaves nothing that a cure would have to undo.
"""

from collections.abc import Collection, Sequence

from quorate.consensus import Store
from quorate.core import ConfigError, Exports

from .declarations import Declaration
from .keys import (
    ENTITIES,
    HISTORIES,
    PARTITION,
    PARTITIONS,
    STORED,
    PartitionName,
    encode_name,
    holds_singletons,
    identity_key,
    partition_named,
)

SHOWN = 3  # possible former names


def refusal_of_new_class(
    store: Store, exports: Exports, own: Declaration, earlier: Sequence[Declaration]
) -> ConfigError | None:
    """`own` describes the `exports`. `earlier` are the stored declarations, the oldest first."""
    latest = {name: version for version in earlier for name in version.classes}
    undeclared = [name for name in own.unnamed() if latest.keys().isdisjoint(_names(store, exports, name))]
    if not undeclared:
        return None
    with_parts = _entity_classes(store, STORED)
    used = with_parts | _entity_classes(store, HISTORIES)
    new = [name for name in undeclared if used.isdisjoint(_names(store, exports, name))]
    here = {one for name in exports.servers() for one in _names(store, exports, name)}
    left = [
        name
        for name in (sorted(used - here) if new else ())
        if (name in latest[name].unnamed() if name in latest else "." in name)
        and (name in with_parts or _has_checkpoints(store, name))
    ]
    return _refusal(new[0], left) if left else None


def _names(store: Store, exports: Exports, name: str) -> set[str]:
    """All names of the class that is exported under this one, and the one under which its entities are kept."""
    kind = exports.startable(name)
    names = {one for one, other in exports.servers().items() if other is kind}
    identity = store.peek(identity_key(name)).value
    return names if identity is None else names | {identity.value.decode()}


def _entity_classes(store: Store, records: bytes) -> set[str]:
    """The classes whose partitions of entities have one of these records."""
    names = (item.key.removeprefix(records) for item in store.peek_range(records + PARTITION).value)
    return {partition_named(name).kind for name in names if not holds_singletons(name)}


def _has_checkpoints(store: Store, kind: str) -> bool:
    partitions = (encode_name(PartitionName(kind, number)) for number in range(PARTITIONS))
    return any(store.peek_range(ENTITIES + one + b"\0").value for one in partitions)


def _refusal(new: str, left: Collection[str]) -> ConfigError:
    shown = list(left)[:SHOWN]
    more = f" and {len(left) - SHOWN} more" if len(left) > SHOWN else ""
    return ConfigError(
        f"the class {new} is new to the store, which has states of {', '.join(shown)}{more}, and this node exports no class of that "
        f"name. A renamed class would start empty, so the node is refused, and nothing was changed. If you have renamed or moved it, "
        f"add {' or '.join(f'name={one!r}' for one in shown)} to its `class` line. If it is a new class, add name={new!r}"
    )
