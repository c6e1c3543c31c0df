"""The commit and the undo of many rows, in slices that do not hold up the loop."""

from collections.abc import Iterator, Mapping

from quorate.durable.transactions.parts import Changes

from .borders import give_back, take
from .checking import checked_row
from .layout import row_part
from .memory import Memory
from .originals import Row
from .owners import disown
from .reach import mutable_parts
from .round_trip import RoundTrip
from .saving import adopt_tables, has_assigned_table
from .table_field import TableField
from .unknown import census

MANY_ROWS, ROWS_AT_ONCE = 500, 50  # a commit of more rows than the first takes them in slices of the second


def has_many_rows(memory: Memory) -> bool:
    """Whether `changes` would hold up the loop."""
    count = 0
    for name, (table, rows, source) in memory.tables.items():
        count += len(rows.touched) + len(rows.deleted)
        if (new := getattr(memory.instance, name, None)) is not table and isinstance(new, Mapping):
            count += len(new) + len(source.stored())
    return count > MANY_ROWS


def early_changes(memory: Memory) -> Iterator[Changes]:
    """Some of `changes`, in slices: the rows that the program has let go of. Raises what `changes` raises.

    Apply each slice before other code runs, which may use the state. Call `changes` or `forget` afterwards.
    """
    if memory.current and has_assigned_table(memory):
        for name in list(memory.tables):
            yield from ({} for _ in memory.tables.convert(memory.instance, name, ROWS_AT_ONCE))
        with memory.lock:
            adopt_tables(memory)
            memory.outdated.trim(memory.unknown.by_id)
        yield {}
    for name, table in list(memory.tables.items()):
        keys = [*table.rows.touched, *table.rows.deleted]
        for start in range(0, len(keys), ROWS_AT_ONCE):
            if not memory.current or getattr(memory.instance, name, None) is not table.table:
                break
            changes: Changes = {}
            try:
                with memory.lock:
                    for key in keys[start : start + ROWS_AT_ONCE]:
                        if _accept_early(memory, table, key, changes):
                            _release_early(memory, table, key)
            except Exception:
                yield changes  # the program may mend the row, and commit again
                raise
            yield changes


def _accept_early(memory: Memory, table: TableField, key: bytes, changes: Changes) -> bool:
    """Take the change of a row, unless `forget` may have to restore it for the program. Returns whether it can be released."""
    (_, rows, source), by_id = table, memory.unknown.by_id
    old, new = source.known.get(key), None
    if key in rows.touched:
        if old is not None and old.snapshot.value is rows.touched[key]:
            if old.snapshot.is_held(by_id, also_value=1):
                return False
            if not old.supplied and old.snapshot.matches(rows.touched[key]):
                return True
        new = checked_row(memory, table, key, trip := RoundTrip([], memory.plain, memory.warn))
        new.supplied = trip.shares
    elif key not in rows.deleted:
        return False
    if old is not None and old.snapshot.is_held(by_id, apart_from=new.snapshot if new else None):
        return False
    if (data := new.stored if new else None) != source.stored().get(key):
        changes[row_part(source.name, key)] = data
        memory.early = memory.early or census(())
        if memory.unknown.any:
            memory.early.update(new.snapshot.census if new else ())
            memory.early.subtract(old.snapshot.census if old else ())
    if new is not None:
        take(memory, new.snapshot, old.snapshot if old else None, source.path)
    rows.mark_stored(key)
    source.exchange(key, None)
    if new is None:
        return False
    source.known[key], rows.touched[key] = new, new.snapshot.value
    return True


def _release_early(memory: Memory, table: TableField, key: bytes) -> None:
    """A row that is held may share an object with another one. Only `_commit` sees both, so it checks the row again."""
    row = table.source.known[key]
    # References come first, because a thread may change a row and let go of it between the two checks.
    if row.snapshot.is_held(memory.unknown.by_id, also_value=1) or not row.snapshot.is_intact():
        row.supplied = True
    table.source.exchange(key, None)
    if row.supplied:
        table.source.accept(key, row)
    else:
        del table.rows.touched[key]
        disown(row.snapshot.objects())


def forget_early(memory: Memory) -> Iterator[None]:
    """Some of `forget`, which has to follow, in slices. It drops the rows that the program has let go of."""
    if None in memory.marks:
        memory.tables.restore(memory.marks[None].tables)
    for _, rows, source in list(memory.tables.values()):
        keys = list(rows.touched | rows.deleted | source.known | source.pinned)
        for start in range(0, len(keys), ROWS_AT_ONCE):
            with memory.lock:
                for key in keys[start : start + ROWS_AT_ONCE]:
                    _undo_row(memory, rows.touched.pop(key, None), source.known.get(key), source.path)
                    rows.mark_stored(key)
                    if (row := source.exchange(key, None)) is not None:
                        row.snapshot.restore()
                        if source.is_held(key, row):
                            source.known[key], rows.touched[key] = row, row.snapshot.value
                memory.outdated.trim_leaving(memory.unknown.by_id, list)
            yield
    for originals in list(memory.originals.values()):
        for count, (name, key) in enumerate(list(originals), 1):
            row, known = originals[name, key], memory.tables[name].source.known
            if key not in known and not (row and row.snapshot.is_held(memory.unknown.by_id)):
                del originals[name, key]
            if count % ROWS_AT_ONCE == 0:
                yield


def _undo_row(memory: Memory, value: object, row: Row | None, path: str) -> None:
    if row is None or not row.snapshot.matches(value):
        give_back(memory, mutable_parts([value], row.snapshot.ids() if row else ()), path)
