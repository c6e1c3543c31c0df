"""The keys of a partition's states, for a user's `StateStore` that has no `entity_keys`. The coordination store keeps them.

    sx/<partition>   `Index`

The owner writes the record before each write that may add or empty a state, and names that key as the `doubt`. Writes of one owner run
one at a time. So the other keys are exact whenever it crashes, and one load decides the doubt.

The record counts only while the last write in the state store is by an ownership that it names. So it ends for good when an owner
writes without it, or the store is replaced. It begins only with a partition that has no states, and is dropped at `LIMIT_BYTES`.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace

from quorate.consensus import Compare, Delete, Get, KeyValue, Op, Put, Store, TxnResult, unchanged
from quorate.core import pack, unpack

from .port import Changes, Fence, StateStore

INDEX = b"sx/"
LIMIT_BYTES = 8 * 1024  # of a record: some 200,000 keys of 40 bytes in the partitions of a class

Txn = Callable[[Sequence[Compare], Sequence[Op], Sequence[Op]], Awaitable[TxnResult]]


@dataclass(frozen=True, slots=True)
class Index:
    """`ownerships` are pairs of an era and a fence. `doubt` is not among the `keys`, and is empty if there is none."""

    ownerships: tuple[tuple[int, ...], ...] = ()
    keys: tuple[bytes, ...] = ()
    doubt: bytes = b""

    @classmethod
    def decode(cls, item: KeyValue | None) -> "Index":
        return cls() if item is None else cls(*unpack(item.value, use_list=False)[:3])

    def encode(self) -> bytes:
        return pack([self.ownerships, self.keys, self.doubt])

    def covers(self, last: Fence) -> bool:
        """Whether it has all keys of a partition whose last write has this fence."""
        return last[:2] in self.ownerships

    async def all_keys(self, states: StateStore, owner: bytes) -> tuple[bytes, ...]:
        return (*self.keys, self.doubt) if self.doubt and await states.load(owner, self.doubt) else self.keys


async def indexed_keys(store: Store, states: StateStore, owner: bytes) -> Sequence[bytes] | None:
    """The keys of a partition's states, or None if they are not known."""
    last, index = await states.fence(owner), Index.decode(await store.get(INDEX + owner))
    if last is None:
        return ()
    return await index.all_keys(states, owner) if index.covers(last) else None


class KeyIndex:
    """Keeps the record for one ownership, which `txn` writes with. Its methods raise what that and the state store raise."""

    def __init__(self, store: Store, states: StateStore, owner: bytes, txn: Txn) -> None:
        self._states = states
        self._owner = owner
        self._txn = txn
        self._item = store.peek(INDEX + owner).value
        self._index = Index.decode(self._item)
        self._unconfirmed: Index | None = None  # a write that may still be carried out

    async def before_claim(self, last: Fence | None, claim: Fence) -> None:
        await self._settle()
        if last is None:
            await self._write(Index((claim[:2],)))
        elif self._index.covers(last):
            await self._write(replace(self._index, ownerships=(last[:2], claim[:2])))
        else:
            await self._write(Index())

    async def before_write(self, key: bytes, changes: Changes, since: Fence, fence: Fence) -> None:
        """`since` is the last confirmed write. Its ownership differs from that of `fence` after a renewal."""
        await self._settle()
        index = self._index
        if not index.covers(since):
            return
        if not index.covers(fence):
            index = replace(index, ownerships=(*index.ownerships, fence[:2]))
        remains = any(value is not None for value in changes.values())
        if changes and key != index.doubt and remains != (key in index.keys):
            keys = await index.all_keys(self._states, self._owner)
            index = replace(index, keys=tuple(one for one in keys if one != key), doubt=key)
        await self._write(index if len(index.encode()) <= LIMIT_BYTES else Index())

    async def _settle(self) -> None:
        if self._unconfirmed is not None:
            await self._write(self._unconfirmed)

    async def _write(self, index: Index) -> None:
        path = INDEX + self._owner
        while index != self._index:
            self._unconfirmed = index
            change = Put(path, index.encode()) if index.ownerships else Delete(path)
            guard = unchanged(path, 0 if self._item is None else self._item.mod_revision)
            result = await self._txn([guard], [change], [Get(path)])
            self._item = None if result.succeeded and not index.ownerships else result.results[0]
            self._index = Index.decode(self._item)
        self._unconfirmed = None
