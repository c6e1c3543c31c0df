"""`ModelState`: the instance of a model that a `Durable` changes in place, and the parts that follow from its changes.

It only reads the parts. Its caller applies what `changes` returns, or calls `forget`. It calls `committed` when no undo can take
the changes back, and `end` after each transaction.

* After `changes`, the instance equals what a load would return. After `end`, no two places share an object.
* A write is saved, or its transaction fails. `outdated.py` watches what has left the state, and a replaced table is read-only.
* No two objects share a mutable value. An assigned instance is copied, and `owners.py` refuses the rest.
* A reference count only spares work whose result the program could not see.
* A field or a row that the program has not changed is never written again, unless a default factory has added to it.
* The first change also stores the defaults of all other fields, so a later default applies only to new objects.
* The instance and the objects in it keep their identity, also through `forget`. So a reference that the program keeps stays valid.
  Where that is impossible, a change through such a reference fails its message.
"""

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, replace
from enum import Enum
from itertools import islice
from threading import RLock, get_ident
from typing import Any, NamedTuple

from quorate.core import Codec, DecodeError, QuorateError
from quorate.core.values.changed_fields import maybe_renamed
from quorate.registry.state.transactions.parts import Changes, Readable

from .draft import Draft, come_back
from .flattener import checked_fields, flatten
from .guard import Guard
from .layout import UNSET, Layout, difference, has_field, parts_of, require_format, row_part
from .objections import Objections
from .originals import Originals, Row
from .outdated import CURE, Outdated, Why
from .owners import SHARED, Owner, disown
from .reach import mutable_parts, mutables_in, private_copy, rows_in_memory
from .records import ATOMS, assign, given_in, reset, set_given
from .round_trip import RoundTrip
from .rows import Rows
from .schema import Schema
from .sharing import Homes, Place, Separation, homes_after
from .snapshot import Snapshot, ids_in
from .stored_table import StoredTable
from .table import Table
from .table_field import Assignments, TableField, TableFields
from .unknown import Census, UnknownFields, census, only_name
from .unstorable import Unstorable
from .validator import unreadable

LARGE = 2000  # `Snapshot.members`, from which a field should be a `Table`: some 500 small records
LARGE_BYTES = 128 * 1024
MANY_ROWS, ROWS_AT_ONCE = 500, 50  # a commit of more rows than the first takes them in slices of the second
STATE = "self.state"
MANY_OUTDATED = 200
READ_ONLY = f"it is a table that was replaced, and is read-only since then. {CURE}"
_OWN_UNSET = row_part(UNSET, b"")

UNSEEN: "dict[ModelState, int]" = {}
"""The states that open transactions have used since `take_unsaved`, with their threads."""


@dataclass(slots=True)
class _Field:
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


class _Given(NamedTuple):
    """The fields of the instance itself that count as set, as of the last load or `changes`, and the part that lists the others."""

    names: frozenset[str]
    stored: bytes | None


class _Mark(NamedTuple):
    """The objects of a state at a point to which an undo may return."""

    instance: Any
    fields: dict[str, _Field]
    tables: Assignments
    number: int  # in `Originals`
    homes: Homes
    is_complete: bool
    consumed: list[str]
    given: _Given | None


