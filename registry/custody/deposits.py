"""The parked states that nodes without a disk have left in the store, because no owner could merge them before they stopped.

The node of each later owner parks a copy, and offers it like its own. The shard's history still says whether a state was taken in,
so each counts once, however many copies there are. Earlier releases do not read these records.

A shard has one record: the byte `DEPOSIT_VERSION`, and then its states as in the file of `records/parking.py`.
"""

from collections.abc import Collection, Iterable
from contextlib import suppress

from quorate.consensus import VALUE_LIMIT_BYTES, Delete, KeyValue, Put, Store, StoreError, unchanged
from quorate.core import DecodeError
from quorate.registry.records.keys import DEPOSITS, WANTS
from quorate.registry.records.parking import DEPOSIT_VERSION, ParkedState, decode_deposit, encode_parked
from quorate.registry.shards.lease import revision_of


class Deposits:
    """A record that cannot be decoded is left alone."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def _item(self, name: bytes) -> KeyValue | None:
        return self._store.peek(DEPOSITS + name).value

    def of(self, name: bytes) -> list[ParkedState]:
        item = self._item(name)
        try:
            return [] if item is None else decode_deposit(item.value)
        except DecodeError:
            return []

    def fences(self, name: bytes) -> list[int]:
        return [one.fence for one in self.of(name)]

    async def add(self, name: bytes, states: Iterable[ParkedState]) -> bool:
        """Store those states that fit. Returns False if that has to be tried again."""
        item, known = self._item(name), self.fences(name)
        want = self._store.peek(WANTS + name).value
        if want is None or (item is not None and not known):
            return True
        value = before = DEPOSIT_VERSION if item is None else item.value
        for state in states:
            if state.fence not in known and not state.large():
                record = encode_parked(state)
                if len(value) + len(record) <= VALUE_LIMIT_BYTES:
                    value += record
        if value == before:
            return True
        guards = [unchanged(DEPOSITS + name, revision_of(item)), unchanged(want.key, want.mod_revision)]
        try:
            return (await self._store.txn(guards, [Put(DEPOSITS + name, value)], urgent=True)).succeeded
        except StoreError:
            return False

    async def remove(self, name: bytes, fences: Collection[int]) -> None:
        """If this fails, the node of the next owner does it."""
        item, states = self._item(name), self.of(name)
        kept = [encode_parked(one) for one in states if one.fence not in fences]
        if item is not None and len(kept) < len(states):
            change = Put(item.key, DEPOSIT_VERSION + b"".join(kept)) if kept else Delete(item.key)
            with suppress(StoreError):
                await self._store.txn([unchanged(item.key, item.mod_revision)], [change])
