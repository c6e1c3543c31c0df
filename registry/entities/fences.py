"""The fences of the objects in one partition: each start of a key has a higher one than each earlier start of it.

A fence is a revision of the store. The first start of a key needs no write, because the partition's present revision is later than
all that earlier owners gave out. A second start, or that of a name which was created later, waits for one write, which serves all
that wait. That write is guarded by the ownership, so the next owner's fence is higher still.

So only the keys that have stopped since the last write are remembered, and a write is made when they become many.
"""

from collections.abc import Callable

from quorate.consensus import Put, StoreError, unchanged
from quorate.core import sleep
from quorate.registry.records.keys import NEW_FENCES, OWNERS

from .activation import Surroundings

SPENT_LIMIT = 64
RETRY_S = 0.2


class Fences:
    """`owned()` is the fence of the ownership, and `raised` is called after each write."""

    __slots__ = ("_around", "_owned", "_raised", "_spent", "_writing", "_written")

    def __init__(self, around: Surroundings, owned: Callable[[], int], raised: Callable[[], None]) -> None:
        self._around = around
        self._owned = owned
        self._raised = raised
        self._written = 0  # the revision of the last write
        self._spent: dict[bytes, int] = {}  # by key: the fence under which it has run
        self._writing = False

    @property
    def present(self) -> int:
        """The fence for a start that `may_start` has allowed."""
        return max(self._written, self._owned())

    def may_start(self, key: bytes, created: int = 0) -> bool:
        """Whether a key may start now. If not, ask again when `raised` is called. `created` is the revision at which its name was added."""
        if max(self._spent.get(key, 0), created - 1) < self.present:
            return True
        self._begin_write()
        return False

    def stopped(self, key: bytes, fence: int) -> None:
        """The run of a key under this fence has ended, or has failed to begin."""
        if fence == self.present:
            self._spent[key] = fence

    def tidy(self) -> None:
        """Forget the keys that have stopped, if they are many."""
        if len(self._spent) > SPENT_LIMIT:
            self._begin_write()

    def _begin_write(self) -> None:
        if not self._writing:
            self._writing = True
            self._around.task(self._write())

    async def _write(self) -> None:
        around = self._around
        put = Put(NEW_FENCES + around.name, b"", around.session)
        try:
            while around.gate():
                fence = self._owned()
                try:
                    result = await around.groups.txn(
                        around.session, [unchanged(OWNERS + around.name, fence)], [put]
                    )
                except StoreError:
                    await sleep(around.clock, RETRY_S)
                    continue
                if result.succeeded:
                    self._written, self._spent = max(self._written, result.revision), {}
                elif fence == self._owned():
                    return  # the partition has moved; if its ownership is renewed instead, it begins again
                break
        finally:
            self._writing = False
        self._raised()
