"""The state of one object in memory, as the encoded parts that its store has.

<name>                    a value
<name>\\0<encoded key>     a row of a table
\\0<name>\\0<key>           a row of the library's table `\\0<name>`
\\0<key>                   a mark or a kept reply: a row of the library's table without a name
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Protocol

from quorate.core import slices
from quorate.durable.stores.buckets import REPLY
from quorate.durable.stores.hints import DUE, EXPIRY
from quorate.durable.stores.remains import MAIL
from quorate.registry.records.key_order import SortedKeys, position

AT_ONCE = 500  # parts that are handled in one turn of the loop
VERSION = b"\0version"
LIFE = b"\0life"  # the identity of a state, for streams that go on. It lasts until the state is deleted, or saved empty
FEW_ROWS = 250  # whose keys can be decoded in one turn of the loop
REMINDERS = b"\0reminder"  # a table
FORMER = b"\0former1"  # see `durable/way_back.py`; the digit is the version
IMPORTED = b"\0imported1"  # see `entities/lines.py`; it lasts as `LIFE` does
BOOKKEEPING = (DUE, EXPIRY, FORMER, IMPORTED, LIFE, MAIL + b"-from", REPLY)
"""Prefixes of what a rollback ignores."""
NO_ROWS: Mapping[bytes, bytes] = frozendict()

Changes = dict[bytes, bytes | None]  # None: the part does not exist


class Readable(Protocol):
    """Parts that can be read. A result is valid until the next change."""

    def get(self, part: bytes) -> bytes | None: ...

    def rows(self, name: bytes) -> Mapping[bytes, bytes]:
        """The rows of a table, by their encoded keys."""
        ...

    def in_order(self, name: bytes) -> Sequence[bytes]:
        """The encoded keys of a table: numbers, then strings, then tuples, then other types. The library's are sorted as bytes."""
        ...

    def names(self) -> list[bytes]:
        """The user's names that have a value or rows, sorted."""
        ...


class Parts:
    """See `Readable`. `values` and `tables` are the user's. No table is empty.

    An iteration cannot await a sort. So the keys of a user's large table are always kept in order.
    """

    __slots__ = ("_orders", "own_tables", "tables", "values")

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}
        self.tables: dict[bytes, dict[bytes, bytes]] = {}
        self.own_tables: dict[bytes, dict[bytes, bytes]] = {}
        self._orders: dict[bytes, SortedKeys] = {}  # of the tables that are large, or were iterated

    @classmethod
    async def of(cls, stored: Mapping[bytes, bytes]) -> "Parts":
        new = cls()
        async for some in slices(stored.items(), AT_ONCE):
            for part, data in some:
                new.set(part, data)
        return new

    def copy(self) -> "Parts":
        new = Parts()
        new.values.update(self.values)
        new.tables.update((name, rows.copy()) for name, rows in self.tables.items())
        new.own_tables.update((name, rows.copy()) for name, rows in self.own_tables.items())
        new._orders.update((name, order.copy()) for name, order in self._orders.items())
        return new

    def copy_of_table(self, name: bytes) -> "Parts":
        new = Parts()
        if name in self.tables:
            new.tables[name] = self.tables[name].copy()
        if name in self._orders:
            new._orders[name] = self._orders[name].copy()
        return new

    def get(self, part: bytes) -> bytes | None:
        if 0 not in part:
            return self.values.get(part)
        name, key = table_and_key(part)
        return self.rows(name).get(key)

    def rows(self, name: bytes) -> Mapping[bytes, bytes]:
        return self.tables.get(name) or self.own_tables.get(name, NO_ROWS)

    def in_order(self, name: bytes) -> SortedKeys:
        if (order := self._orders.get(name)) is None:
            order = SortedKeys(self.rows(name), position if name and name[0] else bytes)
            if order:
                self._orders[name] = order
        return order

    def names(self) -> list[bytes]:
        return sorted({*self.values, *self.tables})

    def all(self) -> list[bytes]:
        """The names of all parts, also the library's."""
        tables = (self.tables | self.own_tables).items()
        return [*self.values, *(b"%s\0%s" % (name, key) for name, rows in tables for key in rows)]

    def has_content(self) -> bool:
        """Whether the user has stored anything."""
        return bool(self.values or self.tables)

    def has_replies(self) -> bool:
        return any(row.startswith(REPLY[1:]) for row in self.rows(b""))

    def version(self) -> int | None:
        """The `state_version` that has written the state. None if nothing is stored, or only reminders."""
        if (data := self.get(VERSION)) is not None:
            return int(data)
        others = bool(self.own_tables)
        if others:
            rows = sum(len(rows) for name, rows in self.own_tables.items() if name != REMINDERS)
            others = rows > (self.get(DUE) is not None)
        return 0 if others or self.has_content() else None

    def set(self, part: bytes, data: bytes | None) -> bytes | None:
        """Change a part, and return what it was."""
        if 0 not in part:
            before = self.values.pop(part, None)
            if data is not None:
                self.values[part] = data
            return before
        name, key = table_and_key(part)
        tables = self.tables if part[0] else self.own_tables
        rows = tables.setdefault(name, {})
        before = rows.get(key)
        if data is None:
            rows.pop(key, None)
        else:
            rows[key] = data
        if not rows:
            del tables[name]
            self._orders.pop(name, None)
        elif (before is None) != (data is None):
            if name in self._orders:
                self._orders[name].change(key, added=before is None)
            elif part[0] and before is None and len(rows) > FEW_ROWS:
                self.in_order(name)
        return before


