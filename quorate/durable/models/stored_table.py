"""Connects a `Table` field with the parts of its state: it loads rows, and knows which of them may have changed.

A row stays in memory while it has unsaved changes, or the program refers to it. So a kept row can still be changed.
"""

from collections.abc import Callable, Mapping, Sequence
from copy import copy
from typing import Any

from quorate.core import DecodeError
from quorate.durable.transactions.parts import Parts, Readable
from quorate.registry.records.keys import decode_name

from .flattener import flatten
from .layout import Layout
from .lenient import Overrule
from .originals import Originals, Row, RowPlace
from .owners import OWNED, disown
from .reach import private_copy
from .rows import encode_key
from .schema import Schema
from .snapshot import Snapshot
from .unknown import UnknownFields
from .unstorable import Unstorable
from .validator import unreadable

MANY_ROWS, MANY_STEPS = 200, 50  # so many rows that stay for so many comparisons get a warning


class StoredTable:
    """The `Source` of one field's `Rows`."""

    __slots__ = (
        "_earlier",
        "_field",
        "_keys",
        "_layout",
        "_on_load",
        "_originals",
        "_overrule",
        "_parts",
        "_unknown",
        "is_live",
        "known",
        "name",
        "path",
        "pinned",
        "validate",
    )

    def __init__(
        self,
        schema: Schema,
        field: str,
        name: bytes,
        parts: Readable,
        layout: Layout,
        unknown: UnknownFields,
        overrule: Overrule,
        originals: Originals,
    ) -> None:
        self.name = name
        self.path = f"self.state.{field}"
        self.validate = schema.rows[field]
        self.known: dict[bytes, Row] = {}
        # The rows that keep their objects while a mark is open. Only those in `known` are compared.
        self.pinned: dict[bytes, Row] = {}
        self._earlier: Mapping[bytes, Row] | None = None  # what was known when it was frozen
        self._field, self._originals = field, originals
        self._on_load: Callable[[RowPlace, Row], None] | None = None
        self.is_live = True
        self._keys = schema.keys[field]
        self._parts = parts
        self._layout = layout
        self._unknown = unknown
        self._overrule = overrule

    def frozen(self, *, undone: bool) -> "StoredTable":
        """A source that keeps the rows as they are stored now."""
        assert isinstance(self._parts, Parts)
        new = copy(self)
        new._parts, new.known, new.is_live = self._parts.copy_of_table(self.name), {}, False
        new.pinned, new._on_load = {}, None if undone else self._originals.late_adder()
        new._earlier = self.known | self.pinned
        return new

    def accept(self, key: bytes, row: Row | None) -> None:
        """Take a change, or a deletion, that an undo may take back."""
        former = self.exchange(key, row)
        if self._originals:
            self._originals.add((self._field, key), former)

    def exchange(self, key: bytes, row: Row | None) -> Row | None:
        """Returns the row that was in memory."""
        former = self.known.pop(key, self.pinned.pop(key, None))
        if row is not None:
            self.known[key] = row
            if self._originals:
                self.pin(key)
        return former

    def pin(self, key: bytes) -> None:
        """An undo cannot restore the inside of an opaque object, so such a row has to be loaded again."""
        if not (row := self.known[key]).snapshot.opaque:
            self.pinned[key] = row

    def snapshot_of(self, encoded: bytes) -> Snapshot | None:
        row = self.known.get(encoded) or (self._earlier or {}).get(encoded)
        return None if row is None else row.snapshot

    def check(self) -> None:
        """Raises `DecodeError` if the field was stored as something else. Each lookup would miss, in silence."""
        if (data := self._parts.get(self.name)) is not None:
            raise unreadable(
                self.path, f"it is one value ({type(self._layout.decode(data)).__name__}), not rows"
            )
        if rows := self.stored():
            self.key(next(iter(rows)))

    def path_of(self, encoded: bytes) -> str:
        return f"{self.path}[{decode_name(encoded)!r:.100}]"

    def stored(self) -> Mapping[bytes, bytes]:
        return self._parts.rows(self.name)

    def in_order(self) -> Sequence[bytes]:
        return self._parts.in_order(self.name)

    def key(self, encoded: bytes) -> Any:
        try:
            return self._loaded_key(encoded, self._overrule)
        except Unstorable as error:
            raise unreadable(f"key of {self.path_of(encoded)}", error) from None

    def admit(self, key: object, encoded: bytes) -> Any:
        try:
            loaded = self._loaded_key(encoded)
        except Unstorable as error:
            raise Unstorable(f"its key is invalid: {error}").at(self.path_of(encoded)) from None
        if loaded != key:
            raise Unstorable(
                f"its key would be loaded as {loaded!r:.100}. Use a key of the declared type"
            ).at(self.path_of(encoded))
        return loaded

    def row(self, encoded: bytes) -> Any:
        data = self.stored()[encoded]
        if encoded in self.pinned and (row := self.pinned[encoded]).stored == data:
            self.known[encoded] = row
            return row.snapshot.value
        try:
            value = self.validate(plain := self._layout.decode(data), self._overrule)
            if supplied := self._unknown.collect(plain, value):
                value = private_copy(value, self._unknown)  # a default factory may return a constant
            self.known[encoded] = Row(flatten(value, self._unknown)[1], data, supplied)
        except (Unstorable, DecodeError) as error:
            raise unreadable(self.path_of(encoded) + getattr(error, "path", ""), error) from error.__cause__
        if self._on_load is not None:
            self._on_load((self._field, encoded), self.known[encoded])
        return value

    def drop_unneeded(self, touched: dict[bytes, Any], keys: Sequence[bytes]) -> None:
        """See `Source`. A row with unknown fields stays, so that the commit can warn if a copy replaces it."""
        for key in keys:
            if (row := self.known.get(key)) is None or row.supplied or key not in touched:
                continue
            snapshot = row.snapshot
            # References come first, because a thread may change a row and let go of it between the two checks.
            if (
                not self.is_held(key, row, also_value=1)
                and snapshot.matches(touched[key])
                and not any(names for _, names in snapshot.census)
            ):
                del self.known[key], touched[key]

    def count_step(self) -> None:
        """Note that the rows in memory will be compared again. A loop that keeps many takes quadratic time."""
        if len(self.known) < MANY_ROWS:
            return
        for row in self.known.values():
            row.steps += 1
        if sum(row.steps >= MANY_STEPS for row in self.known.values()) >= MANY_ROWS:
            self._unknown.warn_once(
                self.path,
                f"keeps many rows in use: {len(self.known):,} rows of {self.path} are compared again at each call, yield and "
                "transaction, which is slow. Keep their keys instead, as in `for key in list(table)` or `sorted(table, key=...)`, "
                "and read each row when it is needed. In a loop of calls, `await quorate.commit()` releases the rows that were read",
            )

    def keep_held(self) -> dict[bytes, Any]:
        """Drop the rows that the program has no reference to, and return the others."""
        known, self.known = self.known, {}
        for key, row in known.items():
            if self.is_held(key, row):
                self.known[key] = row
            elif id(row.snapshot.value) in OWNED:
                disown(row.snapshot.objects())
        self.count_step()
        return {key: row.snapshot.value for key, row in self.known.items()}

    def is_held(self, key: bytes, row: Row, also_value: int = 0) -> bool:
        """See `Snapshot.is_held`."""
        beside = (
            self._originals.sharing_with((self._field, key), row) if self._originals and self.is_live else ()
        )
        return row.snapshot.is_held(self._unknown.by_id, also_value, beside=beside)

    def _loaded_key(self, encoded: bytes, overrule: Overrule | None = None) -> Any:
        key = self._keys(plain := decode_name(encoded), overrule)
        if key is not plain and encode_key(key) != encoded:
            raise Unstorable(f"the declared type makes it {key!r:.100}, which is another key")
        return key
