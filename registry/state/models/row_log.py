"""`RowLog`: what a large table of a template had when it was assigned.

Copying all rows would hold up the loop, and so would a reference to them, because a commit takes only unused rows in slices.
So a row is copied when the program first uses its key.
"""

from typing import Any
from weakref import ref

from .copies import detached
from .rows import encode_key
from .sharing import members_of
from .table import Table, Use

_MISSING = object()


def _is_equal(row: Any, copied: Any) -> bool:
    """The `==` of a record may leave fields out, or compare identities."""
    now, then = members_of(row), members_of(copied)
    if type(row) is not type(copied):
        return False
    if now is None or then is None or isinstance(row, set):
        return row is copied or bool(row == copied)
    return list(now) == list(then) and all(map(_is_equal, now.values(), then.values(), strict=False))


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
        for key, row in list(self._before.values()):
            if row is _MISSING:
                original.pop(key, None)
            elif not _is_equal(original.get(key, _MISSING), row):
                original[key] = row
        return original

    def end(self) -> None:
        if (table := self.table()) is not None:
            table._quorate_remove_observer(self)


def log_of(value: object) -> RowLog | None:
    observers = value._quorate_observers if type(value) is Table else ()
    return next((one for one in observers if isinstance(one, RowLog)), None)
