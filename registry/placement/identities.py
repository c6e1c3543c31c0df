"""The identity of an entity class: the one of its names after which its partitions are named.

A class that is exported with `formerly` has several names, and its entities must not follow the present one. So the store records the
identity for each of the others (`si/<name>`). Such a record never changes, and no identity has one itself.

* A node offers a class with several names only after they are recorded. So no partition starts under a wrong name.
* No partition is added under a name that has a record. The caller goes to the partition of the identity instead.
* A node exports a class under its identity too. So `formerly` may be dropped later, and a deploy may be rolled back.

A class that is renamed without `formerly` looks like a new one. `records/new_classes.py` refuses that.
"""

import logging
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, NamedTuple

from quorate.consensus import Delete, Put, Store, StoreError, absent
from quorate.core import ConfigError, ProcessNode, sleep
from quorate.registry.errors import SingletonConflict
from quorate.registry.records.directory import Directory
from quorate.registry.records.eras import Eras
from quorate.registry.records.keys import (
    HISTORIES,
    IDENTITIES,
    PARTITION,
    WANTS,
    holds_singletons,
    identity_key,
    partition_named,
)

log = logging.getLogger("quorate.registry")

RETRY_S = 0.2


def identity_of(store: Store, kind: str) -> str:
    """The identity of the class with this name, as far as this node's copy of the store knows."""
    item = store.peek(identity_key(kind)).value
    return kind if item is None else item.value.decode()


async def confirmed_identity(store: Store, directory: Directory, present: str, names: list[str]) -> str:
    """The identity that a class with these `names` has, or gets when they are recorded. Writes nothing. Raises `NoQuorum`."""
    records = await _records(store)
    if (identity := records.get(identity_key(present))) is not None:
        return identity
    if len(names) < 2 or present in records.values():
        return present
    return (await _choose(store, directory, records, present, names)).identity


class Choice(NamedTuple):
    """The identity for a class, and the `others` of its names that have entities. Its `free` names have no record."""

    identity: str
    others: list[str]
    free: list[str]


async def _records(store: Store) -> dict[bytes, str]:
    return {item.key: item.value.decode() for item in await store.range(IDENTITIES)}


async def _choose(
    store: Store, directory: Directory, records: dict[bytes, str], present: str, names: list[str]
) -> Choice:
    recorded = {name: records[key] for name in names if (key := identity_key(name)) in records}
    free = [name for name in names if name not in recorded]
    have_run = await _partitions(store, HISTORIES)
    used = [name for name in free if name in records.values() or name in have_run]
    candidates = sorted({*recorded.values(), *used}) or _in_service(directory, present, names)
    own = recorded.get(present, present)
    identity = own if own in candidates or not candidates else candidates[0]
    return Choice(identity, [name for name in candidates if name != identity], free)


def _in_service(directory: Directory, present: str, names: list[str]) -> list[str]:
    """A former name under which a running node could start a partition at any moment, if there is one."""
    behind = [one.exports for one in directory.members.values() if present not in one.exports]
    return [name for name in names if any(name in exports for exports in behind)][:1]


async def _partitions(store: Store, records: bytes) -> dict[str, list[bytes]]:
    """By class: the encoded names of the partitions of entities that have one of these records."""
    found: dict[str, list[bytes]] = {}
    for item in await store.range(records + PARTITION):
        name = item.key.removeprefix(records)
        if not holds_singletons(name):
            found.setdefault(partition_named(name).kind, []).append(name)
    return found


def displaced(kind: str, identity: str) -> SingletonConflict:
    """The error for a class whose identity is the name of another one."""
    return SingletonConflict(
        f"the entities of {kind} are stored under the name {identity!r}, which this node exports another class as; give that "
        "class another name"
    )


class Identities:
    """Records the identities of the classes that this node exports. `changed` is called when it may offer more of them."""

    def __init__(
        self,
        node: ProcessNode,
        store: Store,
        directory: Directory,
        task: Callable[[Coroutine[Any, Any, None]], object],
        changed: Callable[[], object],
    ) -> None:
        self._node = node
        self._store = store
        self._directory = directory
        self._task = task
        self._changed = changed
        self._settled: set[str] = set()  # names that need no further record
        self._eras = Eras(store)
        self._recording: set[type] = set()
        self._displaced: set[type] = set()  # another class has their identity as its name, which was logged

    def is_recording(self) -> bool:
        """Whether `offered` still leaves a class out."""
        return bool(self._recording)

    def offered(self, kinds: Iterable[str]) -> frozenset[str]:
        """Those of these exported names whose classes may run here. For the others, this begins what is missing."""
        if self._eras.changed():
            self._settled.clear()
        exports, by_class = self._node.exports, dict[Any, list[str]]()
        for name in sorted(kinds):
            by_class.setdefault(exports.startable(name), []).append(name)
        offered: list[str] = []
        for kind, names in by_class.items():
            if len(names) == 1:
                self._settled.update(names)
            if self._settled.issuperset(names):
                offered += self._with_identity(kind, names)
            elif kind not in self._recording:
                self._recording.add(kind)
                self._task(self._record(kind, names))
        return frozenset(offered)

    def _with_identity(self, kind: type, names: list[str]) -> list[str]:
        exports = self._node.exports
        identity = identity_of(self._store, exports.name_of(kind))
        if identity in names:
            return names
        try:
            exports.export(kind, formerly=[identity])
        except ConfigError:
            if kind not in self._displaced:
                self._displaced.add(kind)
                log.error("%s", displaced(exports.name_of(kind), identity))
            return names
        self._settled.add(identity)
        return [*names, identity]

    async def _record(self, kind: type, names: list[str]) -> None:
        while True:
            try:
                if await self._try_to_record(self._node.exports.name_of(kind), names):
                    break
            except StoreError as error:
                log.info("cannot record the names of %s yet, will retry: %s", kind.__qualname__, error)
                await sleep(self._node.lowlevel.runtime.clock, RETRY_S)
        self._settled.update(names)
        self._recording.discard(kind)
        self._changed()

    async def _try_to_record(self, present: str, names: list[str]) -> bool:
        """Returns False if another node has written a record meanwhile."""
        records = await _records(self._store)
        identity, others, free = await _choose(self._store, self._directory, records, present, names)
        if others:
            log.warning(
                "the class %s has stored entities under two names. Those under %r are used. Those under %s stay in the store, and can "
                "be reached only by a class that is exported under that name alone",
                present,
                identity,
                ", ".join(map(repr, others)),
            )
        new = [name for name in free if name not in (identity, *others)]
        guard = [absent(identity_key(name)) for name in free]
        puts = [Put(identity_key(name), identity.encode()) for name in new]
        if new and not (await self._store.txn(guard, puts)).succeeded:
            return False
        # Callers may have added partitions under these names. Without them, their messages go to the right ones.
        added = await _partitions(self._store, WANTS)
        recorded = [name for name in names if name not in free]
        for partition in [one for name in (*recorded, *new) for one in added.get(name, ())]:
            await self._store.txn([absent(HISTORIES + partition)], [Delete(WANTS + partition)])
        return True
