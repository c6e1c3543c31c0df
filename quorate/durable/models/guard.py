"""`Guard`: notices whether some code changes a state that may have unsaved changes already."""

from collections import deque
from enum import Enum
from typing import Any

from .assigned import AssignedRows
from .records import ATOMS, attributes, shape_of
from .rows import Rows, Version
from .snapshot import Snapshot
from .table import Table


class Guard:
    """It covers all that can be reached from `values`. They need not be valid, because their transaction is midway."""

    def __init__(self, values: list[Any]) -> None:
        self.snapshot = Snapshot(None)
        self._tables: dict[int, tuple[Rows, Version]] = {}
        self.ids: set[int] = set()  # of all that was reached
        while values:
            if (
                type(value := values.pop()) not in ATOMS
                and id(value) not in self.ids
                and not isinstance(value, Enum)
            ):
                self.ids.add(id(value))
                values += self._cover(value)
        self.snapshot.take()

    def changed(self) -> bool:
        return not self.snapshot.is_intact() or any(
            rows.changed_since(version) for rows, version in self._tables.values()
        )

    def _cover(self, value: Any) -> list[Any]:
        """Returns its members."""
        if (shape := shape_of(type(value))) is not None:
            self.snapshot.slotted.append(value)
            return list(attributes(value, shape).values())
        if isinstance(value, dict) or type(value) is frozendict:
            self.snapshot.dicts.append(value)
            return list(value.values())
        if isinstance(value, list | deque | set | tuple):
            self.snapshot.sequences.append(value)
            return list(value)
        if type(value) is not Table:
            return []
        if isinstance(rows := value._quorate_rows, AssignedRows):
            return [rows.mapping]
        self._tables[id(value)] = rows, rows.version()
        return list(rows.touched.values())
