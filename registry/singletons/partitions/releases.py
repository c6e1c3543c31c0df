"""The partitions that have ended on this node, until the store has recorded their release.

A node that stops may have thousands. Ending one is needed and cheap, but its record costs every node time, and is only a saving.
So the records wait until all have ended, and then are written a few at a time. One for which a message arrives goes first.
Those that are left when the node closes end with its session, as after a kill. That loses nothing, because they have saved everything.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Coroutine
from itertools import islice
from typing import Any

from quorate.consensus import Put, Store
from quorate.registry.records.directory import Directory
from quorate.registry.records.keys import HISTORIES, PARTITION, RELEASES
from quorate.registry.routing.transport import SingletonTransport
from quorate.registry.singletons.custody.tenure import Tenure

from .partition_machine import Idle, PartitionMachine

AT_ONCE = 60
SOON_S = 60.0  # with work within this time, it is recorded immediately, because only that starts it again

Write = Callable[[], Coroutine[Any, Any, None]]


def releases_if_new(store: Store, directory: Directory) -> list[Put]:
    """What a member writes with its record, and so before it owns a partition."""
    if store.peek(RELEASES).value is not None or directory.too_old:
        return []
    return [] if store.peek_range(HISTORIES + PARTITION).value else [Put(RELEASES, b"")]


def is_idle(machine: PartitionMachine, tenure: Tenure) -> bool:
    """Whether this ownership can be released in this turn."""
    if (rest_s := tenure.shard.keys.rest_s()) is None or not (tenure.lease.valid() and tenure.is_settled()):
        return False
    return machine.may_release(tenure.lease.name, tenure.shard.idle_s(), rest_s)


def as_idle(tenure: Tenure) -> Idle:
    shard, states = tenure.shard, (tenure.still_missing(), tenure.last_save(), tenure.may_park())
    lease, rest_s = tenure.lease, shard.keys.rest_s() or 0.0
    return Idle(lease.fence, shard.idle_s(), rest_s, *states, shard.last_marks(), lease.ending())


class Releases:
    """`changed` is set after each record."""

    def __init__(self, transport: SingletonTransport, changed: asyncio.Event) -> None:
        self.deferred = False  # any record has had to wait
        self._transport = transport
        self._changed = changed
        self._waiting: OrderedDict[bytes, Write] = OrderedDict()
        self.under_way = 0

    def __len__(self) -> int:
        return len(self._waiting) + self.under_way

    def __contains__(self, name: bytes) -> bool:
        """Whether its record has not even begun."""
        return name in self._waiting

    def add(self, name: bytes, write: Write, *, may_wait: bool) -> None:
        self._waiting[name] = write
        if may_wait:
            self.deferred = True
        else:
            self._begin(name)

    def hurry(self, name: bytes) -> None:
        """A message has arrived for this name."""
        if name in self._waiting:
            self._begin(name)

    async def write_some(self) -> bool:
        """Returns whether any record was waiting."""
        if writes := [self._begin(name) for name in list(islice(self._waiting, AT_ONCE))]:
            await asyncio.wait(writes)
        return bool(writes)

    def _begin(self, name: bytes) -> "asyncio.Task[None]":
        self.under_way += 1
        return self._transport.task(self._write(self._waiting.pop(name)))

    async def _write(self, write: Write) -> None:
        try:
            await write()
        finally:
            self.under_way -= 1
            self._changed.set()
