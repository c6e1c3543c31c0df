"""Turns the changes of a state into those of its parts."""

from enum import Enum

from quorate.durable.transactions.parts import Changes

from .borders import leave, require_unshared, take
from .checking import checked_row, checked_values
from .draft import Draft, come_back
from .flattener import checked_fields
from .layout import difference, parts_of, row_part
from .loading import stored_name_of
from .memory import OWN_UNSET, STATE, Given, Memory
from .originals import Row
from .records import ATOMS, given_in
from .round_trip import RoundTrip
from .sharing import homes_after
from .snapshot import Snapshot, ids_in
from .table_field import TableField
from .undo import set_mark
from .unknown import census

LARGE = 2000  # `Snapshot.members`, from which a field should be a `Table`: some 500 small records
LARGE_BYTES = 128 * 1024


def commit(memory: Memory) -> Changes:
    """Nothing is remembered as saved until all checks have passed, so that `forget` can still undo everything."""
    values = checked_fields(memory.instance, memory.schema.shape)
    unchanged, names, drafts = [], [], []
    for name, field in memory.fields.items():
        assigned = None if field.supplied else field.snapshot.assignments(values[name])
        if assigned is None or (
            assigned
            and (memory.unknown.any or not come_back(assigned, field.snapshot, memory.schema.attributes))
        ):
            names.append(name)
            continue
        unchanged.append(field.snapshot)
        if assigned:
            field.draft = field.draft or Draft(values[name], memory.unknown)
            drafts.append(
                (field, assigned, memory.encode(name, field, values[name], field.draft.after(assigned)))
            )
    changes: Changes = {}
    rows = _changed_rows(memory, changes, unchanged) if memory.tables else []
    early = memory.early
    if names or rows or changes or early is not None:
        trip = RoundTrip(unchanged, memory.plain, memory.warn)
        fields = checked_values(memory, names, values, trip)
        checked = [(one, key, checked_row(memory, one, key, trip)) for one, key in rows] if rows else []
        for name, snapshot, _ in fields:
            if type(snapshot.value) not in ATOMS:
                take(memory, snapshot, memory.fields[name].snapshot, f"{STATE}.{name}")
        for one, key, row in checked:
            if type(row.snapshot.value) not in ATOMS:
                take(memory, row.snapshot, one.source.snapshot_of(key), one.source.path)
        require_unshared(memory)
        before = census(memory.snapshots()) if memory.unknown.any else None
        places = None
        if trip.shares or memory.homes:
            places = {place: one.snapshot for place, one in memory.places().items() if not one.supplied}
        if rows or changes:
            _accept_rows(memory, checked, changes)
        for name, snapshot, encoded in fields:
            field = memory.fields[name]
            if type(field.snapshot.value) not in ATOMS:
                leave(memory, field.snapshot, snapshot, f"{STATE}.{name}")
            field.snapshot, field.draft = snapshot, None
            field.store(encoded, changes)
            size_bytes = sum(map(len, field.stored.values()))
            if name not in memory.large and (len(snapshot.members) >= LARGE or size_bytes >= LARGE_BYTES):
                _warn_of_size(memory, name, size_bytes)
        if places is not None:
            memory.homes = homes_after(memory.homes, places, memory.snapshots())
        if memory.outdated:
            memory.outdated.readmit(ids_in(memory.snapshots()))
        if before is not None:
            growth = census(memory.snapshots())
            growth.update(early)
            growth.subtract(before)
            memory.unknown.warn_of_dropped(growth)
    elif drafts or (memory.owner is not None and memory.owner.shared_at is not None):
        require_unshared(memory)
    for field, assigned, encoded in drafts:
        field.snapshot.accept(assigned)
        field.store(encoded, changes)
    if ((changes or early is not None) and not memory.is_complete) or (
        memory.given and memory.given.names != given_in(memory.instance)
    ):
        _complete(memory, changes)
    memory.early = None
    return changes


def _accept_rows(memory: Memory, checked: list[tuple[TableField, bytes, Row]], changes: Changes) -> None:
    for one, key, row in checked:
        if (old := one.source.known.get(key)) is not None and type(old.snapshot.value) not in ATOMS:
            leave(memory, old.snapshot, row.snapshot, one.source.path)
        if row.stored != one.source.stored().get(key):
            changes[row_part(one.source.name, key)] = row.stored
        elif key in one.source.known:
            row.steps = one.source.known[key].steps
        one.source.accept(key, row)
    for one in memory.tables.values():
        for key in one.rows.deleted:
            if (old := one.source.known.get(key)) is not None:
                leave(memory, old.snapshot, None, one.source.path)
            one.source.accept(key, None)


def _changed_rows(
    memory: Memory, changes: Changes, unchanged: list[Snapshot]
) -> list[tuple[TableField, bytes]]:
    """The rows to check. Adds the deleted ones to `changes`, and the others to `unchanged`."""
    if has_assigned_table(memory):
        adopt_tables(memory)
    changed = []
    for one in memory.tables.values():
        for key in one.rows.deleted:
            changes[row_part(one.source.name, key)] = None
        for key, value in one.rows.touched.items():
            row = one.source.known.get(key)
            if row is not None and row.snapshot.matches(value) and not row.supplied:
                unchanged.append(row.snapshot)
            else:
                changed.append((one, key))
    return changed


def has_assigned_table(memory: Memory) -> bool:
    return any(getattr(memory.instance, name, None) is not one.table for name, one in memory.tables.items())


def adopt_tables(memory: Memory) -> None:
    set_mark(memory)
    memory.tables.adopt(memory.instance)


def _complete(memory: Memory, changes: Changes) -> None:
    """Add the fields that are not stored yet, and remove the names that a validator has converted into fields."""
    if memory.given:
        _store_given(memory, changes)
    for field in memory.fields.values():
        if not field.stored or memory.consumed:
            changes.update(difference(field.stored, field.encoded))
            field.stored = field.encoded
    memory.is_complete = True
    while memory.consumed:
        changes.update(dict.fromkeys(parts_of(memory.parts, memory.consumed.pop().encode())))


def _store_given(memory: Memory, changes: Changes) -> None:
    given_in(memory.instance).update(memory.tables)  # as after a load
    given, before = frozenset(given_in(memory.instance)), memory.parts.get(OWN_UNSET)
    unset = {
        name: value[0] if value else ... for name, *value in (memory.layout.decode(before) if before else ())
    }
    for name in memory.schema.fields:
        stored_name, value = stored_name_of(memory, name).decode(), getattr(memory.instance, name)
        if name in given:
            unset.pop(stored_name, None)
        else:
            unset[stored_name] = value.value if isinstance(value, Enum) else value
    memory.given = Given(given, memory.layout.encode_unset(unset) if unset else None)
    if memory.given.stored != before:
        changes[OWN_UNSET] = memory.given.stored


def _warn_of_size(memory: Memory, name: str, size_bytes: int) -> None:
    memory.large += (name,)
    memory.warn(
        f"has {size_bytes:,} bytes in {STATE}.{name}, and each change pays for all of them. Keep "
        "what grows in a field of the type quorate.Table[key, row], where a message pays only for the rows that it touches"
    )
