"""Whether the program has changed a state. Nothing is validated, and nothing counts as saved."""

from quorate.core import QuorateError

from .flattener import checked_fields, flatten
from .layout import UNSET, difference, row_part
from .memory import STATE, Memory
from .outdated import Why
from .snapshot import Snapshot
from .table_field import TableField
from .unstorable import Unstorable


def has_changed(memory: Memory) -> bool:
    """Whether the program has changed anything since the last `changes` or `forget`."""
    if memory.instance is None:
        return False
    try:
        values = checked_fields(memory.instance, memory.schema.shape)
        for name, field in memory.fields.items():
            if not field.snapshot.matches(values[name]) and _field_differs(memory, name, values[name]):
                return True
        for name, one in memory.tables.items():
            if values[name] is not memory.tables.shown(name) or _rows_differ(memory, one):
                return True
        return bool(memory.outdated and memory.outdated.changed(Why.COPIED))
    except Unstorable, QuorateError:
        return True


def _matches(memory: Memory, snapshot: Snapshot, value: object) -> bool:
    """`forget` cannot restore the inside of an opaque object. That is no change, because the next load replaces the object."""
    return snapshot.matches(value) if memory.current else value is snapshot.value and snapshot.is_intact()


def _derived_differ(memory: Memory, now: Snapshot, before: Snapshot) -> bool:
    """The encoded forms decide if `!=` holds, because it also holds between two NaNs."""
    return now.derived != before.derived and memory.layout.differs(
        memory.layout.encode(now.derived, STATE), memory.layout.encode(before.derived, STATE)
    )


def _field_differs(memory: Memory, name: str, value: object) -> bool:
    field = memory.fields[name]
    if _matches(memory, field.snapshot, value):
        return False
    plain, now = flatten(value, memory.unknown)
    if _derived_differ(memory, now, field.snapshot):
        return True
    changes = difference(field.encoded, memory.encode(name, field, value, plain))
    changes.pop(row_part(UNSET, field.name), None)
    return any(memory.layout.differs(data, field.encoded.get(part)) for part, data in changes.items())


def _rows_differ(memory: Memory, table: TableField) -> bool:
    _, rows, source = table
    if not rows.touched:
        return bool(rows.deleted)
    with memory.lock:
        rows.trim()
        source.count_step()
        for key, value in rows.touched.items():
            if (row := source.known.get(key)) is not None and _matches(memory, row.snapshot, value):
                continue
            plain, now = flatten(value, memory.unknown)
            if row is not None and _derived_differ(memory, now, row.snapshot):
                return True
            # For a reader, the parts may be newer than the row.
            stored = source.stored().get(key) if row is None else row.stored
            if memory.layout.differs(memory.layout.encode(plain, STATE), stored):
                return True
    return bool(rows.deleted)
