"""The fences of the objects in one partition: each start of a key has a higher one than each earlier start of it.

A fence is a revision of the store. The first start of a key needs no write, because the partition's present revision is later than
all that earlier owners gave out. A second start waits for one write, which serves all that wait. That write is guarded by the
ownership, so the next owner's fence is higher still. The write that has added a name serves as well, if the ownership has outlasted it.

So only the keys that have stopped since the last write are remembered, and a write is made when they become many.
"""

from collections.abc import Callable

from quorate.consensus import Put
from quorate.core.goals import reachable
from quorate.registry.records.keys import NEW_FENCES

from .lease import Lease

SPENT_LIMIT = 64


async def higher_fence(lease: Lease) -> int:
    """A revision above all fences so far, and below that of the next owner. Raises as `Lease.txn` does."""
    return (await lease.txn([], [Put(NEW_FENCES + lease.name, b"", lease.session)])).revision


class Fences:
    """`raised` is called after each write."""

    __slots__ = ("_lease", "_raised", "_spent", "_writing", "_written")

    def __init__(self, lease: Lease, raised: Callable[[], None]) -> None:
        self._lease = lease
        self._raised = raised
        self._written = 0  # the revision of the last write that serves
        self._spent: dict[bytes, int] = {}  # by key: the fence under which it has run
        self._writing = False

    def take(self, key: bytes, created: int = 0) -> int:
        """The fence for a start of this key, whose name was added at the revision `created`. 0: ask again when `raised` is called."""
        if created > self._written and self._lease.is_listed():  # in the copy of the store that has the name
            self._written = created
        present = max(self._written, self._lease.fence)
        if max(self._spent.get(key, 0), created - 1) < present:
            return present
        reachable("shards: a start waits for a higher fence")
        self._begin_write()
        return 0

    def stopped(self, key: bytes, fence: int, *, tidy: bool) -> None:
        """The run of a key under this fence has ended, or has failed to begin. With `tidy`, forget such keys if they are many."""
        if fence == max(self._written, self._lease.fence):
            self._spent[key] = fence
        if tidy and len(self._spent) > SPENT_LIMIT:
            self._begin_write()

    def _begin_write(self) -> None:
        if not self._writing:
            self._writing = True
            self._lease.site.task(self._write())

    async def _write(self) -> None:
        lease = self._lease

        async def write() -> None:
            revision = await higher_fence(lease)
            self._written = max(self._written, revision)
            # If the ownership was renewed before this reply, keys may have run under that later fence.
            self._spent = {key: fence for key, fence in self._spent.items() if fence > revision}

        written = await lease.persist(write)
        self._writing = False
        if written:  # otherwise the shard has moved; if its ownership is renewed instead, it opens again
            self._raised()