class ModelState:
    """The instance of a model over the parts of one object. `warn` gets a sentence without its subject, which is that object.

    An instance without an `owner` is only for reading.
    """

    def __init__(
        self,
        schema: Schema,
        parts: Readable,
        codec: Codec,
        warn: Callable[[str], None],
        owner: Owner | None = None,
    ) -> None:
        self._owner = owner
        self._schema = schema
        self._parts = parts
        self._warn = warn
        self._lock = RLock()  # see `Rows`
        self._layout = Layout(codec, schema.types.enums)
        self._unknown = UnknownFields(schema.types, codec, warn)
        self._objections = Objections(self._unknown)
        self._instance: Any = None
        self._current = False  # the instance was compared with the parts since the last `forget`
        self._is_complete = False  # see `_complete`
        self._fields: dict[str, _Field] = {}
        self._given: _Given | None = None  # only a pydantic model has it
        self.outdated = Outdated(owner)
        self._tables = TableFields(schema.shape, self._lock, self.outdated, owner, self)
        self._others: list[str] = []  # stored names that are no fields, but that validation may read
        self._consumed: list[str] = []  # those that a validator has removed
        self._replaced: object = None  # the instance of the last `changes`, if there is another one now
        self._homes: Homes = {}
        self._marks: dict[object, _Mark] = {}  # by open block; None: at the last commit
        self._originals = Originals()
        self._large: tuple[str, ...] = ()
        self._early: Census | None = None  # by what `early_changes`, if any, have changed the census

    def instance(self) -> Any:
        """Raises `DecodeError` with the path of what does not validate."""
        if not self._current:
            self._load()
        for name in self._tables:
            if type(new := getattr(self._instance, name, None)) is dict:
                with self._lock:
                    self._tables.wrap(self._instance, new)
        return self._instance

    def shows(self, instance: object) -> bool:
        return instance is self._instance

    def is_held(self) -> bool:
        """Whether the program refers to the instance or to one of its tables."""
        # The library's references are the argument and this object; for a table, also the instance.
        return sys.getrefcount(self._instance) > 2 or any(
            sys.getrefcount(one.table) > 3 for one in self._tables.values()
        )

    def require_table(self, table: Table[Any, Any]) -> None:
        """See `Keeper`."""
        for name in self._tables:
            if getattr(self._instance, name, None) is table:
                return
        raise Unstorable(READ_ONLY).at(table._quorate_rows.path())

    def row_read(self, table: Table[Any, Any], row: object) -> None:
        """See `Keeper`. The rows of a replaced table must not change either, unless they are put into the state."""
        for name in self._tables:
            if getattr(self._instance, name, None) is table:
                return
        with self._lock:
            self.outdated.add([(mutable_parts([row]), table._quorate_rows.path())], Why.REMOVED)

    def refresh(self) -> None:
        """Bring an unchanged instance up to date with the parts. Raises what `instance` raises."""
        with self._lock:
            self._current = False
            self._release()
            self._load()

    def replace(self, new: object) -> None:
        """Go on with a copy of another instance. That one and the former one keep their values, and must not change."""
        model, shape = self._schema.model, self._schema.shape
        if type(new) is not model:
            raise TypeError(f"{STATE} must be a {model.__qualname__}, not a {type(new).__qualname__}")
        try:
            checked_fields(new, shape)
        except Unstorable as error:
            raise error.at(STATE) from None
        if new is self.instance():
            return
        with self._lock:
            self.take_unsaved()
            if not self.outdated.has_removed(new):
                new = self._copy_in(new)
            is_held = sys.getrefcount(self._instance) > 2
            if not is_held:  # only an undo can reach it, so its tables may go
                for name in self._tables:
                    assign(self._instance, shape, name, None)
            self.mark()
            former, self._instance = self._instance, new
            self._replaced = former if self._replaced is None else self._replaced
            live = self._ids_in_state()
            self.outdated.readmit(live)
            snapshot = mutable_parts([former], live)
            if is_held:
                snapshot.value = former
            self.outdated.add([(snapshot, STATE)], Why.REMOVED)

    def _copy_in(self, given: object) -> object:
        """It keeps what is in the state already, as after `dataclasses.replace(self.state, ...)`."""
        assert self._owner is not None
        live = self._ids_in_state()
        snapshot = mutable_parts([given], live)
        self._look_at_others()
        tables = {id(getattr(given, name)) for name in self._tables}
        if not self._owner.may_take((ids_in([snapshot]) | tables) - live):
            raise Unstorable(SHARED).at(STATE)
        new = private_copy(copy(given), self._unknown, live)  # also of a frozen one, which a load assigns to
        self.outdated.add([(snapshot, STATE)], Why.COPIED)
        for name in self._tables:
            if type(table := getattr(new, name)) is dict and id(table) not in live:
                self._tables.wrap(new, table)
            if type(table := getattr(new, name)) is Table and id(table) not in live:
                self._tables.keep(table)
        return new

    def _ids_in_state(self) -> set[int]:
        """Those of the objects whose changes the next commit would save."""
        tables = [getattr(self._instance, name, None) for name in self._tables]
        rows = [row for table in tables if type(table) is Table for row in rows_in_memory(table)]
        return {id(self._instance), *map(id, tables), *ids_in([mutable_parts([self._instance, *rows])])}

    def take_unsaved(self) -> None:
        """Become the owner of what the open transaction has put into the state so far.

        Other objects ask for that before they commit. A long loop would then take quadratic time, so only its last rows count.
        """
        with self._lock:
            for snapshot, path in self._unsaved(ROWS_AT_ONCE):
                self._take(snapshot, None, path)
            self.outdated.contest()
        UNSEEN.pop(self, None)

    def _unsaved(self, most_rows: int | None = None) -> Iterator[tuple[Snapshot, str]]:
        """The objects that have come to their places since the last `changes`."""
        for name, field in self._fields.items():
            if not field.snapshot.matches(value := getattr(self._instance, name, None)):
                yield mutable_parts([value], ids_in([field.snapshot])), f"{STATE}.{name}"
        for name, (table, rows, source) in self._tables.items():
            if (new := getattr(self._instance, name, None)) is not table:
                if type(new) is Table:
                    self._tables.take(new, name)
                    values = rows_in_memory(new)
                    yield (
                        mutable_parts([*values, new] if most_rows is None else values[-most_rows:]),
                        source.path,
                    )
                else:
                    yield mutable_parts([new]), source.path
            for key, value in list(islice(reversed(rows.touched.items()), most_rows)):
                if (row := source.known.get(key)) is None or not row.snapshot.matches(value):
                    yield mutable_parts([value], ids_in([row.snapshot] if row else [])), source.path

    def _take(self, new: Snapshot, old: Snapshot | None, path: str) -> None:
        """A place has changed from one snapshot to the other."""
        if self._owner is not None and (values := mutables_in(new, ids_in([old]) if old else ())):
            self._owner.take(values, path)

    def _leave(self, old: Snapshot, new: Snapshot | None, path: str) -> None:
        """A place has changed from one snapshot to the other."""
        if self._owner is None or not (objects := old.objects()):
            return
        staying = ids_in([new] if new else [])
        if not staying.issuperset(map(id, objects)):
            self.outdated.leaving.append((old.without(staying), path))

    def _look_at_others(self) -> None:
        """A transaction that waits has not told anybody yet of the constants that it has assigned and changed."""
        for other, thread in list(UNSEEN.items()):
            if other is not self and thread == get_ident():
                with suppress(RuntimeError):  # a thread of its message is changing it
                    other.take_unsaved()

    def _require_unshared(self) -> None:
        self._look_at_others()
        if self._owner is not None and self._owner.shared_at is not None:
            raise Unstorable(SHARED).at(self._owner.shared_at)

    def changed(self) -> bool:
        """Whether the program has changed anything since the last `changes` or `forget`."""
        if self._instance is None:
            return False
        try:
            values = checked_fields(self._instance, self._schema.shape)
            for name, field in self._fields.items():
                if not field.snapshot.matches(values[name]) and self._field_differs(name, values[name]):
                    return True
            for name, one in self._tables.items():
                if values[name] is not self._tables.shown(name) or self._rows_differ(one):
                    return True
            return bool(self.outdated and self.outdated.changed(Why.COPIED))
        except Unstorable, QuorateError:
            return True

    def changes(self) -> Changes:
        """The parts to write; None deletes one. After `EncodeError` or `TooLarge`, call `forget`."""
        if self.outdated:
            with self._lock:
                if self.outdated.changed():
                    self._require_unshared()
                    self.outdated.check(self._ids_in_state())
        if not self._current:
            if not self.changed():
                return {}
            self._load()
        with self._lock:
            try:
                changes = self._commit()
            except Unstorable as error:
                raise error.at(STATE) from error.__cause__
            self._release()
        return changes

    def has_many_rows(self) -> bool:
        """Whether `changes` would hold up the loop."""
        count = 0
        for name, (table, rows, source) in self._tables.items():
            count += len(rows.touched) + len(rows.deleted)
            if (new := getattr(self._instance, name, None)) is not table and isinstance(new, Mapping):
                count += len(new) + len(source.stored())
        return count > MANY_ROWS

    def early_changes(self) -> Iterator[Changes]:
        """Some of `changes`, in slices: the rows that the program has let go of. Raises what `changes` raises.

        Apply each slice before other code runs, which may use the state. Call `changes` or `forget` afterwards.
        """
        if self._current and self._has_assigned_table():
            for name in list(self._tables):
                yield from ({} for _ in self._tables.convert(self._instance, name, ROWS_AT_ONCE))
            with self._lock:
                self._adopt_tables()
                self.outdated.trim(self._unknown.by_id)
            yield {}
        for name, table in list(self._tables.items()):
            keys = [*table.rows.touched, *table.rows.deleted]
            for start in range(0, len(keys), ROWS_AT_ONCE):
                if not self._current or getattr(self._instance, name, None) is not table.table:
                    break
                changes: Changes = {}
                try:
                    with self._lock:
                        for key in keys[start : start + ROWS_AT_ONCE]:
                            if self._accept_early(table, key, changes):
                                self._release_early(table, key)
                except Exception:
                    yield changes  # the program may mend the row, and commit again
                    raise
                yield changes

    def forget_early(self) -> Iterator[None]:
        """Some of `forget`, which has to follow, in slices. It drops the rows that the program has let go of."""
        if None in self._marks:
            self._tables.restore(self._marks[None].tables)
        for _, rows, source in list(self._tables.values()):
            keys = list(rows.touched | rows.deleted | source.known | source.pinned)
            for start in range(0, len(keys), ROWS_AT_ONCE):
                with self._lock:
                    for key in keys[start : start + ROWS_AT_ONCE]:
                        self._undo_row(rows.touched.pop(key, None), source.known.get(key), source.path)
                        rows.mark_stored(key)
                        if (row := source.exchange(key, None)) is not None:
                            row.snapshot.restore()
                            if source.is_held(key, row):
                                source.known[key], rows.touched[key] = row, row.snapshot.value
                    self.outdated.trim_leaving(self._unknown.by_id, ())
                yield
        for originals in list(self._originals.values()):
            for count, (name, key) in enumerate(list(originals), 1):
                row, known = originals[name, key], self._tables[name].source.known
                if key not in known and not (row and row.snapshot.is_held(self._unknown.by_id)):
                    del originals[name, key]
                if count % ROWS_AT_ONCE == 0:
                    yield

    def _undo_row(self, value: object, row: Row | None, path: str) -> None:
        if row is None or not row.snapshot.matches(value):
            self._undo(mutable_parts([value], ids_in([row.snapshot] if row else [])), path)

    def _undo(self, unsaved: Snapshot, path: str) -> None:
        """A constant keeps the changes of a transaction that fails."""
        self._take(unsaved, None, path)
        self._leave(unsaved, None, path)

    def forget(self, block: object = None) -> None:
        """Undo the changes since the mark of a block, or since the last commit. Call it before the parts are undone.

        What differs in the parts afterwards is read again by `instance`.
        """
        self._current, self._early = False, None
        if self._instance is None:
            return
        with self._lock:
            if self._owner is not None:
                for snapshot, path in self._unsaved():
                    self._undo(snapshot, path)
                self._look_at_others()  # the undo may also take back their writes
                self.outdated.contest()
            self.outdated.restore()
            for snapshot in self._snapshots():
                snapshot.restore()
            if block is None and self._owner is not None:
                self._owner.shared_at = None
            if self._marks:
                self._return_to(self._marks.get(block) or self._marks[None])
                if block is None or block not in self._marks:
                    self.committed()
                self.unmark(block)
            for field in self._fields.values():
                field.draft = None
            values = {name: field.snapshot.value for name, field in self._fields.items()}
            reset(
                self._instance,
                self._schema.shape,
                values | {name: self._tables.shown(name) for name in self._tables},
            )
            if self._given:
                set_given(self._instance, self._given.names)
            self._release()

    def guard(self) -> Callable[[], bool]:
        """Returns a function that tells whether anything has changed from now on.

        It also covers what the open transaction has taken out of the state, because that may be put back.
        """
        with self._lock:
            objects = [one for snapshot in (*self.outdated, *self._snapshots()) for one in snapshot.objects()]
            instance, tables = self._instance, [one.table for one in self._tables.values()]
            guard = Guard([instance, self._replaced, *objects, *tables])
        return lambda: instance is not self._instance or guard.changed()

    # The course of a transaction

    def begin(self) -> bool:
        """Returns whether the program has changed a value since the last transaction, of which the state has a copy."""
        assert self._owner is not None
        self._owner.shared_at = None
        return bool(self.outdated) and Why.COPIED in self.outdated.accept_edits()

    def mark(self, block: object = None) -> None:
        """Let `forget` return to the objects as of the last `changes`. The mark of a block needs the one without a block first."""
        if block not in self._marks:
            self._marks[block] = _Mark(
                self._instance,
                {name: replace(one, snapshot=one.snapshot.copy()) for name, one in self._fields.items()},
                self._tables.assignments(),
                self._originals.mark(),
                self._homes,
                self._is_complete,
                self._consumed.copy(),
                self._given,
            )

    def unmark(self, block: object) -> None:
        if block in self._marks:
            del self._originals[self._marks.pop(block).number]

    def committed(self) -> None:
        if self._marks:
            self._marks = {}
            self._originals.clear()
            for one in self._tables.values():
                one.source.pinned.clear()

    def end(self) -> None:
        """Make the state independent, as a load would: of the tables that were assigned, and each place of the others."""
        UNSEEN.pop(self, None)
        if self._marks:
            self.committed()
        if not (self._homes or self._tables.assigned or self.outdated.leaving or self.outdated):
            return
        with self._lock:
            self._tables.end(self._instance)  # first, so that they keep the original rows
            self._homes = self._homes | dict.fromkeys(self._tables.take_new_ids())
            if self._homes:
                self._separate()
            self.outdated.readmit(self._saved_ids())
            self.outdated.watch_leaving(self._saved_ids())
            self._release()
        if len(self.outdated) >= MANY_OUTDATED:
            self._unknown.warn_once(
                Outdated,
                f"keeps {len(self.outdated):,} values that have left its state. Each message compares them, which is slow. "
                "Keep copies instead",
            )

    def _saved_ids(self) -> set[int]:
        tables = [one.table for one in self._tables.values()]
        return {id(self._instance), *map(id, tables), *ids_in(self._snapshots())}

    def _return_to(self, mark: _Mark) -> None:
        if self._instance is not mark.instance:
            self._leave(Snapshot.of_record(self._instance), None, STATE)
        for name, field in self._fields.items():
            self._leave(field.snapshot, mark.fields[name].snapshot, f"{STATE}.{name}")
        self._instance, self._homes = mark.instance, mark.homes
        self._fields, self._is_complete, self._consumed = mark.fields, mark.is_complete, mark.consumed
        self._given = mark.given
        self._tables.restore(mark.tables)
        undone = []
        for (name, key), row in self._originals[mark.number].items():
            source = self._tables[name].source
            if (later := source.exchange(key, row)) is not None:
                undone.append((later.snapshot, source.path_of(key)))
        self.outdated.readmit(self._saved_ids())
        for snapshot in self._snapshots():
            snapshot.restore()
        self.outdated.add(undone, Why.COPIED, self._snapshots())

    def _separate(self) -> None:
        homes, self._homes = self._homes, {}
        separation, former = Separation(homes, self._unknown), []
        for (name, key), one in self._places().items():
            if not homes.keys().isdisjoint(map(id, one.snapshot.objects())):
                path = f"{STATE}.{name}" if key is None else self._tables[name].source.path_of(key)
                former.append((one.snapshot, path))
                one.snapshot = flatten(separation.own(one.snapshot.value, (name, key)), self._unknown)[1]
                if isinstance(one, _Field):
                    one.draft = None
                    assign(self._instance, self._schema.shape, name, one.snapshot.value)
        self.outdated.add(former, Why.COPIED, self._snapshots())

    def _places(self) -> dict[Place, _Field | Row]:
        places: dict[Place, _Field | Row] = {(name, None): one for name, one in self._fields.items()}
        for name, table in self._tables.items():
            places.update(((name, key), row) for key, row in table.source.known.items())
        return places

    # Loading

    def _load(self) -> None:
        require_format(self._parts)
        names = {name: self._stored_name(name) for name in self._schema.fields}
        for name in self._schema.rows:
            self._load_table(name, names[name])
        stored = {name: parts_of(self._parts, names[name]) for name in self._schema.values}
        for name, field in self._fields.items():
            if field.stored == stored[name] and not field.snapshot.opaque:
                del stored[name]
        if (
            stored
            or self._instance is None
            or (self._given and self._given.stored != self._parts.get(_OWN_UNSET))
        ):
            try:
                self._load_fields(names, stored)
            except Unstorable as error:
                raise unreadable(STATE + error.path, error) from error.__cause__
        if self.outdated:
            self.outdated.readmit(ids_in(self._snapshots()))
        self._current = True

    def _stored_name(self, name: str) -> bytes:
        field = self._schema.fields[name]
        found = [one for one in field.names if has_field(self._parts, one.encode())]
        try:
            return only_name(found, field.stored_name).encode()
        except Unstorable as error:
            raise unreadable(f"{STATE}.{name}", error) from None

    def _load_table(self, name: str, stored_name: bytes) -> None:
        if name not in self._tables or self._tables[name].source.name != stored_name:
            source = StoredTable(
                self._schema,
                name,
                stored_name,
                self._parts,
                self._layout,
                self._unknown,
                self._objections.to_stored,
                self._originals,
            )
            self._tables[name] = TableField(
                self._tables.new_table(rows := Rows(source, self._lock)), rows, source
            )
            if self._instance is not None:
                assign(self._instance, self._schema.shape, name, self._tables[name].table)
        _, rows, source = self._tables[name]
        source.check()
        for key, row in list(source.known.items()):
            if row.stored != source.stored().get(key) or row.snapshot.opaque:
                source.exchange(key, None)
                self.outdated.add([(row.snapshot, source.path_of(key))], Why.COPIED)
                if key in rows.touched and rows.touched[key] is row.snapshot.value:
                    del rows.touched[key]

    def _load_fields(self, names: dict[str, bytes], stored: dict[str, dict[bytes, bytes]]) -> None:
        """Validate the whole state, and take the fields in `stored` from it."""
        schema, parts = self._schema, self._parts
        paths = [
            path[0].encode()
            for field in schema.fields.values()
            for path in field.paths
            if path[0] not in field.names
        ]
        values = parts.names() if schema.types.sees_unknown_fields else []
        others = [
            name.decode()
            for name in (*paths, *values)
            if name not in names.values() and has_field(parts, name)
        ]
        data = self._input(
            [*others, *(names[name].decode() for name in schema.values if has_field(parts, names[name]))]
        )
        unset = self._layout.decode_unset(parts, b"", data)
        loaded = schema.whole(data, self._objections.to_stored)
        schema.require_tables(loaded, {name: one.table for name, one in self._tables.items()})
        # An unknown table may be large, so it is not decoded again for each change.
        self._others = [
            name
            for name in others
            if name in data and (name.encode() in paths or not parts.rows(name.encode()))
        ]
        self._consumed = [name for name in others if name not in data]
        self._refuse_renamed(names, {*names.values(), *paths, *map(str.encode, self._consumed)}, data)
        fields = {}
        for name, own in stored.items():
            with Unstorable.below(f".{name}"):
                fields[name] = self._loaded_field(name, names[name], getattr(loaded, name), data, own)
            assign(loaded, schema.shape, name, fields[name].snapshot.value)
        if self._instance is None:
            self._instance = loaded
        if schema.shape.is_model:
            given = given_in(loaded) - {name for name in names if names[name].decode() in unset}
            unsaved = given_in(self._instance) - self._given.names if self._given else ()
            self._given = _Given(frozenset(given), parts.get(_OWN_UNSET))
            set_given(self._instance, given.union(unsaved))
        for name, field in fields.items():
            if (former := self._fields.get(name)) is not None:
                self.outdated.add([(former.snapshot, f"{STATE}.{name}")], Why.COPIED)
                if getattr(self._instance, name, None) is former.snapshot.value:
                    assign(self._instance, schema.shape, name, field.snapshot.value)
        self._fields.update(fields)
        self._is_complete = False

    def _refuse_renamed(self, names: Mapping[str, bytes], read: set[bytes], data: Mapping[str, Any]) -> None:
        """Raise `Unstorable` if a field may have been renamed. `names` has the stored name of each field.

        An empty table is not stored. So it is missing only beside an unknown collection, and only if no program has declared both.
        """
        schema, parts = self._schema, self._parts
        missing = [name for name in schema.values if names[name].decode() not in data]
        empty = [name for name in schema.rows if not has_field(parts, names[name])]
        if not (missing or empty):
            return
        unknown = [name.decode() for name in parts.names() if name not in read]
        if not missing:
            unknown = [name for name in unknown if self._is_collection(name.encode())]
            codec = self._unknown.codec
            missing = [name for name in empty if unknown and not codec.has_seen_together([name, *unknown])]
        if unknown and missing:
            raise Unstorable(maybe_renamed(schema.model, unknown, missing))

    def _is_collection(self, name: bytes) -> bool:
        with suppress(DecodeError, TypeError):
            return bool(self._parts.rows(name)) or type(self._layout.decode_field(self._parts, name)) is list
        return False

    def _loaded_field(
        self, name: str, stored_name: bytes, value: object, data: dict[str, Any], stored: dict[bytes, bytes]
    ) -> _Field:
        found = stored_name.decode() in data
        supplied = found and self._unknown.collect(data[stored_name.decode()], value)
        if supplied or not found:  # a default factory may return a constant
            value = private_copy(value, self._unknown)
        plain, snapshot = flatten(value, self._unknown)
        field = _Field(stored_name, snapshot, stored, {}, supplied)
        field.encoded = self._encode(name, field, value, plain)
        if not found and plain != (default := self._schema.defaults[name]):
            field.supplied = field.encoded != self._encode(
                name, field, value, default
            )  # NaN equals only as bytes
        return field

    def _input(self, names: list[str]) -> dict[str, Any]:
        """The tables, and the plain data of these stored names."""
        data: dict[str, Any] = {one.source.name.decode(): one.table for one in self._tables.values()}
        for name in names:
            try:
                data[name] = self._layout.decode_field(self._parts, name.encode())
            except (DecodeError, TypeError) as error:
                raise unreadable(f"{STATE}.{name}", error) from error
        return data

    # Noticing changes

    def _snapshots(self) -> list[Snapshot]:
        rows = [row.snapshot for one in self._tables.values() for row in one.source.known.values()]
        return [field.snapshot for field in self._fields.values()] + rows

    def _matches(self, snapshot: Snapshot, value: object) -> bool:
        """`forget` cannot restore the inside of an opaque object. That is no change, because the next load replaces the object."""
        return snapshot.matches(value) if self._current else value is snapshot.value and snapshot.is_intact()

    def _derived_differ(self, now: Snapshot, before: Snapshot) -> bool:
        """The encoded forms decide if `!=` holds, because it also holds between two NaNs."""
        return now.derived != before.derived and self._layout.differs(
            self._layout.encode(now.derived, STATE), self._layout.encode(before.derived, STATE)
        )

    def _field_differs(self, name: str, value: object) -> bool:
        field = self._fields[name]
        if self._matches(field.snapshot, value):
            return False
        plain, now = flatten(value, self._unknown)
        if self._derived_differ(now, field.snapshot):
            return True
        changes = difference(field.encoded, self._encode(name, field, value, plain))
        changes.pop(row_part(UNSET, field.name), None)
        return any(self._layout.differs(data, field.encoded.get(part)) for part, data in changes.items())

    def _rows_differ(self, table: TableField) -> bool:
        _, rows, source = table
        if not rows.touched:
            return bool(rows.deleted)
        with self._lock:
            rows.trim()
            source.count_step()
            for key, value in rows.touched.items():
                if (row := source.known.get(key)) is not None and self._matches(row.snapshot, value):
                    continue
                plain, now = flatten(value, self._unknown)
                if row is not None and self._derived_differ(now, row.snapshot):
                    return True
                # For a reader, the parts may be newer than the row.
                stored = source.stored().get(key) if row is None else row.stored
                if self._layout.differs(self._layout.encode(plain, STATE), stored):
                    return True
        return bool(rows.deleted)

    # Saving

    def _commit(self) -> Changes:
        """Nothing is remembered as saved until all checks have passed, so that `forget` can still undo everything."""
        values = checked_fields(self._instance, self._schema.shape)
        unchanged, names, drafts = [], [], []
        for name, field in self._fields.items():
            assigned = None if field.supplied else field.snapshot.assignments(values[name])
            if assigned is None or (
                assigned
                and (self._unknown.any or not come_back(assigned, field.snapshot, self._schema.attributes))
            ):
                names.append(name)
                continue
            unchanged.append(field.snapshot)
            if assigned:
                field.draft = field.draft or Draft(values[name], self._unknown)
                drafts.append(
                    (field, assigned, self._encode(name, field, values[name], field.draft.after(assigned)))
                )
        changes: Changes = {}
        rows = self._changed_rows(changes, unchanged) if self._tables else []
        early = self._early
        if names or rows or changes or early is not None:
            trip = RoundTrip(unchanged, self._plain, self._warn)
            fields = self._checked_fields(names, values, trip)
            checked = [(one, key, self._checked_row(one, key, trip)) for one, key in rows] if rows else []
            for name, snapshot, _ in fields:
                if type(snapshot.value) not in ATOMS:
                    self._take(snapshot, self._fields[name].snapshot, f"{STATE}.{name}")
            for one, key, row in checked:
                if type(row.snapshot.value) not in ATOMS:
                    self._take(row.snapshot, one.source.snapshot_of(key), one.source.path)
            self._require_unshared()
            before = census(self._snapshots()) if self._unknown.any else None
            places = None
            if trip.shares or self._homes:
                places = {place: one.snapshot for place, one in self._places().items() if not one.supplied}
            if rows or changes:
                self._accept_rows(checked, changes)
            for name, snapshot, encoded in fields:
                field = self._fields[name]
                if type(field.snapshot.value) not in ATOMS:
                    self._leave(field.snapshot, snapshot, f"{STATE}.{name}")
                field.snapshot, field.draft = snapshot, None
                field.store(encoded, changes)
                size_bytes = sum(map(len, field.stored.values()))
                if name not in self._large and (len(snapshot.members) >= LARGE or size_bytes >= LARGE_BYTES):
                    self._warn_of_size(name, size_bytes)
            if places is not None:
                self._homes = homes_after(self._homes, places, self._snapshots())
            if self.outdated:
                self.outdated.readmit(ids_in(self._snapshots()))
            if before is not None:
                growth = census(self._snapshots())
                growth.update(early)
                growth.subtract(before)
                self._unknown.warn_of_dropped(growth)
        elif drafts or (self._owner is not None and self._owner.shared_at is not None):
            self._require_unshared()
        for field, assigned, encoded in drafts:
            field.snapshot.accept(assigned)
            field.store(encoded, changes)
        if ((changes or early is not None) and not self._is_complete) or (
            self._given and self._given.names != given_in(self._instance)
        ):
            self._complete(changes)
        self._early = None
        return changes

    def _accept_early(self, table: TableField, key: bytes, changes: Changes) -> bool:
        """Take the change of a row, unless `forget` may have to restore it for the program. Returns whether it can be released."""
        (_, rows, source), by_id = table, self._unknown.by_id
        old, new = source.known.get(key), None
        if key in rows.touched:
            if old is not None and old.snapshot.value is rows.touched[key]:
                if old.snapshot.is_held(by_id, also_value=1):
                    return False
                if not old.supplied and old.snapshot.matches(rows.touched[key]):
                    return True
            new = self._checked_row(table, key, trip := RoundTrip([], self._plain, self._warn))
            new.supplied = trip.shares
        elif key not in rows.deleted:
            return False
        if old is not None and old.snapshot.is_held(by_id, apart_from=new.snapshot if new else None):
            return False
        if (data := new.stored if new else None) != source.stored().get(key):
            changes[row_part(source.name, key)] = data
            self._early = self._early or census(())
            if self._unknown.any:
                self._early.update(new.snapshot.census if new else ())
                self._early.subtract(old.snapshot.census if old else ())
        if new is not None:
            self._take(new.snapshot, old.snapshot if old else None, source.path)
        rows.mark_stored(key)
        source.exchange(key, None)
        if new is None:
            return False
        source.known[key], rows.touched[key] = new, new.snapshot.value
        return True

    def _release_early(self, table: TableField, key: bytes) -> None:
        """A row that is held may share an object with another one. Only `_commit` sees both, so it checks the row again."""
        row = table.source.known[key]
        # References come first, because a thread may change a row and let go of it between the two checks.
        if row.snapshot.is_held(self._unknown.by_id, also_value=1) or not row.snapshot.is_intact():
            row.supplied = True
        table.source.exchange(key, None)
        if row.supplied:
            table.source.accept(key, row)
        else:
            del table.rows.touched[key]
            disown(row.snapshot.objects())

    def _accept_rows(self, checked: list[tuple[TableField, bytes, Row]], changes: Changes) -> None:
        for one, key, row in checked:
            if (old := one.source.known.get(key)) is not None and type(old.snapshot.value) not in ATOMS:
                self._leave(old.snapshot, row.snapshot, one.source.path)
            if row.stored != one.source.stored().get(key):
                changes[row_part(one.source.name, key)] = row.stored
            elif key in one.source.known:
                row.steps = one.source.known[key].steps
            one.source.accept(key, row)
        for one in self._tables.values():
            for key in one.rows.deleted:
                if (old := one.source.known.get(key)) is not None:
                    self._leave(old.snapshot, None, one.source.path)
                one.source.accept(key, None)

    def _changed_rows(self, changes: Changes, unchanged: list[Snapshot]) -> list[tuple[TableField, bytes]]:
        """The rows to check. Adds the deleted ones to `changes`, and the others to `unchanged`."""
        if self._has_assigned_table():
            self._adopt_tables()
        changed = []
        for one in self._tables.values():
            for key in one.rows.deleted:
                changes[row_part(one.source.name, key)] = None
            for key, value in one.rows.touched.items():
                row = one.source.known.get(key)
                if row is not None and row.snapshot.matches(value) and not row.supplied:
                    unchanged.append(row.snapshot)
                else:
                    changed.append((one, key))
        return changed

    def _has_assigned_table(self) -> bool:
        return any(getattr(self._instance, name, None) is not one.table for name, one in self._tables.items())

    def _adopt_tables(self) -> None:
        self.mark()
        self._tables.adopt(self._instance)

    def _checked_fields(
        self, names: list[str], values: dict[str, Any], trip: RoundTrip
    ) -> list[tuple[str, Snapshot, dict[bytes, bytes]]]:
        schema, checked = self._schema, []
        whole = None if schema.independent else self._checked_whole(names, values)
        for name in names:
            field, value = self._fields[name], values[name]
            try:
                plain, snapshot = flatten(value, self._unknown)
                encoded = self._encode(name, field, value, plain)
                loaded = (
                    schema.values[name](plain, self._is_stored) if whole is None else getattr(whole, name)
                )
                if loaded is not value and (mended := self._settle(value, plain, loaded, trip)) is not None:
                    plain, snapshot = mended
                    encoded = self._encode(name, field, snapshot.value, plain)
                    assign(self._instance, schema.shape, name, snapshot.value)
            except Unstorable as error:
                error.within(f".{name}")
                raise
            checked.append((name, snapshot, encoded))
        return checked

    def _checked_whole(self, changed: list[str], values: dict[str, Any]) -> Any:
        """The next load of a model whose validators see several fields. They must leave the unchanged ones as they are."""
        data = self._input(self._others)
        for name, field in self._fields.items():
            with Unstorable.below(f".{name}"):
                data[field.name.decode()] = self._plain(values[name])
        loaded = self._schema.whole(data, self._is_stored)
        for name in self._fields:
            if name not in changed and (again := getattr(loaded, name)) is not values[name]:
                with Unstorable.below(f".{name}"):
                    self._settle(
                        values[name],
                        data.get(self._fields[name].name.decode()),
                        again,
                        RoundTrip([], self._plain, self._warn),
                    )
        return loaded

    def _checked_row(self, table: TableField, key: bytes, trip: RoundTrip) -> Row:
        value, source = table.rows.touched[key], table.source
        path = source.path_of(key)
        table.rows.check_key(key)
        try:
            plain, snapshot = flatten(value, self._unknown)
            data = self._layout.encode(plain, path)
            if (
                mended := self._settle(value, plain, source.validate(plain, self._is_stored), trip)
            ) is not None:
                data, snapshot = self._layout.encode(mended[0], path), mended[1]
        except Unstorable as error:
            raise error.at(path) from error.__cause__
        return Row(snapshot, data)

    def _is_stored(self, check: object, value: object, _: Exception) -> bool:
        """The `Overrule` of a change."""
        return self._objections.is_known(check, value, self._validate_stored)

    def _validate_stored(self) -> None:
        """Validate the stored form of the fields, and of the rows in memory."""
        names = [field.name.decode() for field in self._fields.values() if field.stored]
        with suppress(Unstorable):  # the error of the change is the one to report
            self._schema.whole(
                self._input([*self._others, *self._consumed, *names]), self._objections.to_stored
            )
            for _, _, source in self._tables.values():
                for row in source.known.values():
                    source.validate(self._layout.decode(row.stored), self._objections.to_stored)

    def _settle(
        self, value: object, plain: object, loaded: object, trip: RoundTrip
    ) -> tuple[Any, Snapshot] | None:
        """Compare a value with its next load. If that has replaced anything in it, returns it flattened anew."""
        if self._unknown.any:
            self._unknown.collect(plain, loaded)
        before = trip.replacements
        kept = trip.settled(value, loaded)
        return None if trip.replacements == before else flatten(kept, self._unknown)

    def _complete(self, changes: Changes) -> None:
        """Add the fields that are not stored yet, and remove the names that a validator has converted into fields."""
        if self._given:
            self._store_given(changes)
        for field in self._fields.values():
            if not field.stored or self._consumed:
                changes.update(difference(field.stored, field.encoded))
                field.stored = field.encoded
        self._is_complete = True
        while self._consumed:
            changes.update(dict.fromkeys(parts_of(self._parts, self._consumed.pop().encode())))

    def _store_given(self, changes: Changes) -> None:
        given_in(self._instance).update(self._tables)  # as after a load
        given, before = frozenset(given_in(self._instance)), self._parts.get(_OWN_UNSET)
        unset = {
            name: value[0] if value else ...
            for name, *value in (self._layout.decode(before) if before else ())
        }
        for name in self._schema.fields:
            stored_name, value = self._stored_name(name).decode(), getattr(self._instance, name)
            if name in given:
                unset.pop(stored_name, None)
            else:
                unset[stored_name] = value.value if isinstance(value, Enum) else value
        self._given = _Given(given, self._layout.encode_unset(unset) if unset else None)
        if self._given.stored != before:
            changes[_OWN_UNSET] = self._given.stored

    def _release(self) -> None:
        self._replaced = None
        if self._objections.known:
            self._objections.known.clear()
        if self.outdated.leaving:  # first, because they may refer to rows
            self.outdated.trim_leaving(self._unknown.by_id, self._snapshots())
        if self.outdated:
            self.outdated.trim(self._unknown.by_id)
        for _, rows, source in self._tables.values():
            if rows.touched or rows.deleted or source.known:
                rows.touched.clear()
                rows.start_from(source.keep_held())
        if self._unknown.by_id:
            self._unknown.prune()

    def _plain(self, value: object) -> Any:
        return flatten(value, self._unknown)[0]

    def _encode(self, name: str, field: _Field, value: object, plain: object) -> dict[bytes, bytes]:
        """A record that was stored as rows stays so, because a class without a model may still change it as a table."""
        if isinstance(value, dict) or (field.stored and field.name not in field.stored):
            return self._layout.encode_field(field.name, plain, f"{STATE}.{name}", as_rows=True)
        return {field.name: self._layout.encode(plain, f"{STATE}.{name}")}

    def _warn_of_size(self, name: str, size_bytes: int) -> None:
        self._large += (name,)
        self._warn(
            f"has {size_bytes:,} bytes in {STATE}.{name}, and each change pays for all of them. Keep "
            "what grows in a field of the type quorate.Table[key, row], where a message pays only for the rows that it touches"
        )
