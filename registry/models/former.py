"""`Former`: the tables and instances that were replaced, for as long as the program keeps them.

They are the program's own. But a transaction that changes one may take it for the state, so that gives a warning. Only the
transaction that swaps a table out may drain it.
"""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any
from weakref import ref

from .guard import Guard
from .table import Table

REPLACED = (
    "has changed the former {}, which it had replaced, so that change is not saved. Read it from self.state "
    "again, instead of keeping it. To change it only for your own use, copy it first [advice]"
)


@dataclass(slots=True)
class _Replaced:
    path: str
    instance: object = None
    table: "ref[Table[Any, Any]] | None" = None  # weak, because it would keep its rows in use
    guard: Guard | None = None

    def value(self) -> object:
        """None if the program has let go of it."""
        if self.table is not None:
            return self.table()
        return (
            self.instance if sys.getrefcount(self.instance) > 3 else None
        )  # also the guard and the argument


class Former(dict[int, _Replaced]):
    """By their ids."""

    __slots__ = ()

    def add_table(self, table: Table[Any, Any], path: str) -> None:
        self[id(table)] = _Replaced(path, table=ref(table))

    def add_instance(self, instance: object, path: str, live: set[int]) -> None:
        self[id(instance)] = _Replaced(path, instance, guard=(guard := Guard([instance])))
        guard.leave_out(live)

    def began(self, live: set[int]) -> None:
        """What the program changes between transactions, it does not take for the state."""
        for key, one in list(self.items()):
            if one.guard is not None and one.guard.changed(live):
                del self[key]

    def ended(self, live: set[int], warn: Callable[[str], None]) -> None:
        """`live` has the ids of the objects in the state."""
        path = None
        for key in list(self):
            one = self.pop(key)
            if id(value := one.value()) in live:
                continue
            if one.guard is not None and one.guard.changed(live):
                path = one.path
            elif value is not None:
                one.guard = one.guard or Guard([value])
                one.guard.leave_out(live)
                self[key] = one
        if path is not None:
            warn(REPLACED.format(path))
