"""`Guard`: notices whether some code changes a state that may have unsaved changes already."""

from collections import deque
from collections.abc import Callable, Collection
from enum import Enum
from typing import Any

from .assigned import AssignedRows
from .records import ATOMS, attributes, shape_of
from .snapshot import Snapshot
from .table import Table


class Guard:
    """It covers all that can be reached from `values`. They need not be valid, because their transaction is midway."""

    def __init__(self, values: list[Any]) -> None:
        self._snapshot = Snapshot(None)
        self._tables: dict[int, Callable[[Collection[int]], bool]] = {}
        seen: set[int] = set()
        while values:
            if (
                type(value := values.pop()) not in ATOMS
                and id(value) not in seen
                and not isinstance(value, Enum)
            ):
                seen.add(id(value))
                values += self._cover(value)
        self._snapshot.take()

    def leave_out(self, ids: set[int]) -> None:
        self._snapshot = self._snapshot.without(ids)
        self._tables = {key: changed for key, changed in self._tables.items() if key not in ids}

    def changed(self, free: Collection[int] = ()) -> bool:
        """The objects with the ids in `free` do not count."""
        if not self._snapshot.is_intact() and (not free or self._snapshot.changed_ids().difference(free)):
            return True
        return any(changed(free) for key, changed in self._tables.items() if key not in free)

    def _cover(self, value: Any) -> list[Any]:
        """Returns its members."""
        if (shape := shape_of(type(value))) is not None:
            self._snapshot.slotted.append(value)
            return list(attributes(value, shape).values())
        if isinstance(value, dict):
            self._snapshot.dicts.append(value)
            return list(value.values())
        if isinstance(value, list | deque | set | tuple):
            self._snapshot.sequences.append(value)
            return list(value)
        if type(value) is not Table:
            return []
        if isinstance(rows := value._quorate_rows, AssignedRows):
            return [rows.mapping]
        self._tables[id(value)] = rows.guard()
        return list(rows.touched.values())
