"""What comes into a state gets an owner (`owners.py`), and what leaves it is watched (`outdated.py`)."""

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from threading import get_ident

from .memory import STATE, Memory
from .owners import SHARED
from .reach import mutable_parts, mutables_in, rows_in_memory
from .snapshot import Snapshot, ids_in
from .table import Table
from .unstorable import Unstorable

LAST_ROWS = 50  # see `take_unsaved`

UNSEEN: dict[Memory, int] = {}
"""The states that open transactions have used since `take_unsaved`, with their threads."""


def take(memory: Memory, new: Snapshot, old: Snapshot | None, path: str) -> None:
    """Become the owner of what a place has gained between two snapshots."""
    if memory.owner is not None and (values := mutables_in(new, old.ids() if old else ())):
        memory.owner.take(values, path)


def leave(memory: Memory, old: Snapshot, new: Snapshot | None, path: str) -> None:
    """Note what a place has lost between two snapshots."""
    if memory.owner is None or not (before := old.ids()):
        return
    staying = before & new.ids() if new else None
    if staying != before:
        memory.outdated.leaving.append((old.as_now(staying) if staying else old, path))


def give_back(memory: Memory, added: Snapshot, path: str) -> None:
    """An undo removes these objects again. They need an owner all the same, because a constant keeps its changes."""
    take(memory, added, None, path)
    leave(memory, added, None, path)


def unsaved(memory: Memory, most_rows: int | None = None) -> Iterator[tuple[Snapshot, str]]:
    """The objects that have come to their places since the last `changes`."""
    for name, field in memory.fields.items():
        if not field.snapshot.matches(value := getattr(memory.instance, name, None)):
            yield mutable_parts([value], field.snapshot.ids()), f"{STATE}.{name}"
    for name, (table, rows, source) in memory.tables.items():
        if (new := getattr(memory.instance, name, None)) is not table:
            if type(new) is Table:
                memory.tables.take(new, name)
                values = (
                    [*rows_in_memory(new), new] if most_rows is None else rows_in_memory(new)[-most_rows:]
                )
                yield mutable_parts(values), source.path
            else:
                yield mutable_parts([new]), source.path
        for key, value in list(islice(reversed(rows.touched.items()), most_rows)):
            if (row := source.known.get(key)) is None or not row.snapshot.matches(value):
                yield mutable_parts([value], row.snapshot.ids() if row else ()), source.path


def take_unsaved(memory: Memory) -> None:
    """Become the owner of what the open transaction has put into the state so far.

    Other objects ask for that before they commit. A long loop would then take quadratic time, so only its last rows count.
    """
    with memory.lock:
        for snapshot, path in unsaved(memory, LAST_ROWS):
            take(memory, snapshot, None, path)
        memory.outdated.contest()
    UNSEEN.pop(memory, None)


def look_at_others(memory: Memory) -> None:
    """A transaction that waits has not told anybody yet of the constants that it has assigned and changed."""
    for other, thread in list(UNSEEN.items()):
        if other is not memory and thread == get_ident():
            with suppress(RuntimeError):  # a thread of its message is changing it
                take_unsaved(other)


def require_unshared(memory: Memory) -> None:
    """Raises `EncodeError` if the transaction has met a value that another object has had too."""
    look_at_others(memory)
    if memory.owner is not None and memory.owner.shared_at is not None:
        raise Unstorable(SHARED).at(memory.owner.shared_at)


def ids_in_state(memory: Memory) -> set[int]:
    """Those of the objects whose changes the next commit would save."""
    tables = [getattr(memory.instance, name, None) for name in memory.tables]
    rows = [row for table in tables if type(table) is Table for row in rows_in_memory(table)]
    return {id(memory.instance), *map(id, tables), *ids_in([mutable_parts([memory.instance, *rows])])}
