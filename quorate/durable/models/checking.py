"""Validates a changed field or row as its next load would. See `round_trip.py`."""

from contextlib import suppress
from functools import partial
from typing import Any

from .flattener import flatten
from .loading import validation_input
from .memory import Memory
from .originals import Row
from .records import assign
from .round_trip import RoundTrip
from .snapshot import Snapshot
from .table_field import TableField
from .unstorable import Unstorable


def checked_values(
    memory: Memory, names: list[str], values: dict[str, Any], trip: RoundTrip
) -> list[tuple[str, Snapshot, dict[bytes, bytes]]]:
    schema, checked = memory.schema, []
    whole = None if schema.independent else _checked_whole(memory, names, values)
    for name in names:
        field, value = memory.fields[name], values[name]
        try:
            plain, snapshot = flatten(value, memory.unknown)
            encoded = memory.encode(name, field, value, plain)
            loaded = (
                schema.values[name](plain, partial(_is_stored, memory))
                if whole is None
                else getattr(whole, name)
            )
            if loaded is not value and (mended := _settle(memory, value, plain, loaded, trip)) is not None:
                plain, snapshot = mended
                encoded = memory.encode(name, field, snapshot.value, plain)
                assign(memory.instance, schema.shape, name, snapshot.value)
        except Unstorable as error:
            error.within(f".{name}")
            raise
        checked.append((name, snapshot, encoded))
    return checked


def _checked_whole(memory: Memory, changed: list[str], values: dict[str, Any]) -> Any:
    """The next load of a model whose validators see several fields. They must leave the unchanged ones as they are."""
    data = validation_input(memory, memory.others)
    for name, field in memory.fields.items():
        with Unstorable.below(f".{name}"):
            data[field.name.decode()] = memory.plain(values[name])
    loaded = memory.schema.whole(data, partial(_is_stored, memory))
    for name in memory.fields:
        if name not in changed and (again := getattr(loaded, name)) is not values[name]:
            with Unstorable.below(f".{name}"):
                _settle(
                    memory,
                    values[name],
                    data.get(memory.fields[name].name.decode()),
                    again,
                    RoundTrip([], memory.plain, memory.warn),
                )
    return loaded


def checked_row(memory: Memory, table: TableField, key: bytes, trip: RoundTrip) -> Row:
    value, source = table.rows.touched[key], table.source
    path = source.path_of(key)
    table.rows.check_key(key)
    try:
        plain, snapshot = flatten(value, memory.unknown)
        data = memory.layout.encode(plain, path)
        if (
            mended := _settle(memory, value, plain, source.validate(plain, partial(_is_stored, memory)), trip)
        ) is not None:
            data, snapshot = memory.layout.encode(mended[0], path), mended[1]
    except Unstorable as error:
        raise error.at(path) from error.__cause__
    return Row(snapshot, data)


def _is_stored(memory: Memory, check: object, value: object, _: Exception) -> bool:
    """The `Overrule` of a change."""
    return memory.objections.is_known(check, value, partial(_validate_stored, memory))


def _validate_stored(memory: Memory) -> None:
    """Validate the stored form of the fields, and of the rows in memory."""
    names = [field.name.decode() for field in memory.fields.values() if field.stored]
    with suppress(Unstorable):  # the error of the change is the one to report
        memory.schema.whole(
            validation_input(memory, [*memory.others, *memory.consumed, *names]), memory.objections.to_stored
        )
        for _, _, source in memory.tables.values():
            for row in source.known.values():
                source.validate(memory.layout.decode(row.stored), memory.objections.to_stored)


def _settle(
    memory: Memory, value: object, plain: object, loaded: object, trip: RoundTrip
) -> tuple[Any, Snapshot] | None:
    """Compare a value with its next load. If that has replaced anything in it, returns it flattened anew."""
    if memory.unknown.any:
        memory.unknown.collect(plain, loaded)
    before = trip.replacements
    kept = trip.settled(value, loaded)
    return None if trip.replacements == before else flatten(kept, memory.unknown)
