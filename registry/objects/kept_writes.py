"""`KeptWrites`: fails a transaction that replaces what `take_over` has kept, and then writes to the former one.

A helper follows a replacement only when the transaction ends. Until then, it has the same object as a variable that holds a batch.
So the kind of change decides: working off what the state has given up is allowed, and any other write would be lost.
"""

from collections.abc import Callable, Mapping, Sized
from typing import Any
from weakref import ref

from quorate.registry.state.models.guard import Guard
from quorate.registry.state.models.records import attributes, shape_of
from quorate.registry.state.models.state import STATE, ModelState
from quorate.registry.state.models.table import Table, Use
from quorate.registry.state.models.unstorable import Unstorable

from .kept_references import KeptReferences

LOST = (
    "this message has replaced it, and then changed the former one, which take_over has kept. Read it from self.state again, "
    "or change it in place instead of replacing it. To change a batch only for your own use, copy it first"
)
_MISSING = object()


def _is_empty(value: object) -> bool:
    return value is None or (isinstance(value, Sized) and len(value) == 0)


class _KeptTable:
    """Observes the table that a field had when the transaction began."""

    def __init__(
        self, table: Table[Any, Any], field: str, own: ModelState, writes: Callable[[], bool]
    ) -> None:
        self.table = table
        self._field = field
        self._own = own
        self._writes = writes
        self._successor: ref[Table[Any, Any]] | None = None
        self._is_carried: Callable[[object], bool] = lambda _: False  # the successor began with this key
        self._written: set[object] = set()
        self._read: dict[object, Guard] = {}
        table._quorate_observers += (self,)

    def __call__(self, table: Table[Any, Any], key: object, use: Use) -> None:
        if self._own.has_table(table) or not self._writes():
            return
        self.note_successor()
        if use == "put":
            self._written.add(key)
        elif key in table and self._is_carried(key):
            if use == "delete":
                self._written.add(key)
            elif key not in self._read:
                self._watch_row(key)

    def _watch_row(self, key: object) -> None:
        """A change of a row that the successor shares is saved."""
        row = self.table._quorate_rows.get(key)
        new = None if self._successor is None else self._successor()
        if new is None or new.get(key) is not row:
            self._read[key] = Guard([row])

    def keys_to_clear(self, table: Table[Any, Any]) -> list[object]:
        if self._own.has_table(table) or not getattr(self._own.instance(), self._field, None):
            return []
        return list(table)

    def note_successor(self) -> None:
        new = getattr(self._own.instance(), self._field, None)
        if new is self.table or type(new) is not Table:
            return
        if self._successor is None or self._successor() is not new:
            self._successor = ref(new)
            self._is_carried = new._quorate_rows.has_as_of_now()

    def check(self) -> None:
        keys = [*self._written, *(key for key, guard in self._read.items() if guard.changed())]
        if not keys:
            return
        new = getattr(self._own.instance(), self._field, None)
        if isinstance(new, Mapping) and not self._own.has_table(self.table):
            former: Table[Any, Any] = Table(self.table._quorate_rows)
            if [former.get(key, _MISSING) for key in keys] != [new.get(key, _MISSING) for key in keys]:
                raise Unstorable(LOST).at(f"{STATE}.{self._field}")
        self._written.clear()
        for key in keys:
            self._read.pop(key, None)


class KeptWrites:
    """Those of one transaction. `writes` tells whether the running code belongs to it."""

    def __init__(self, kept: KeptReferences, own: ModelState, writes: Callable[[], bool]) -> None:
        self._kept = kept
        self._own = own
        self._writes = writes
        self._tables: dict[int, _KeptTable] = {}
        self._former: tuple[object, Guard] | None = None  # the kept instance, as it was replaced
        self._batches: set[int] = set()  # the ids in its fields that are empty in the new instance
        for _, field, root in kept.following:
            self._observe(field, root)

    def replaced(self, instance: object) -> None:
        """The state has gone on from this kept instance to another one."""
        new = self._own.instance()
        guard = Guard([instance], tables=False)
        guard.leave_out(Guard([new], tables=False).ids)
        self._former = instance, guard
        shape = shape_of(type(instance))
        assert shape is not None
        emptied = [
            value
            for name, value in attributes(instance, shape).items()
            if _is_empty(getattr(new, name, None))
        ]
        self._batches = Guard(emptied, tables=False).ids
        for field in self._own.roots():
            self._observe(field, getattr(instance, field, None))
        self.note_successors()

    def note_successors(self) -> None:
        """Call it at each `self.state`, so that a row which is put back from a batch does not count as carried over."""
        for one in self._tables.values():
            one.note_successor()

    def check(self) -> None:
        """Raises `EncodeError` if a write would be lost."""
        has_former = self._former is not None and self._kept.has(self._former[0])
        for one in self._tables.values():
            if has_former or self._kept.has(one.table):
                one.check()
        if has_former and self._former is not None:
            self._check_instance(*self._former)

    def close(self) -> None:
        for one in self._tables.values():
            one.table._quorate_remove_observer(one)

    def _check_instance(self, instance: object, guard: Guard) -> None:
        if not guard.changed():
            return
        unsaved = Guard([instance], tables=False).ids - Guard([self._own.instance()]).ids
        written = (guard.snapshot.changed_ids() - self._batches) | guard.snapshot.changed_ids(removals=False)
        if unsaved & written:
            raise Unstorable(LOST).at(STATE)

    def _observe(self, field: str, table: object) -> None:
        if type(table) is Table and id(table) not in self._tables:
            self._tables[id(table)] = _KeptTable(table, field, self._own, self._writes)
