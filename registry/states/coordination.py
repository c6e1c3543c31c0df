"""States in the coordination store, which needs no other server. Every node keeps a copy of them in memory.

A transaction has few operations, and a change may have many parts. So the parts of a state are hashed into `BUCKETS` records,
and a change rewrites those that it touches.

    sp/<owner>                 the fence
    sp/<owner><key><bucket>    parts and their values; owner and key each begin with their length
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence

from quorate.consensus import (
    OPS_LIMIT,
    VALUE_LIMIT_BYTES,
    Delete,
    Get,
    KeyValue,
    Op,
    Put,
    Store,
    unchanged,
)
from quorate.core import TooLarge, pack, unpack
from quorate.hashing import hash64
from quorate.registry.records.keys import PARTS, sized
from quorate.registry.records.txn_groups import TxnGroups

from .port import KEYS_AT_ONCE, Changes, Fence, stale
from .records import fence_in

BUCKETS = 64  # another number would lose parts


class CoordinationStates:
    """The default `StateStore`, which also keeps all reminders."""

    name = "the coordination store"

    def __init__(self, store: Store, groups: TxnGroups) -> None:
        self._store = store
        self._groups = groups

    def knows(self, owner: bytes) -> bool:
        """Whether this node's copy of the store has a fence for the owner."""
        return self._store.peek(_head(owner)).value is not None

    async def fence(self, owner: bytes) -> Fence | None:
        return fence_in(await self._store.get(_head(owner)))

    async def load(self, owner: bytes, key: bytes) -> dict[bytes, bytes]:
        buckets = await self._store.range(_head(owner) + sized(key))
        return {part: value for bucket in buckets for part, value in _parts_in(bucket).items()}

    async def key_pages(self, owner: bytes) -> AsyncIterator[Sequence[bytes]]:
        """See `CheckedStore.key_pages`."""
        head = after = _head(owner)
        while True:
            buckets = await self._store.page(head, after, KEYS_AT_ONCE)
            yield [bucket.key[len(head) + 2 : -1] for bucket in buckets]
            if len(buckets) < KEYS_AT_ONCE:
                return
            after = buckets[-1].key[:-1] + bytes([BUCKETS])
            await asyncio.sleep(0)

    async def save(self, owner: bytes, key: bytes, fence: Fence, changes: Changes) -> None:
        head = _head(owner)
        touched: defaultdict[bytes, dict[bytes, bytes | None]] = defaultdict(dict)
        for part, value in changes.items():
            touched[head + sized(key) + bytes([hash64(part) % BUCKETS])][part] = value
        paths = [head, *touched]
        found = [self._store.peek(path).value for path in paths]
        fresh = False  # whether `found` is from the store itself, not from this node's copy
        while True:
            last = fence_in(found[0])
            # Without a fence, the owner was deleted.
            refused = bool(changes) if last is None else last > fence
            if refused and fresh:
                raise stale(self, fence)
            then: list[Op] = []  # with a refusal, the transaction only checks this node's copy
            if not refused:
                then.append(Put(head, fence.text().encode()))
                then += map(_changed, touched, found[1:], touched.values())
            guard = map(unchanged, paths, [item.mod_revision if item else 0 for item in found])
            try:
                result = await self._groups.txn(self._store.session.id, guard, then, map(Get, paths))
            except TooLarge as error:
                raise _too_large("one change would rewrite", error.size_bytes, error.limit_bytes) from None
            if result.succeeded and not refused:
                return
            found, fresh = found if result.succeeded else list(result.results), True

    async def delete(self, owner: bytes, fence: Fence) -> None:
        head = _head(owner)
        while items := await self._store.range(head):
            if (last := fence_in(items[0])) is not None and last > fence:
                raise stale(self, fence)
            some = [Delete(item.key) for item in items[-OPS_LIMIT:]]  # the fence goes last
            await self._store.txn([unchanged(head, items[0].mod_revision)], some)

    async def close(self) -> None:
        """The store belongs to the node."""


def _head(owner: bytes) -> bytes:
    return PARTS + sized(owner)


def _parts_in(bucket: KeyValue | None) -> dict[bytes, bytes]:
    flat = [] if bucket is None else unpack(bucket.value)
    return dict(zip(flat[::2], flat[1::2], strict=True))


def _changed(path: bytes, bucket: KeyValue | None, changes: Changes) -> Op:
    """The operation that makes these changes to a bucket. Raises `TooLarge`."""
    parts = {**_parts_in(bucket), **changes}
    flat = [one for part, value in parts.items() if value is not None for one in (part, value)]
    data = pack(flat)
    if len(data) > VALUE_LIMIT_BYTES:
        raise _too_large("one of its records would have", len(data), VALUE_LIMIT_BYTES)
    return Put(path, data) if flat else Delete(path)


def _too_large(what: str, size_bytes: int, limit_bytes: int) -> TooLarge:
    return TooLarge(
        f"the state is too large for the coordination store: {what} {size_bytes} bytes, over the limit of {limit_bytes}; "
        "nothing was stored. Use a database: Node(states=...)",
        size_bytes=size_bytes,
        limit_bytes=limit_bytes,
    )
