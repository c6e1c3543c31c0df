"""The ownerships that may have a merge in their memory of which the store does not know.

An owner merges a parked state, and is cut off before it has recorded that. If the next owner merged the same state, both would have it,
mixed with their own changes, and no base could tell the two apart. So an owner that cannot save around a merge first marks its ownership.
While the state of a marked ownership is missing, later owners leave alone the states that it may contain.

That ends when the state is taken in or is overdue, or when its node finds that it has none.

The key of a mark has the byte `VERSION`, the fence and the hash of the shard's name. Its value is that name.
"""

from collections.abc import Callable

from quorate.consensus import KeyValue, Put
from quorate.hashing import hash64
from quorate.registry.records.keys import MERGE_MARKS
from quorate.registry.singletons.shards.lease import Lease
from quorate.registry.singletons.shards.ledger import FENCE_BYTES, fence_bytes
from quorate.registry.singletons.shards.site import Site

from .sweep import Sweep

VERSION = b"\1"
AT_ONCE = 50  # marks checked in one turn of the loop
_HEAD = MERGE_MARKS + VERSION


def mark_key(name: bytes, fence: int) -> bytes:
    return _HEAD + fence_bytes(fence) + fence_bytes(hash64(name))


class MergeMarks:
    """This node deletes the mark of each ownership that `is_over(name, fence)`."""

    def __init__(self, site: Site, is_over: Callable[[bytes, int], bool]) -> None:
        self._site = site
        self._sweep = Sweep(site, _HEAD, lambda mark: is_over(mark.value, _fence_of(mark)), AT_ONCE)

    def has(self, name: bytes, fence: int) -> bool:
        return self._site.store.peek(mark_key(name, fence)).value is not None

    async def add(self, lease: Lease) -> None:
        """Raises as `Lease.txn` does."""
        if not self.has(lease.name, lease.fence):
            await lease.txn([], [Put(mark_key(lease.name, lease.fence), lease.name)])

    def tick(self) -> None:
        self._sweep.tick()


def _fence_of(mark: KeyValue) -> int:
    return int.from_bytes(mark.key.removeprefix(_HEAD)[:FENCE_BYTES], "big")