class EarlierParts:
    """Parts as they were before some changes. `before()` returns what the changed ones were. See `Readable`."""

    __slots__ = ("_before", "_live", "_parts")

    def __init__(self, parts: Parts, before: Callable[[], Changes]) -> None:
        self._parts, self._before = self._live = parts, before

    def freeze(self) -> None:
        """Read from a copy until `thaw`. Each read pays for all changes, so call this before making many."""
        if self._parts is self._live[0]:
            before = self._before().copy()
            self._parts, self._before = self._parts.copy(), lambda: before

    def thaw(self) -> None:
        self._parts, self._before = self._live

    def get(self, part: bytes) -> bytes | None:
        before = self._before()
        return before[part] if part in before else self._parts.get(part)

    def rows(self, name: bytes) -> Mapping[bytes, bytes]:
        rows, before = self._parts.rows(name), self._rows_before(name)
        return _EarlierRows(rows, before) if before else rows

    def in_order(self, name: bytes) -> Sequence[bytes]:
        if not (before := self._rows_before(name)):
            return self._parts.in_order(name)
        rows, order = self._parts.rows(name), self._parts.in_order(name).copy()
        for key, data in before.items():
            if (key in rows) == (data is None):
                order.change(key, added=data is not None)
        return order

    def names(self) -> list[bytes]:
        names = {*self._parts.names(), *(part.partition(b"\0")[0] for part in self._before() if part[0])}
        return sorted(name for name in names if self.get(name) is not None or self.rows(name))

    def _rows_before(self, name: bytes) -> Changes:
        rows = ((table_and_key(part), data) for part, data in self._before().items() if 0 in part)
        return {key: data for (table, key), data in rows if table == name}


class _EarlierRows(Mapping[bytes, bytes]):
    __slots__ = ("_before", "_rows")

    def __init__(self, rows: Mapping[bytes, bytes], before: Changes) -> None:
        self._rows = rows
        self._before = before

    def __getitem__(self, key: bytes) -> bytes:
        data = self._before[key] if key in self._before else self._rows[key]
        if data is None:
            raise KeyError(key)
        return data

    def __iter__(self) -> Iterator[bytes]:
        yield from (key for key in self._rows if key not in self._before)
        yield from (key for key, data in self._before.items() if data is not None)

    def __len__(self) -> int:
        rows = self._rows
        return len(rows) + sum((data is not None) - (key in rows) for key, data in self._before.items())


@lru_cache(maxsize=256)  # a change asks several times
def table_and_key(row: bytes) -> tuple[bytes, bytes]:
    """Split the name of a part that is a row. The digest in that of a kept reply may contain any byte."""
    end = 0 if row.startswith(REPLY) else max(row.find(0, 1), 0)
    return row[:end], row[end + 1 :]
