"""The parked states that nodes without a disk have left in the store, because no owner could merge them before they stopped.
A node with a disk leaves the large states of partitions there too.

The node of each later owner parks a copy, and offers it like its own. The shard's history still says whether a state was taken in,
so each counts once, however many copies there are.

A shard has one record: the byte `DEPOSIT_VERSION`, and then its states as in the file of `records/parking.py`. A state that does not
fit there is stored in the same form as pieces (`records/pieces.py`), which are deleted when the history no longer lists it.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from typing import Protocol

from quorate.consensus import VALUE_LIMIT_BYTES, Delete, Event, KeyValue, Put, StoreError, unchanged
from quorate.core import DecodeError
from quorate.core.goals import reachable
from quorate.registry.records.keys import DEPOSITS, WANTS, holds_singletons, is_partition
from quorate.registry.records.parking import DEPOSIT_VERSION, ParkedState, decode_deposit, encode_parked
from quorate.registry.records.pieces import DEPOSITED, Pieces, is_complete, joined, shard_of, whole_of
from quorate.registry.records.recent import Recent
from quorate.registry.records.singleton_records import LARGE_BYTES, STATE_BYTES
from quorate.registry.singletons.shards.lease import revision_of
from quorate.registry.singletons.shards.site import Site

from .sweep import Sweep


class OnChange(Protocol):
    def __call__(self, name: bytes, *, is_removal: bool) -> None: ...


class Deposits:
    """A record that cannot be decoded is left alone. `is_listed(name, fence)` says whether a shard's history lacks a state."""

    def __init__(self, site: Site, on_change: OnChange, is_listed: Callable[[bytes, int], bool]) -> None:
        self._site = site
        self._store = site.store
        self._on_change = on_change
        self._pieces = Pieces(site.store, DEPOSITED)
        self._decode = Recent(lambda _, item: _states_in(item.value))
        self._sweep = Sweep(
            site, self._pieces.prefix, lambda one: not is_listed(shard_of(one), whole_of(one).fence), 1
        )
        self._watches = [
            site.store.watch(prefix, self._changed) for prefix in (DEPOSITS, self._pieces.prefix)
        ]

    def tick(self) -> None:
        self._sweep.tick()

    def close(self) -> None:
        for watch in self._watches:
            watch.cancel()

    def _changed(self, events: Sequence[Event]) -> None:
        for event in events:
            if event.key.startswith(DEPOSITS):
                self._on_change(event.key.removeprefix(DEPOSITS), is_removal=event.before is not None)
            elif (piece := event.now or event.before) is not None:
                self._on_change(shard_of(piece), is_removal=event.now is None)

    # Reading

    def _item(self, name: bytes) -> KeyValue | None:
        return self._store.peek(DEPOSITS + name).value

    def _in_record(self, name: bytes) -> list[ParkedState]:
        item = self._item(name)
        return [] if item is None else self._decode(self._site.codec, item)

    def _in_pieces(self, name: bytes) -> dict[int, list[KeyValue]]:
        return {whole.fence: some for whole, some in self._pieces.of(name).items() if is_complete(some)}

    def fences(self, name: bytes) -> list[int]:
        return [*[one.fence for one in self._in_record(name)], *self._in_pieces(name)]

    def get(self, name: bytes, fence: int) -> ParkedState | None:
        pieces = self._in_pieces(name).get(fence)
        states = self._in_record(name) if pieces is None else _states_in(joined(pieces))
        return next((one for one in states if one.fence == fence), None)

    # Writing

    async def add(self, name: bytes, states: Iterable[ParkedState]) -> bool:
        """Store those states that `_may_deposit`. Returns False if that has to be tried again."""
        item, known = self._item(name), self.fences(name)
        want = self._store.peek(WANTS + name).value
        if want is None or (item is not None and not self._in_record(name)):
            return True
        value = before = DEPOSIT_VERSION if item is None else item.value
        pieces: list[Put] = []
        for state in states:
            if state.fence not in known and _may_deposit(state):
                record = encode_parked(state)
                if len(value) + len(record) <= VALUE_LIMIT_BYTES:
                    value += record
                else:
                    pieces += self._pieces.split(name, state.fence, b"", DEPOSIT_VERSION + record)[1]
        is_wanted = unchanged(want.key, want.mod_revision)
        try:
            if value != before:
                guards = [unchanged(DEPOSITS + name, revision_of(item)), is_wanted]
                if not (await self._store.txn(guards, [Put(DEPOSITS + name, value)], urgent=True)).succeeded:
                    return False
            for piece in pieces:
                reachable("custody: a node without a disk leaves a state in pieces")
                is_stored = self._store.peek(piece.key).value is not None
                if not (is_stored or (await self._store.txn([is_wanted], [piece], urgent=True)).succeeded):
                    return False
        except StoreError:
            return False
        return True

    async def remove(self, name: bytes, fences: Collection[int]) -> None:
        """If this fails, the node of the next owner does it."""
        item, states = self._item(name), self._in_record(name)
        kept = [encode_parked(one) for one in states if one.fence not in fences]
        pieces = [
            one for whole, some in self._pieces.of(name).items() if whole.fence in fences for one in some
        ]
        with suppress(StoreError):
            if item is not None and len(kept) < len(states):
                change = Put(item.key, DEPOSIT_VERSION + b"".join(kept)) if kept else Delete(item.key)
                await self._store.txn([unchanged(item.key, item.mod_revision)], [change])
            for piece in pieces:
                await self._store.txn([], [Delete(piece.key)])


def _may_deposit(state: ParkedState) -> bool:
    """A singleton's state has to fit into a checkpoint. That of a partition has those of many objects, and their bases.

    Singletons may share 64 partitions instead of 1,024, so their limit is 16 times that of entities.
    """
    if not is_partition(state.name):
        return not state.large()
    return len(state.data) <= (STATE_BYTES if holds_singletons(state.name) else LARGE_BYTES)


def _states_in(data: bytes) -> list[ParkedState]:
    try:
        return decode_deposit(data)
    except DecodeError:
        return []
