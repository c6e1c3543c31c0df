"""`AssignedRows`: shows a dict that was assigned to a `Table` field as a table, until the next commit.

The dict keeps the rows, so the program may use either of them. A loop over the table's keys does not refer to the dict. So after
a commit, such a loop keeps no row in memory.
"""

from collections.abc import Iterable, Iterator
from itertools import filterfalse
from typing import Any

from .rows import Rows


class AssignedRows(Rows):
    """The keys are encoded only when their order is needed, because the commit does that in slices."""

    __slots__ = ("_keys", "_sorted", "mapping")

    def __init__(self, mapping: dict[Any, Any]) -> None:
        super().__init__()
        self.mapping = mapping
        self._sorted = Rows()
        self._keys: dict[Any, None] = {}  # of `_sorted`

    def count(self) -> int:
        return len(self.mapping)

    def has(self, key: object) -> bool:
        return key in self.mapping

    def get(self, key: object) -> Any:
        return self.mapping[key]

    def put(self, key: object, row: object) -> None:
        self.mapping[key] = row

    def delete(self, key: object) -> None:
        del self.mapping[key]
        if key in self._keys:
            self._drop(key)

    def clear(self) -> None:
        self.mapping.clear()
        self.sorted()

    def in_order(self, *, backwards: bool) -> Iterator[Any]:
        return self.sorted().in_order(backwards=backwards)

    def prepare(self, items: Iterable[tuple[Any, Any]]) -> None:
        for key, row in items:
            self._sorted.put(key, row)
            self._keys[key] = None

    def sorted(self) -> Rows:
        """Ordinary rows with the keys of the dict. Only the rows that were prepared are up to date."""
        for key in list(filterfalse(self.mapping.__contains__, self._keys)):
            self._drop(key)
        self.prepare((key, None) for key in filterfalse(self._keys.__contains__, self.mapping))
        return self._sorted

    def _drop(self, key: object) -> None:
        del self._keys[key]
        self._sorted.delete(key)
