"""`AssignedTable`: what `self.state` shows of a dict that was assigned to a `Table` field, until the next commit.

A commit compares the rows that the program can still reach. Reference counts do not tell a loop over the keys of a dict, which
reaches no row, from a variable, which reaches all. A loop over this table refers to the dict, and a variable to the table.
"""

from collections.abc import Iterator
from typing import Any

from .table import Table


class AssignedTable(Table[Any, Any]):
    """Nothing else may refer to `rows`. They are neither copied nor checked, because the commit does that in slices."""

    __slots__ = ("_rows",)

    def __init__(self, rows: dict[Any, Any]) -> None:
        self._rows = rows

    def __getitem__(self, key: Any) -> Any:
        return self._rows[key]

    def __setitem__(self, key: Any, value: Any) -> None:
        self._rows[key] = value

    def __delitem__(self, key: Any) -> None:
        del self._rows[key]

    def __contains__(self, key: object) -> bool:
        return key in self._rows

    def __iter__(self) -> Iterator[Any]:
        return iter(self._rows)

    def __reversed__(self) -> Iterator[Any]:
        return reversed(self._rows.keys())

    def __len__(self) -> int:
        return len(self._rows)

    def popitem(self) -> tuple[Any, Any]:
        return self._rows.popitem()

    def clear(self) -> None:
        self._rows.clear()


def drop_rows(mapping: object) -> None:
    """Take the rows out of an assigned table that the program has let go of. Its keys stay, for the loops that are under way."""
    if isinstance(mapping, Table) and type(mapping) in (Table, AssignedTable):
        for key in mapping:
            mapping[key] = None
