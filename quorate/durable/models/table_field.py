"""The `Table` fields of a state, and what an assignment to one does.

A field keeps its `StoredTable`. At a commit, the assigned table is connected to that, and the former table goes on with a copy of
the encoded rows. So both keep their contents, and the rows of the former one are not decoded.

A table that the program has made may be a constant. So when the transaction ends, the field goes on with a copy.
"""

import sys
from collections.abc import Iterator, Mapping
from itertools import islice
from threading import RLock
from typing import Any, NamedTuple
from weakref import ref

from .assigned import AssignedRows
from .outdated import Outdated, Why
from .owners import OWNED, Owner, disown
from .records import Shape, assign
from .rows import Rows
from .snapshot import Snapshot, ids_in
from .stored_table import StoredTable
from .table import Keeper, Table
from .unstorable import Unstorable


class TableField(NamedTuple):
    table: Table[Any, Any]
    rows: Rows
    source: StoredTable


class Assignments(NamedTuple):
    """Which tables the fields had. The references are weak, because a replaced table would keep its rows in use."""

    tables: dict[str, "ref[Table[Any, Any]]"]
    assigned: dict[str, str]
    new_keys: dict[str, set[bytes]]


class TableFields(dict[str, TableField]):
    """By the names of the fields.

    `assigned` has the fields that the open transaction has assigned, each with the field whose table it shows. That is another one
    if two fields share a table. The second then has a hidden table, which takes the shared rows at each commit.
    """

    __slots__ = ("_keeper", "_lock", "_new_keys", "_outdated", "_owner", "_shape", "assigned", "given")

    def __init__(
        self, shape: Shape, lock: "RLock", outdated: Outdated, owner: Owner | None, keeper: Keeper
    ) -> None:
        super().__init__()
        self._shape, self._lock, self._outdated, self._owner = shape, lock, outdated, owner
        self._keeper = None if owner is None else ref(keeper)
        self.assigned: dict[str, str] = {}
        self.given: list[ref[Table[Any, Any]]] = []  # the program's tables that the transaction has connected
        # By field. They are keys, because an unused row may be dropped, and be loaded as another object.
        self._new_keys: dict[str, set[bytes]] = {}

    def new_table(self, rows: Rows) -> Table[Any, Any]:
        table: Table[Any, Any] = Table(rows)
        self.keep(table)
        return table

    def keep(self, table: Table[Any, Any]) -> None:
        """From now on, it can be changed only while a field has it."""
        table._quorate_keeper = self._keeper

    def shown(self, name: str) -> Table[Any, Any]:
        return self[self.assigned.get(name, name)].table

    def wrap(self, instance: object, mapping: Mapping[Any, Any]) -> None:
        """Replace an assigned mapping by a table, in all fields that have it."""
        table: Table[Any, Any] = Table(AssignedRows(mapping) if isinstance(mapping, dict) else mapping)
        for name, field in self.items():
            if getattr(instance, name, None) is mapping:
                assign(instance, self._shape, name, table)
                self.take(mapping, name)
                if not isinstance(mapping, dict):
                    self._outdated.add([(Snapshot.of_mapping(mapping), field.source.path)], Why.COPIED)

    def convert(self, instance: object, name: str, at_once: int | None = None) -> Iterator[None]:
        """Turn what was assigned to a field into an ordinary table, in steps. It gives up if other code changes that meanwhile."""
        new = getattr(instance, name, None)
        if not isinstance(new, Mapping):
            raise Unstorable(
                f"its type is {type(new).__qualname__}. Assign quorate.Table({{key: row}}), or call clear()"
            ).at(self[name].source.path)
        own = any(new is one.table for one in self.values())
        if type(new) is not Table or (new._quorate_rows.is_connected() and not own):
            self.wrap(instance, new)
        table: Any = getattr(instance, name)
        if not isinstance(rows := table._quorate_rows, AssignedRows):
            return
        snapshot, items = Snapshot.of_mapping(rows.mapping), iter(dict(rows.mapping).items())
        while some := list(islice(items, at_once)):
            rows.prepare(some)
            yield
            if table._quorate_rows is not rows:
                return
        unmoved = getattr(instance, name, None) is table
        if unmoved and snapshot.is_intact():
            table._quorate_rows = rows.sorted()
            self._outdated.add([(snapshot, self[name].source.path)], Why.COPIED)

    def adopt(self, instance: object) -> None:
        """Connect the assigned tables to their fields. All are read first, because two may be swapped, and reading may fail."""
        names = [name for name, one in self.items() if getattr(instance, name, None) is not one.table]
        owners = {id(one.table): name for name, one in self.items() if name not in names}
        found = []
        for name in names:
            list(self.convert(instance, name))
            owner = owners.setdefault(id(table := getattr(instance, name)), name)
            table = table if owner == name else table.copy()
            found.append((name, owner, table, table._quorate_rows.load_all()))
        own = {
            id(row.snapshot.value)
            for name, one in self.items()
            for key, row in one.source.known.items()
            if key not in self._new_keys.get(name, ())
        }
        for name, _, table, _ in found:
            self.take(table, name)
            rows = {}
            if id(table) in OWNED:
                self.given.append(ref(table))
                rows = table._quorate_rows.touched
            self._new_keys[name] = {key for key, row in rows.items() if id(row) not in own}
        self._outdated.readmit(set(owners))
        self._disconnect(names)
        for name in names:
            for key in self[name].source.known:
                self[name].source.pin(key)
        for name, owner, table, keys in found:
            self._connect(name, table).replace_stored(keys)
            self.assigned[name] = owner

    def assignments(self) -> Assignments:
        return Assignments(
            {name: ref(one.table) for name, one in self.items()}, self.assigned.copy(), self._new_keys.copy()
        )

    def restore(self, earlier: Assignments) -> None:
        """Call it before the parts are undone, so that the assigned tables keep their rows."""
        former = {name: table() for name, table in earlier.tables.items() if table() is not self[name].table}
        self._disconnect(list(former), undone=True)
        for name, table in former.items():
            self._connect(name, Table() if table is None else table).start_from({})
        self.assigned = earlier.assigned.copy()
        self._new_keys = earlier.new_keys.copy()

    def take_new_ids(self) -> set[int]:
        """Those of the objects in the rows that came into the state with an assigned table. Call `end` first."""
        new_keys, self._new_keys = self._new_keys, {}
        return ids_in(
            row.snapshot
            for name, keys in new_keys.items()
            for key, row in self[name].source.known.items()
            if key in keys
        )

    def end(self, instance: object) -> None:
        """Give each assigned field a table of its own."""
        assigned, self.assigned = self.assigned, {}
        for name in assigned:
            assign(instance, self._shape, name, self[name].table)
        for name in [name for name in assigned if id(self[name].table) in OWNED]:
            # The library's references are the field, the instance, `OWNED`, and the argument.
            if sys.getrefcount(self[name].table) <= 4:
                disown([self[name].table])
                continue
            table, rows, source = self[name]
            table._quorate_rows, table._quorate_keeper = Table(rows).copy()._quorate_rows, None
            self[name] = TableField(self.new_table(rows), rows, source)
            assign(instance, self._shape, name, self[name].table)
            self._outdated.add([(Snapshot.of_mapping(table), source.path)], Why.COPIED)
        while self.given:
            self._detach(self.given.pop())

    def _detach(self, given: "ref[Table[Any, Any]]") -> None:
        """A table that has left its field again leads to the whole object, which `OWNED` would keep for ever."""
        if (table := given()) is None or table._quorate_keeper is None or table._quorate_rows.is_connected():
            return
        if sys.getrefcount(given()) <= 3:  # the variable, `OWNED`, and the argument
            disown([table])
        else:
            table._quorate_rows = Table(table._quorate_rows).copy()._quorate_rows

    def take(self, mapping: object, name: str) -> None:
        """Become the owner of what was assigned to a field, unless the state has made it."""
        is_own = (
            type(mapping) is Table and mapping._quorate_keeper is self._keeper and id(mapping) not in OWNED
        )
        if self._owner is not None and not is_own:
            self._owner.take([mapping], self[name].source.path)

    def _disconnect(self, names: list[str], *, undone: bool = False) -> None:
        for name in names:
            _, rows, source = self[name]
            for key in source.pinned.keys() - rows.touched.keys() - rows.deleted.keys():
                rows.touched[key] = source.pinned[key].snapshot.value
            rows.read_from(source.frozen(undone=undone), self._lock)

    def _connect(self, name: str, table: Table[Any, Any]) -> Rows:
        rows, source = table._quorate_rows, self[name].source
        rows.read_from(source, self._lock)
        self.keep(table)
        self[name] = TableField(table, rows, source)
        return rows
