"""The partitions that have ended on this node, until the store has recorded their release (`vacancy.py`).

A node that stops may have thousands. Ending one is needed and cheap, but its record costs every node time, and is only a saving.
So the records wait until all have ended, and then are written a few at a time. One for which a message arrives goes first.
Those that are left when the node closes end with its session, as after a kill. That loses nothing, because they have saved everything.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Coroutine
from itertools import islice
from typing import Any

from quorate.registry.shards.site import Site

AT_ONCE = 60
SOON_S = (
    60.0  # a partition with work within this time is recorded immediately, because only that starts it again
)

Write = Callable[[], Coroutine[Any, Any, None]]


class Releases:
    """`changed` is set after each record."""

    def __init__(self, site: Site, changed: asyncio.Event) -> None:
        self.deferred = False  # any record has had to wait
        self._site = site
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
        return self._site.task(self._write(self._waiting.pop(name)))

    async def _write(self, write: Write) -> None:
        try:
            await write()
        finally:
            self.under_way -= 1
            self._changed.set()
