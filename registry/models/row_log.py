"""`RowLog`: what a large table of a template had when it was assigned.

Copying all rows would hold up the loop, and so would a reference to them, because a commit takes only unused rows in slices.
So a row is copied when the program first uses its key.
"""

from typing import Any
from weakref import ref

from .copies import detached
from .rows import encode_key
from .table import Table, Use

_MISSING = object()


class RowLog:
    __slots__ = ("_before", "table")

    def __init__(self, table: Table[Any, Any]) -> None:
        self.table = ref(table)
        self._before: dict[bytes, tuple[object, object]] = {}  # keys and rows, by the encoded keys
        table._quorate_observers += (self,)

    def __call__(self, table: Table[Any, Any], key: object, _: Use) -> None:
        rows, encoded = table._quorate_rows, encode_key(key)
        if encoded not in self._before:
            self._before[encoded] = key, detached(rows.get(key)) if rows.has(key) else _MISSING

    def keys_to_clear(self, table: Table[Any, Any]) -> list[object]:
        return list(table)

    def original(self, table: Table[Any, Any]) -> Table[Any, Any]:
        """A shallow copy of the table as it was assigned."""
        original: Table[Any, Any] = Table(table._quorate_rows).copy()
        self._undo(original)
        return original

    def end(self) -> None:
        if (table := self.table()) is not None:
            table._quorate_remove_observer(self)

    def restore(self) -> None:
        """Ends the log. A table that has stayed in the state keeps its changes."""
        if (table := self.table()) is not None:
            table._quorate_remove_observer(self)
            rows = table._quorate_rows
            if not rows.is_connected():
                watcher, rows.watcher = rows.watcher, None
                self._undo(Table(rows))
                rows.watcher = watcher

    def _undo(self, table: Table[Any, Any]) -> None:
        for key, row in list(self._before.values()):
            if row is _MISSING:
                table.pop(key, None)
            else:
                table[key] = row


def log_of(value: object) -> RowLog | None:
    observers = value._quorate_observers if type(value) is Table else ()
    return next((one for one in observers if isinstance(one, RowLog)), None)
