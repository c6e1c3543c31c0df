"""The ownerships that may have a merge in their memory of which the store does not know.

An owner merges a parked state, and is cut off before it has recorded that. If the next owner merged the same state, both would have it,
mixed with their own changes, and no base could tell the two apart. So an owner that cannot save around a merge first marks its ownership.
While the state of a marked ownership is missing, later owners leave alone the states that it may contain.

That ends when the state is taken in or expires, or when its node finds that it has none. Earlier releases do not read the marks.

The key of a mark has the byte `VERSION`, the fence and the hash of the shard's name. Its value is that name.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress

from quorate.consensus import Delete, KeyValue, Put, StoreError
from quorate.core import slices
from quorate.hashing import hash64
from quorate.registry.records.keys import MERGE_MARKS
from quorate.registry.shards.lease import Lease
from quorate.registry.shards.ledger import FENCE_BYTES, fence_bytes
from quorate.registry.shards.site import Site

VERSION = b"\1"
SWEEP_S = 2.0
AT_ONCE = 50  # marks checked in one turn of the loop
_HEAD = MERGE_MARKS + VERSION


def mark_key(name: bytes, fence: int) -> bytes:
    return _HEAD + fence_bytes(fence) + fence_bytes(hash64(name))


class MergeMarks:
    """This node deletes the mark of each ownership that `is_over(name, fence)`."""

    def __init__(self, site: Site, is_over: Callable[[bytes, int], bool]) -> None:
        self._site = site
        self._is_over = is_over
        self._sweep_at: float | None = site.now()  # None during a sweep

    def has(self, name: bytes, fence: int) -> bool:
        return self._site.store.peek(mark_key(name, fence)).value is not None

    async def add(self, lease: Lease) -> None:
        """Raises as `Lease.txn` does."""
        if not self.has(lease.name, lease.fence):
            await lease.txn([], [Put(mark_key(lease.name, lease.fence), lease.name)])

    def tick(self) -> None:
        site = self._site
        if self._sweep_at is None or site.now() < self._sweep_at:
            return
        self._sweep_at = site.now() + SWEEP_S
        if site.store.session.valid() and (marks := site.store.peek_range(_HEAD).value):
            self._sweep_at = None
            site.task(self._sweep(marks))

    async def _sweep(self, marks: Sequence[KeyValue]) -> None:
        with suppress(StoreError):  # the next sweep tries again
            async for some in slices(marks, AT_ONCE):
                if over := [Delete(one.key) for one in some if self._is_over(one.value, _fence_of(one))]:
                    await self._site.store.txn([], over)
        self._sweep_at = self._site.now() + SWEEP_S


def _fence_of(mark: KeyValue) -> int:
    return int.from_bytes(mark.key.removeprefix(_HEAD)[:FENCE_BYTES], "big")
