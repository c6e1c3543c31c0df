"""Deletes the records under one prefix that nobody needs any more. Every node does so, because their writers may be gone."""

from collections.abc import Callable, Sequence
from contextlib import suppress

from quorate.consensus import Delete, KeyValue, StoreError
from quorate.core import slices
from quorate.registry.singletons.shards.site import Site

SWEEP_S = 2.0


class Sweep:
    """It checks and deletes `at_once` records in one turn of the loop."""

    def __init__(self, site: Site, prefix: bytes, is_over: Callable[[KeyValue], bool], at_once: int) -> None:
        self._site = site
        self._prefix = prefix
        self._is_over = is_over
        self._at_once = at_once
        self._next_at: float | None = site.now()  # None during a sweep

    def tick(self) -> None:
        site = self._site
        if self._next_at is None or site.now() < self._next_at:
            return
        self._next_at = site.now() + SWEEP_S
        if site.store.session.valid() and (items := site.store.peek_range(self._prefix).value):
            self._next_at = None
            site.task(self._sweep(items))

    async def _sweep(self, items: Sequence[KeyValue]) -> None:
        with suppress(StoreError):  # the next sweep tries again
            async for some in slices(items, self._at_once):
                if over := [Delete(one.key) for one in some if self._is_over(one)]:
                    await self._site.store.txn([], over)
        self._next_at = self._site.now() + SWEEP_S
