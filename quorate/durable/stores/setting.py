"""Which state store a cluster uses. A node with another one stores nothing, so the states are never split.

The coordination store records the kind and the address. If a node has others, the states decide, because a database may have
several addresses, and because a cluster may have states, but no record:

* The cluster's store is of the kind that most owners have used, and has their fences.
* While nothing is stored, it is that of the running nodes. If none uses one, the next node chooses.
* A copy has the fences too. So a database at another address must show a new write of the running nodes (`challenge.py`). If none
  runs, it must have the last writes that the coordination store knows of.

During a move, the layout chooses the stores of all nodes. A database then only has to name the cluster as its tenant.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from typing import Protocol

from quorate.consensus import KeyValue, Put, Store, StoreError, absent, unchanged
from quorate.core import Codec, DecodeError, pack, slices, unpack
from quorate.registry.records.keys import MEMBERS, STORED
from quorate.registry.records.members import decode_member

from . import reminder_place
from .coordination import CoordinationStates
from .layout import Layout
from .records import LAYOUT, SETTING, Place, Stored
from .tables import TABLES

AT_ONCE = 500  # records that are decoded in one turn of the loop


class Evidence(Protocol):
    """What a node's database shows."""

    async def knows_cluster(self, stored: bool) -> bool:
        """Whether it has the cluster's states or, if none are `stored`, its id."""
        ...

    async def is_current(self, held: bool) -> bool:
        """Whether it has the cluster's latest writes. `held` says that other nodes run with the recorded state store."""
        ...


class StatesSetting:
    """Compares one node's state store with its cluster's. Methods raise what the stores raise.

    `evidence` is None if the states are inside the cluster.
    """

    def __init__(self, store: Store, own: Place, evidence: Evidence | None = None) -> None:
        self._store, self.own, self._evidence = store, own, evidence
        self._lock = asyncio.Lock()
        self._agreed: KeyValue | None = None
        self._agreed_move = 0

    def recorded(self) -> Place | None:
        item = self._store.peek(SETTING).value
        return None if item is None else _place_in(item)

    def record(self) -> Put:
        """What makes this node's state store the cluster's."""
        return Put(SETTING, pack([*self.own, self._store.session.id]))

    def agrees(self) -> bool:
        """Whether this node is known to have the cluster's state store."""
        item = self._store.peek(SETTING).value
        if item is not None and item != self._agreed and _place_in(item) == self.own:
            self._agreed = item
        if item is not None and item == self._agreed:
            return True
        layout = self._layout()
        return layout.moves and layout.number == self._agreed_move

    async def difference(self) -> str:
        """Returns both values if they differ, or "". Records this node's if the cluster is free to take it."""
        async with self._lock:
            while not self.agrees():
                if (other := await self._compare()) is not None:
                    return f"the cluster keeps its states in {other}, but this node in {self.own}"
        return ""

    async def refusal(self) -> str:
        """`difference` for callers, who get only the first 180 characters."""
        difference = await self.difference()
        return (
            difference
            and f"correct `states` (see `quorate states move`, `quorate accept-states`): {difference}"
        )

    async def _compare(self) -> Place | None:
        used, own = await self._used(), self.own
        item = self._store.peek(SETTING).value
        recorded = None if item is None else _place_in(item)
        if recorded == own:
            return None
        if (layout := self._layout()).moves:
            if self._evidence is not None and not await self._evidence.knows_cluster(False):
                return Place(own.name, f"another database ({own.name})")
            self._agreed_move = layout.number
            return None
        if recorded and own in layout.outdated:
            return recorded
        if recorded is None and own.where == TABLES and used[CoordinationStates.name]:
            # The first states were stored without a record. The tables are only a default, so all nodes follow this record.
            await self._store.txn([absent(SETTING)], [Put(SETTING, pack([CoordinationStates.name, "", 0]))])
            raise StoreError(
                "the cluster keeps its states in the coordination store, which this node uses from now on"
            )
        held = item is not None and await self._is_held(item)
        has_address = recorded is not None and recorded.name == own.name
        if used:
            name = own.name if used[own.name] == max(used.values()) else used.most_common(1)[0][0]
            if recorded is None or recorded.name != name:
                # A tie must not let two nodes take turns.
                if recorded is not None and used[recorded.name] == used[name]:
                    return recorded
                recorded, held = Place(name, f"another database ({name})" if name == own.name else ""), False
        if recorded and (used or held):
            if recorded.name != own.name:
                return recorded
            if (evidence := self._evidence) is not None:
                if not await evidence.knows_cluster(bool(used)):
                    return recorded
                if has_address and not await evidence.is_current(held):
                    return recorded
        # An address in place of the tables would not follow the log, and backups would leave the states out.
        if held or (used and recorded is not None and recorded.where == TABLES):
            self._agreed = item
        else:
            if_new = [] if used else [reminder_place.record(own.name != CoordinationStates.name)]
            guard = unchanged(SETTING, item.mod_revision if item else 0)
            await self._store.txn([guard], [self.record(), *if_new])
        return None

    async def _used(self) -> Counter[str]:
        used = Counter[str]()
        async for some in slices(await self._store.range(STORED), AT_ONCE):
            used.update(name for item in some if (name := Stored.decode(item).store))
        return used

    async def _is_held(self, item: KeyValue) -> bool:
        """Whether another node relies on the record. Its writer may not be a member yet."""
        codec, writer = Codec(), unpack(item.value)[2]
        for one in self._store.peek_range(MEMBERS).value:
            with suppress(DecodeError):  # the directory reports it
                if one.session != self._store.session.id and decode_member(codec, one).has_states:
                    return True
        return any(one.id == writer for one in await self._store.sessions())

    def _layout(self) -> Layout:
        return Layout.decode(self._store.peek(LAYOUT).value)


def _place_in(item: KeyValue) -> Place:
    return Place(*unpack(item.value)[:2])
