"""One long transaction on the log and the tables of states, for backups and copies. Nodes never use one."""

from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager
from typing import NamedTuple, Protocol, runtime_checkable

from .port import Row, SnapshotId
from .state_tables import StateTables

PAGE_ROWS = 1000
PAGE_BYTES = 1 << 20  # a page ends with the row that reaches this size


class Page(NamedTuple):
    """Some rows of the tables, in any order: (owner, fence), and (owner, key, part, value)."""

    fences: Sequence[tuple[bytes, str]] = ()
    parts: Sequence[tuple[bytes, bytes, bytes, bytes]] = ()


Pages = AsyncIterator[Page]


class Bulk(Protocol):
    """All reads are of one moment. Nothing is stored unless `commit` returns True."""

    async def rows_from(self, n: int) -> Sequence[Row]:
        """The log from this row on."""
        ...

    def pages(self) -> Pages: ...

    async def insert(self, page: Page) -> None: ...

    async def commit(self, era: int, snapshot: SnapshotId) -> bool:
        """Record the first snapshot of the log too. Returns False if there is one, or the head has another era."""
        ...


@runtime_checkable
class HasBulk(Protocol):
    """A `LogDatabase` that can have tables of states."""

    state_tables: StateTables

    def bulk(self, *, writes: bool) -> AbstractAsyncContextManager[Bulk]:
        """Begin a transaction, after `open`. Its errors leave the block as `DatabaseProblem`."""
        ...
