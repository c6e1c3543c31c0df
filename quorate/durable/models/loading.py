"""Loads the instance of a model from the parts, or brings it up to date. What has not changed keeps its objects."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from quorate.core import DecodeError
from quorate.core.values.changed_fields import maybe_renamed

from .flattener import flatten
from .layout import has_field, parts_of, require_format
from .memory import OWN_UNSET, STATE, Field, Given, Memory
from .outdated import Why
from .owners import OWNED
from .reach import mutable_parts, private_copy
from .records import ATOMS, assign, given_in, set_given
from .rows import Rows
from .snapshot import ids_in
from .stored_table import StoredTable
from .table_field import TableField
from .unknown import only_name
from .unstorable import Unstorable
from .validator import unreadable


def load(memory: Memory) -> None:
    require_format(memory.parts)
    names = {name: stored_name_of(memory, name) for name in memory.schema.fields}
    for name in memory.schema.rows:
        _load_table(memory, name, names[name])
    stored = {name: parts_of(memory.parts, names[name]) for name in memory.schema.values}
    for name, field in memory.fields.items():
        if field.stored == stored[name] and not field.snapshot.opaque:
            del stored[name]
    if (
        stored
        or memory.instance is None
        or (memory.given and memory.given.stored != memory.parts.get(OWN_UNSET))
    ):
        try:
            _load_fields(memory, names, stored)
        except Unstorable as error:
            raise unreadable(STATE + error.path, error) from error.__cause__
    if memory.outdated:
        memory.outdated.readmit(ids_in(memory.snapshots()))
    memory.current = True


def stored_name_of(memory: Memory, name: str) -> bytes:
    field = memory.schema.fields[name]
    found = [one for one in field.names if has_field(memory.parts, one.encode())]
    try:
        return only_name(found, field.stored_name).encode()
    except Unstorable as error:
        raise unreadable(f"{STATE}.{name}", error) from None


def _load_table(memory: Memory, name: str, stored_name: bytes) -> None:
    if name not in memory.tables or memory.tables[name].source.name != stored_name:
        source = StoredTable(
            memory.schema,
            name,
            stored_name,
            memory.parts,
            memory.layout,
            memory.unknown,
            memory.objections.to_stored,
            memory.originals,
        )
        memory.tables[name] = TableField(
            memory.tables.new_table(rows := Rows(source, memory.lock)), rows, source
        )
        if memory.instance is not None:
            assign(memory.instance, memory.schema.shape, name, memory.tables[name].table)
    _, rows, source = memory.tables[name]
    source.check()
    for key, row in list(source.known.items()):
        if row.stored != source.stored().get(key) or row.snapshot.opaque:
            source.exchange(key, None)
            memory.outdated.add([(row.snapshot, source.path_of(key))], Why.COPIED)
            if key in rows.touched and rows.touched[key] is row.snapshot.value:
                del rows.touched[key]


def _load_fields(memory: Memory, names: dict[str, bytes], stored: dict[str, dict[bytes, bytes]]) -> None:
    """Validate the whole state, and take the fields in `stored` from it."""
    schema, parts = memory.schema, memory.parts
    paths = [
        path[0].encode()
        for field in schema.fields.values()
        for path in field.paths
        if path[0] not in field.names
    ]
    values = parts.names() if schema.types.sees_unknown_fields else []
    others = [
        name.decode() for name in (*paths, *values) if name not in names.values() and has_field(parts, name)
    ]
    data = validation_input(
        memory, [*others, *(names[name].decode() for name in schema.values if has_field(parts, names[name]))]
    )
    unset = memory.layout.decode_unset(parts, b"", data)
    loaded = schema.whole(data, memory.objections.to_stored)
    schema.require_tables(loaded, {name: one.table for name, one in memory.tables.items()})
    # An unknown table may be large, so it is not decoded again for each change.
    memory.others = [
        name for name in others if name in data and (name.encode() in paths or not parts.rows(name.encode()))
    ]
    memory.consumed = [name for name in others if name not in data]
    _refuse_renamed(memory, names, {*names.values(), *paths, *map(str.encode, memory.consumed)}, data)
    fields = {}
    for name, own in stored.items():
        with Unstorable.below(f".{name}"):
            fields[name] = _loaded_field(memory, name, names[name], getattr(loaded, name), data, own)
        assign(loaded, schema.shape, name, fields[name].snapshot.value)
    if memory.instance is None:
        memory.instance = loaded
    if schema.shape.is_model:
        given = given_in(loaded) - {name for name in names if names[name].decode() in unset}
        unsaved = given_in(memory.instance) - memory.given.names if memory.given else ()
        memory.given = Given(frozenset(given), parts.get(OWN_UNSET))
        set_given(memory.instance, given.union(unsaved))
    for name, field in fields.items():
        memory.claim(field.snapshot)
        if (former := memory.fields.get(name)) is not None:
            memory.outdated.add([(former.snapshot, f"{STATE}.{name}")], Why.COPIED)
            if getattr(memory.instance, name, None) is former.snapshot.value:
                assign(memory.instance, schema.shape, name, field.snapshot.value)
    memory.fields.update(fields)
    memory.is_complete = False


def _refuse_renamed(
    memory: Memory, names: Mapping[str, bytes], read: set[bytes], data: Mapping[str, Any]
) -> None:
    """Raise `Unstorable` if a field may have been renamed. `names` has the stored name of each field.

    An empty table is not stored. So it is missing only beside an unknown collection, and only if no program has declared both.
    """
    schema, parts = memory.schema, memory.parts
    missing = [name for name in schema.values if names[name].decode() not in data]
    empty = [name for name in schema.rows if not has_field(parts, names[name])]
    if not (missing or empty):
        return
    unknown = [name.decode() for name in parts.names() if name not in read]
    if not missing:
        unknown = [name for name in unknown if _is_collection(memory, name.encode())]
        codec = memory.unknown.codec
        missing = [name for name in empty if unknown and not codec.has_seen_together([name, *unknown])]
    if unknown and missing:
        raise Unstorable(maybe_renamed(schema.model, unknown, missing))


def _is_collection(memory: Memory, name: bytes) -> bool:
    with suppress(DecodeError, TypeError):
        return bool(memory.parts.rows(name)) or type(memory.layout.decode_field(memory.parts, name)) is list
    return False


def _loaded_field(
    memory: Memory,
    name: str,
    stored_name: bytes,
    value: object,
    data: dict[str, Any],
    stored: dict[bytes, bytes],
) -> Field:
    found = stored_name.decode() in data
    supplied = found and memory.unknown.collect(data[stored_name.decode()], value)
    if not found and _has_used_default(memory, name):
        value = memory.schema.values[name](memory.plain(memory.schema.defaults[name]))
    if supplied or not found:  # a default factory may return a constant
        value = private_copy(value, memory.unknown)
    plain, snapshot = flatten(value, memory.unknown)
    field = Field(stored_name, snapshot, stored, {}, supplied)
    field.encoded = memory.encode(name, field, value, plain)
    if not found and plain != (default := memory.schema.defaults[name]):
        field.supplied = field.encoded != memory.encode(
            name, field, value, default
        )  # NaN equals only as bytes
    return field


def _has_used_default(memory: Memory, name: str) -> bool:
    """Whether the default of a field is a constant that has been put into a state, and so may carry its changes."""
    default = memory.schema.fields[name].node.get("default")
    return type(default) not in ATOMS and any(key in OWNED for key in mutable_parts([default]).ids())


def validation_input(memory: Memory, names: list[str]) -> dict[str, Any]:
    """The tables, and the plain data of these stored names."""
    data: dict[str, Any] = {one.source.name.decode(): one.table for one in memory.tables.values()}
    for name in names:
        try:
            data[name] = memory.layout.decode_field(memory.parts, name.encode())
        except (DecodeError, TypeError) as error:
            raise unreadable(f"{STATE}.{name}", error) from error
    return data
