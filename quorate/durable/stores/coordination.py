"""States in the coordination store, which needs no other server. Every node keeps a copy of them in memory.

    sp/<owner>             the *head*: a fence of the present owner
    sp/<owner><key>...     the records of a state (`buckets.py`); owner and key each begin with their length

A change is computed from this node's copy, and its only guard is that the head is unchanged. That is enough, because:

* Each write changes the head, unless it is in a batch and only replaces small buckets. Most are like that, and cost one put.
* An owner begins by changing the head, and makes one write at a time. A node's copy has all that node's confirmed writes.
* After a batch whose outcome is unknown, the head is changed before the copy is read again. The batch cannot take effect any more then.

So a large change can be computed over several turns of the loop. It is still one transaction.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial

from quorate.consensus import KEY_LIMIT_BYTES, OPS_LIMIT, Delete, Get, Op, Put, Store, unchanged
from quorate.consensus.state.commands import COMMAND_LIMIT_BYTES
from quorate.core import QuorateError, TooLarge, slices
from quorate.registry.records.keys import PARTS, REMINDERS, sized, too_long
from quorate.registry.records.txn_groups import TxnGroups

from . import buckets
from .buckets import BUCKETS, LARGE_BYTES, REPLY, ROWS_LIMIT, Touched
from .guarded import Guarded, commit_all
from .port import KEYS_AT_ONCE, PARTS_AT_ONCE, Changes, Fence, StateWrite, stale
from .records import fence_in
from .sizes import Sizes

REWRITTEN_BYTES = 1024 * 1024  # by one batch; its further writes are made alone
SLICE_BYTES = 64 * 1024  # of buckets that are decoded in one turn of the loop
REPLY_BYTES = len(REPLY)

Step = tuple[list[Op], bool]
"""The operations of one transaction, and whether it is the last."""


class CoordinationStates:
    """The `StateStore` in the coordination store. It also keeps the reminders that are not parts of a state."""

    name = "the coordination store"

    def __init__(self, store: Store, groups: TxnGroups) -> None:
        self._store = store
        self._groups = groups
        self._sizes = Sizes(store)
        self._in_doubt: set[bytes] = set()  # owners in a batch that may yet take effect

    def knows(self, owner: bytes) -> bool:
        """Whether this node's copy of the store has a fence for the owner."""
        return self._store.peek(_head(owner)).value is not None

    async def fence(self, owner: bytes) -> Fence | None:
        return fence_in(await self._store.get(_head(owner)))

    async def load(self, owner: bytes, key: bytes) -> dict[bytes, bytes]:
        first, *others = buckets.runs(await self._store.range(_head(owner) + sized(key)), SLICE_BYTES)
        parts = buckets.parts_in(first)
        for records in others:
            await asyncio.sleep(0)
            parts |= buckets.parts_in(records)
        return parts

    async def key_pages(self, owner: bytes) -> AsyncIterator[Sequence[bytes]]:
        """See `CheckedStore.key_pages`."""
        head = after = _head(owner)
        while True:
            records = await self._store.page(head, after, KEYS_AT_ONCE)
            states = [record.key[: _end(record.key, len(head))] for record in records]
            yield [state[len(head) + 2 :] for state in states]
            if len(records) < KEYS_AT_ONCE:
                return
            after = states[-1] + bytes([BUCKETS + 1])
            await asyncio.sleep(0)

    async def save_all(self, writes: Sequence[StateWrite]) -> Sequence[bool]:
        """See `StateStore`."""
        changes: list[Guarded | None] = []
        room_bytes = REWRITTEN_BYTES
        for write in writes:
            change = self._guarded(write) if room_bytes > 0 else None
            changes.append(change)
            if change is not None:
                room_bytes -= change.size_bytes
        try:
            return await commit_all(self._store, changes)
        except BaseException:
            self._in_doubt.update(write.owner for write in writes)
            raise

    def _guarded(self, write: StateWrite) -> Guarded | None:
        """The change for a batch. None if it may have to be refused, or has to wait."""
        head, text = _head(write.owner), write.fence.text().encode()
        item = self._store.peek(head).value
        if item is None or item.value > text or write.owner in self._in_doubt:
            return None
        ops: list[Op] = []
        keeps_head = True
        for key, changes in write.states.items():
            touched, apart = self._placed(head + sized(key), changes)
            try:
                own, only_replaces = self._changed(touched, rows=True)
            except QuorateError:
                return None
            if not only_replaces:
                self._sizes.changing(write.owner, key, head + sized(key), changes)
            ops += own + apart
            keeps_head &= only_replaces and not apart
        if not keeps_head:
            ops.append(Put(head, text))
        return Guarded(unchanged(head, item.mod_revision), ops)

    async def save(self, owner: bytes, key: bytes, fence: Fence, changes: Changes) -> None:
        if not changes:
            await self._write(owner, key, fence, None)
            return
        state = _head(owner) + sized(key)
        if not owner.startswith(REMINDERS):
            self._sizes.changing(owner, key, state, changes)
        plain, replies = await _split(state, changes)
        step = partial(self._next_step, state, plain, replies, rows=not owner.startswith(REMINDERS))
        try:
            await self._write(owner, key, fence, step)
        except TooLarge:
            if owner.startswith(REMINDERS):
                raise
            await self._write(
                owner,
                key,
                fence,
                partial(self._move_replies, list(plain | buckets.by_bucket(state, replies))),
            )
            await self._write(owner, key, fence, partial(step, cleared=True))
        # These may be too many for one transaction. They go last, because a reply that is kept for longer does no harm.
        async for some in slices(replies.items(), OPS_LIMIT - 1):
            if deleted := {
                part: value for part, value in some if value is None and self._is_apart(state, part)
            }:
                await self._write(owner, key, fence, partial(self._delete_replies, state, deleted))

    async def require_room(self, owner: bytes, key: bytes, changes: Changes) -> None:
        """Raises the `TooLarge` that `save` would raise, and writes nothing."""
        state, size_bytes = _head(owner) + sized(key), 0
        _require_short(owner, key)
        for path, own in (await _split(state, changes))[0].items():
            records = self._store.peek_range(path).value
            ops = buckets.as_rows(path, records, own) if records and len(changes) <= ROWS_LIMIT else None
            if ops is None:
                # `save` moves the kept replies out of a bucket before it gives up.
                replies = dict.fromkeys(part for part in buckets.parts_in(records) if part.startswith(REPLY))
                ops = buckets.rewritten(path, records, replies | own)
            size_bytes += sum(len(op.key) + len(op.value) for op in ops if isinstance(op, Put))
            await asyncio.sleep(0)
        if size_bytes > COMMAND_LIMIT_BYTES:
            raise buckets.too_large("one change would rewrite", size_bytes, COMMAND_LIMIT_BYTES)

    async def _write(
        self, owner: bytes, key: bytes, fence: Fence, step: Callable[[], Awaitable[Step]] | None
    ) -> None:
        """Store the fence, and make steps until one is the last. Each is computed from a copy that has the present head."""
        head = _head(owner)
        item = self._store.peek(head).value
        fresh = False  # whether `item` is from the store itself, not from this node's copy
        while True:
            last = fence_in(item)
            # Without a fence, the owner was deleted.
            refused = step is not None if last is None else last > fence
            if refused and fresh:
                raise stale(self, fence)
            then: list[Op] = []  # with a refusal, the transaction only checks this node's copy
            whole = step is None
            if not refused:
                then.append(Put(head, fence.text().encode()))
                if step and owner not in self._in_doubt and item == self._store.peek(head).value:
                    ops, whole = await step()
                    then += ops
            guard = unchanged(head, item.mod_revision if item else 0)
            try:
                result = await self._groups.txn(self._store.session.id, [guard], then, [Get(head)])
            except TooLarge as error:
                _require_short(owner, key)
                raise buckets.too_large(
                    "one change would rewrite", error.size_bytes, error.limit_bytes
                ) from None
            if result.succeeded and not refused:
                self._in_doubt.discard(owner)
                if whole:
                    return
            item, fresh = result.results[0] if result.results else item, True

    def _is_apart(self, state: bytes, part: bytes) -> bool:
        return part.startswith(REPLY) and self._store.peek(buckets.apart_key(state, part)).value is not None

    def _placed(self, state: bytes, changes: Changes, *, cleared: bool = False) -> tuple[Touched, list[Op]]:
        """The changes of buckets, and the operations for replies that are apart. Once buckets are `cleared`, large replies stay out."""
        apart: dict[bytes, Op] = {}
        for part in changes:
            if part[:REPLY_BYTES] == REPLY and (
                self._is_apart(state, part) or (cleared and len(changes[part] or b"") >= LARGE_BYTES)
            ):
                apart[part] = buckets.apart(state, part, changes[part])
        if not apart:
            return buckets.by_bucket(state, changes), []
        others = {part: value for part, value in changes.items() if part not in apart}
        return buckets.by_bucket(state, others), list(apart.values())

    async def _move_replies(self, paths: list[bytes]) -> Step:
        """A step that moves replies out of these buckets. Removes those from the list that have none left."""
        while paths:
            if ops := buckets.without_replies(paths[-1], self._store.peek_range(paths[-1]).value):
                return ops, False
            paths.pop()
        return [], True

    async def _delete_replies(self, state: bytes, deleted: Changes) -> Step:
        return self._placed(state, deleted)[1], True

    def _changed(self, touched: Touched, *, rows: bool) -> tuple[list[Op], bool]:
        """The operations for these changes, and whether they only replace small buckets. Raises `TooLarge`."""
        ops: list[Op] = []
        only_replaces = True
        for path, own in touched.items():
            bucket = self._store.peek(path).value
            if bucket is not None and len(bucket.value) < LARGE_BYTES:
                ops += buckets.rewritten(path, (bucket,), own)
                continue
            only_replaces = False
            records = [] if bucket is None else self._store.peek_range(path).value
            allowed = rows and bucket is not None
            by_rows = buckets.as_rows(path, records, own) if allowed else None
            ops += by_rows or buckets.rewritten(path, records, own)
        return ops, only_replaces

    async def _next_step(
        self, state: bytes, plain: Touched, replies: Changes, *, rows: bool, cleared: bool = False
    ) -> Step:
        """The operations for these changes, and True. If they may be too many: those that fold a bucket first, and False."""
        touched, apart = self._placed(state, replies, cleared=cleared)
        touched = plain | {path: plain.get(path, {}) | own for path, own in touched.items()}
        puts = [op for op in apart if isinstance(op, Put)]
        records = {path: len(self._store.peek_range(path).value) or 1 for path in touched}
        parts = sum(map(len, touched.values()))
        rows = rows and parts <= ROWS_LIMIT
        count = sum(records.values())
        if count + (parts if rows else 0) + len(puts) < OPS_LIMIT or count == len(records):
            return [*await self._changed_in_slices(touched, rows=rows), *puts], True
        return self._folded(max(records, key=records.__getitem__)), False

    async def _changed_in_slices(self, touched: Touched, *, rows: bool) -> list[Op]:
        ops: list[Op] = []
        parts = size_bytes = 0
        for path, own in touched.items():
            if parts >= PARTS_AT_ONCE or size_bytes >= SLICE_BYTES:
                await asyncio.sleep(0)
                parts = size_bytes = 0
            ops += self._changed({path: own}, rows=rows)[0]
            bucket = self._store.peek(path).value
            parts += len(own)
            size_bytes += 0 if bucket is None else len(bucket.value)
        return ops

    def _folded(self, path: bytes) -> list[Op]:
        records = self._store.peek_range(path).value
        return buckets.rewritten(path, records, {}) if len(records) > 1 else []

    async def delete(self, owner: bytes, fence: Fence) -> None:
        head = _head(owner)
        while items := await self._store.range(head):
            item = items[0] if items[0].key == head else None  # an old node may have left a bucket behind
            if (last := fence_in(item)) is not None and last > fence:
                raise stale(self, fence)
            some: list[Op] = [Delete(one.key) for one in items[1 - OPS_LIMIT :]]  # the fence goes last
            if len(some) < len(items):  # a late write must not bring a bucket back
                some.append(Put(head, fence.text().encode()))
            await self._store.txn([unchanged(head, item.mod_revision if item else 0)], some)
        self._in_doubt.discard(owner)

    async def close(self) -> None:
        """The store belongs to the node."""


async def _split(state: bytes, changes: Changes) -> tuple[Touched, Changes]:
    """The changes of plain parts by bucket, and those of kept replies, whose place depends on what is stored."""
    plain: Touched = {}
    replies: dict[bytes, bytes | None] = {}
    async for some in slices(changes.items(), PARTS_AT_ONCE):
        replies |= {part: value for part, value in some if part.startswith(REPLY)}
        others = {part: value for part, value in some if part not in replies}
        for path, own in buckets.by_bucket(state, others).items():
            plain.setdefault(path, {}).update(own)
    return plain, replies


def _head(owner: bytes) -> bytes:
    return PARTS + sized(owner)


def _end(key: bytes, start: int) -> int:
    """Where the `sized` part of a key ends that begins at `start`."""
    return start + 2 + int.from_bytes(key[start : start + 2], "big")


def _require_short(owner: bytes, key: bytes) -> None:
    if (excess_bytes := len(_head(owner) + sized(key)) + 1 - KEY_LIMIT_BYTES) > 0:
        name = key or owner.removeprefix(REMINDERS)
        raise too_long(name, excess_bytes, " for a state or reminders in the coordination store") from None
