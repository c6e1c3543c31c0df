"""`Memory`: what a `ModelState` has in memory. The modules that load, save and undo a state all work on it."""

from collections.abc import Callable
from dataclasses import dataclass
from threading import RLock
from typing import Any, NamedTuple

from quorate.core import Codec
from quorate.durable.transactions.parts import Changes, Readable

from .draft import Draft
from .flattener import flatten
from .layout import UNSET, Layout, difference, row_part
from .objections import Objections
from .originals import Originals, Row
from .outdated import CURE, Outdated, Why
from .owners import OWNED, Owner
from .reach import mutable_parts, mutables_in
from .schema import Schema
from .sharing import Homes, Place
from .snapshot import Snapshot, ids_in
from .table import Table
from .table_field import Assignments, TableFields
from .unknown import Census, UnknownFields
from .unstorable import Unstorable

STATE = "self.state"
READ_ONLY = f"it is a table that was replaced, and is read-only since then. {CURE}"
OWN_UNSET = row_part(UNSET, b"")


@dataclass(slots=True)
class Field:
    """A field that is not a table, as it was loaded or last saved."""

    name: bytes  # in the store
    snapshot: Snapshot
    stored: dict[bytes, bytes]
    encoded: dict[bytes, bytes]  # what this code would store for the same value
    supplied: bool = False  # a default factory has added to it, so it has to be saved
    draft: Draft | None = None

    def store(self, encoded: dict[bytes, bytes], changes: Changes) -> None:
        if encoded != self.encoded or self.supplied:
            changes.update(difference(self.stored, encoded))
            self.stored = self.encoded = encoded
            self.supplied = False


class Given(NamedTuple):
    """The fields of the instance itself that count as set, as of the last load or `changes`, and the part that lists the others."""

    names: frozenset[str]
    stored: bytes | None


class Mark(NamedTuple):
    """The objects of a state at a point to which an undo may return."""

    instance: Any
    fields: dict[str, Field]
    tables: Assignments
    number: int  # in `Originals`
    homes: Homes
    is_complete: bool
    consumed: list[str]
    given: Given | None


class Memory:
    """The instance, and what its fields and rows were when they were loaded or last saved. It is the `Keeper` of its tables."""

    def __init__(
        self,
        schema: Schema,
        parts: Readable,
        codec: Codec,
        warn: Callable[[str], None],
        owner: Owner | None = None,
    ) -> None:
        self.owner = owner
        self.schema = schema
        self.parts = parts
        self.warn = warn
        self.lock = RLock()  # see `Rows`
        self.layout = Layout(codec, schema.types.enums)
        self.unknown = UnknownFields(schema.types, codec, warn)
        self.objections = Objections(self.unknown)
        self.instance: Any = None
        self.current = False  # the instance was compared with the parts since the last `forget`
        self.is_complete = False  # see `_complete`
        self.fields: dict[str, Field] = {}
        self.given: Given | None = None  # only a pydantic model has it
        self.outdated = Outdated(owner)
        self.tables = TableFields(schema.shape, self.lock, self.outdated, owner, self)
        self.others: list[str] = []  # stored names that are no fields, but that validation may read
        self.consumed: list[str] = []  # those that a validator has removed
        self.replaced: object = None  # the instance of the last `changes`, if there is another one now
        self.homes: Homes = {}
        self.marks: dict[object, Mark] = {}  # by open block; None: at the last commit
        self.originals = Originals()
        self.large: tuple[str, ...] = ()
        self.early: Census | None = None  # by what `early_changes`, if any, have changed the census

    def require_table(self, table: Table[Any, Any]) -> None:
        """See `Keeper`."""
        for name in self.tables:
            if getattr(self.instance, name, None) is table:
                return
        raise Unstorable(READ_ONLY).at(table._quorate_rows.path())

    def row_read(self, table: Table[Any, Any], key: object, row: object) -> None:
        """See `Keeper`. The rows of a replaced table must not change either, unless they are put into the state."""
        for name in self.tables:
            if getattr(self.instance, name, None) is table:
                return
        rows = table._quorate_rows
        with self.lock:
            # A second snapshot would count as a reference of the program, so the table would keep each row that was read.
            if (snapshot := rows.former_snapshot(key)) is None or not snapshot.matches(row):
                snapshot = mutable_parts([row])
            self.outdated.add([(snapshot, rows.path())], Why.REMOVED)

    def snapshots(self) -> list[Snapshot]:
        rows = [row.snapshot for one in self.tables.values() for row in one.source.known.values()]
        return [field.snapshot for field in self.fields.values()] + rows

    def places(self) -> dict[Place, Field | Row]:
        places: dict[Place, Field | Row] = {(name, None): one for name, one in self.fields.items()}
        for name, table in self.tables.items():
            places.update(((name, key), row) for key, row in table.source.known.items())
        return places

    def saved_ids(self) -> set[int]:
        tables = [one.table for one in self.tables.values()]
        return {id(self.instance), *map(id, tables), *ids_in(self.snapshots())}

    def claim(self, snapshot: Snapshot) -> None:
        """See `Owner.claim`. A row needs that only if the program keeps it."""
        if self.owner is not None and (values := mutables_in(snapshot, ())):
            self.owner.claim(values)

    def release(self) -> None:
        self.replaced = None
        if self.objections.known:
            self.objections.known.clear()
        if self.outdated.leaving:  # first, because they may refer to rows
            self.outdated.trim_leaving(self.unknown.by_id, self.snapshots)
        if self.outdated:
            self.outdated.trim(self.unknown.by_id)
        for _, rows, source in self.tables.values():
            if rows.touched or rows.deleted or source.known:
                rows.touched.clear()
                rows.start_from(source.keep_held())
                for row in source.known.values():
                    if id(row.snapshot.value) not in OWNED:
                        self.claim(row.snapshot)
        if self.unknown.by_id:
            self.unknown.prune()

    def plain(self, value: object) -> Any:
        return flatten(value, self.unknown)[0]

    def encode(self, name: str, field: Field, value: object, plain: object) -> dict[bytes, bytes]:
        """A record that was stored as rows stays so, because a class without a model may still change it as a table."""
        if isinstance(value, dict) or (field.stored and field.name not in field.stored):
            return self.layout.encode_field(field.name, plain, f"{STATE}.{name}", as_rows=True)
        return {field.name: self.layout.encode(plain, f"{STATE}.{name}")}
