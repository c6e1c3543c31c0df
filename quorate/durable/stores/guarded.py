"""Commits the writes of a batch to the coordination store, each under its own guard, in as few transactions as possible."""

import asyncio
from collections.abc import Sequence

from quorate.consensus import OPS_LIMIT, VALUE_LIMIT_BYTES, Compare, Op, Put, Store


class Guarded:
    """Operations that must happen together, and only if `guard` holds."""

    __slots__ = ("guard", "ops", "size_bytes")

    def __init__(self, guard: Compare, ops: Sequence[Op]) -> None:
        self.guard = guard
        self.ops = ops
        self.size_bytes = len(guard.key)
        for op in ops:
            self.size_bytes += len(op.key) + (len(op.value) if type(op) is Put else 0)


async def commit_all(store: Store, changes: Sequence[Guarded | None]) -> list[bool]:
    """Returns which changes were made. One that is None or too large is not, nor are all of a transaction in which a guard fails.

    No two changes may write the same key. If this raises, any of them may have been made.
    """
    groups: list[tuple[list[int], list[Compare], list[Op]]] = []
    room = room_bytes = 0
    for number, change in enumerate(changes):
        if change is None or len(change.ops) > OPS_LIMIT or change.size_bytes > VALUE_LIMIT_BYTES:
            continue
        if len(change.ops) > room or change.size_bytes > room_bytes:
            groups.append(([], [], []))
            room, room_bytes = OPS_LIMIT, VALUE_LIMIT_BYTES
        room, room_bytes = room - len(change.ops), room_bytes - change.size_bytes
        numbers, guards, ops = groups[-1]
        numbers.append(number)
        guards.append(change.guard)
        ops += change.ops
    if len(groups) == 1:
        _, guards, ops = groups[0]
        results = [await store.txn(guards, ops, urgent=True)]
    else:
        results = await asyncio.gather(*(store.txn(guards, ops, urgent=True) for _, guards, ops in groups))
    stored = [False] * len(changes)
    for (numbers, _, _), result in zip(groups, results, strict=True):
        for number in numbers:
            stored[number] = result.succeeded
    return stored
