"""`Former`: the tables, instances and values that were replaced, for as long as the program keeps them.

Code that still takes one for the state would lose its writes. So a later transaction that assigns a row of such a table,
or a field of such an instance, fails, and its changes are taken back.
Any other change gives a notice.

A program may swap a batch out on purpose, and work it off, so changes of a batch give only advice. These count as batches:
the former value of a field or row, and what the replacing transaction changes or puts into an attribute of the object. The latter may also be assigned to.

An assignment needs a reference to the table or instance itself. So no result depends on when an unused one is dropped.
"""

import sys
from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol
from weakref import ref

from quorate.core.runtime.safe_logger import ADVICE, NOTICE

from .guard import Guard
from .records import ATOMS
from .remembered import REMEMBERED
from .rows import Rows
from .snapshot import Snapshot
from .table import Table
from .unstorable import Unstorable

CURE = (
    "Read it from self.state again, instead of keeping it. To change it only for your own use, copy it first"
)
REPLACED = f"has changed the former {{}}, which it had replaced, so that change is not saved. {CURE}"
STALE = f"it was replaced earlier, and has now been changed through a reference to the former one. {CURE}"


class Warn(Protocol):
    def __call__(self, text: str, /, *, loss: bool = False) -> None:
        """With `loss`, the text tells of data that was lost or counts twice."""


@dataclass(slots=True)
class _Replaced:
    path: str
    instance: object = None  # or the value of a field or row
    table: "ref[Table[Any, Any]] | None" = None  # weak, because it would keep its rows in use
    guard: Guard | None = None
    is_recent: bool = True  # the open transaction has replaced it
    is_batch: bool = (
        False  # the program has taken it out of the state to work it off, so its changes are no loss
    )
    fields: Snapshot | None = None  # of the instance
    has_put: bool = False  # the open transaction has assigned a row

    def value(self) -> object:
        """None if the program has let go of it."""
        if self.table is not None:
            return self.table()
        # The library's references are this object, the argument, the guard, and two in `fields`.
        own = 2 + (self.guard is not None) + 2 * (self.fields is not None)
        own += REMEMBERED.references[id(self.instance)]
        return self.instance if sys.getrefcount(self.instance) > own else None

    def was_assigned_to(self) -> bool:
        """Whether a transaction after the replacing one has assigned a row or a field."""
        if self.is_recent or self.is_batch:
            return False
        return self.has_put if self.fields is None else not self.fields.is_intact()

    def warning(self) -> str:
        return REPLACED + (ADVICE if self.is_batch or self.is_recent else NOTICE)

    def changed(self, free: Collection[int]) -> bool:
        return self.has_put or (self.guard is not None and self.guard.changed(free))

    def watch(self, value: object, live: set[int]) -> None:
        self.guard = Guard([value])
        self.guard.leave_out(live)
        if self.fields is not None:
            self.fields = Snapshot.of_record(value)


class Former(dict[int, _Replaced]):
    """By their ids. In each method, `live` has the ids of the objects in the state.

    `writes` tells whether the running code belongs to the open transaction.
    """

    __slots__ = ("_warn", "_writes")

    def __init__(self, warn: Warn, writes: Callable[[], bool]) -> None:
        super().__init__()
        self._warn = warn
        self._writes = writes

    def add_table(self, table: Table[Any, Any], path: str) -> None:
        self[id(table)] = _Replaced(path, table=ref(table))
        table._quorate_rows.watcher = partial(self._on_write, id(table), path)

    def add_instance(self, instance: object, path: str, live: set[int]) -> None:
        self[id(instance)] = _Replaced(path, instance, fields=Snapshot.of_record(instance))
        self[id(instance)].watch(instance, live)

    def add_value(self, snapshot: Snapshot, path: str) -> None:
        """The former value of a field or row."""
        # The library's references are two in the snapshot, and the argument.
        if type(snapshot.value) not in ATOMS and sys.getrefcount(snapshot.value) > 3 and snapshot.objects():
            self.setdefault(id(snapshot.value), _Replaced(path, snapshot.value, is_batch=True))

    def is_recent(self, value: object) -> bool:
        return id(value) in self and self[id(value)].is_recent and self[id(value)].instance is value

    def mark_batches(self, ids: set[int]) -> None:
        """The open transaction has put these objects into attributes."""
        for key in ids & self.keys():
            self[key].is_batch |= self[key].is_recent

    def changed_ids(self, live: set[int]) -> set[int]:
        return {key for key, one in self.items() if one.changed(live)}

    def accept(self, ids: set[int], live: set[int]) -> None:
        """These were changed outside of a transaction, where the program does not take them for the state."""
        for key in ids:
            if (value := self[key].value()) is None:
                del self[key]
            else:
                self[key].watch(value, live)

    def check(self, instance: object, live: set[int]) -> None:
        """Raises `EncodeError` if the open transaction has made an assignment that would be lost."""
        for key, one in self.items():
            if not one.was_assigned_to():
                continue
            if key not in live and key not in Guard([instance]).ids:
                raise Unstorable(STALE).at(one.path)
            one.has_put = False

    def undo(self, live: set[int]) -> None:
        """Without this, a second attempt might find its change made, and succeed."""
        for key, one in self.items():
            if one.was_assigned_to() and key not in live:
                one.has_put = False
                if one.guard is not None:
                    one.guard.restore(live)

    def ended(self, live: set[int]) -> None:
        paths: dict[tuple[str, bool], str] = {}  # by warning, and whether it tells of a loss
        for key in list(self):
            one = self.pop(key)
            if id(value := one.value()) in live:
                continue
            if one.changed(live):
                paths[one.warning(), not one.is_batch] = one.path
            if value is None:
                continue
            if one.is_recent or one.changed(()):
                one.watch(value, live)
            elif one.guard is not None:
                one.guard.leave_out(live)
            one.is_recent = one.has_put = False
            self[key] = one
        for (warning, is_loss), path in paths.items():
            self._warn(warning.format(path), loss=is_loss)

    def _on_write(self, key: int, path: str, rows: Rows, puts: bool) -> None:
        if not puts or rows.is_connected() or key not in self:
            return
        if not self[key].is_recent and self._writes():
            self[key].has_put = True
        else:
            self._warn(self[key].warning().format(path), loss=not self[key].is_batch)
