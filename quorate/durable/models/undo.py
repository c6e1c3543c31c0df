"""Takes back the changes of a transaction or an inner block, in place. A *mark* is a point to which it can return."""

from dataclasses import replace

from .borders import give_back, leave, look_at_others, unsaved
from .memory import STATE, Mark, Memory
from .outdated import Why
from .records import reset, set_given
from .snapshot import Snapshot


def set_mark(memory: Memory, block: object = None) -> None:
    """Let `forget` return to the objects as of the last `changes`. The mark of a block needs the one without a block first."""
    if block not in memory.marks:
        memory.marks[block] = Mark(
            memory.instance,
            {name: replace(one, snapshot=one.snapshot.copy()) for name, one in memory.fields.items()},
            memory.tables.assignments(),
            memory.originals.mark(),
            memory.homes,
            memory.is_complete,
            memory.consumed.copy(),
            memory.given,
        )


def unmark(memory: Memory, block: object) -> None:
    if block in memory.marks:
        del memory.originals[memory.marks.pop(block).number]


def drop_marks(memory: Memory) -> None:
    if memory.marks:
        memory.marks = {}
        memory.originals.clear()
        for one in memory.tables.values():
            one.source.pinned.clear()


def forget(memory: Memory, block: object = None) -> None:
    """Undo the changes since the mark of a block, or since the last commit. Call it before the parts are undone.

    What differs in the parts afterwards is read again by `instance`.
    """
    memory.current, memory.early = False, None
    if memory.instance is None:
        return
    with memory.lock:
        if memory.owner is not None:
            for snapshot, path in unsaved(memory):
                give_back(memory, snapshot, path)
            look_at_others(memory)  # the undo may also take back their writes
            memory.outdated.contest()
        memory.outdated.restore()
        for snapshot in memory.snapshots():
            snapshot.restore()
        if block is None and memory.owner is not None:
            memory.owner.shared_at = None
        if memory.marks:
            _return_to(memory, memory.marks.get(block) or memory.marks[None])
            if block is None or block not in memory.marks:
                drop_marks(memory)
            unmark(memory, block)
        for field in memory.fields.values():
            field.draft = None
        values = {name: field.snapshot.value for name, field in memory.fields.items()}
        reset(
            memory.instance,
            memory.schema.shape,
            values | {name: memory.tables.shown(name) for name in memory.tables},
        )
        if memory.given:
            set_given(memory.instance, memory.given.names)
        memory.release()


def _return_to(memory: Memory, mark: Mark) -> None:
    if memory.instance is not mark.instance:
        leave(memory, Snapshot.of_record(memory.instance), None, STATE)
    for name, field in memory.fields.items():
        leave(memory, field.snapshot, mark.fields[name].snapshot, f"{STATE}.{name}")
    memory.instance, memory.homes = mark.instance, mark.homes
    memory.fields, memory.is_complete, memory.consumed = mark.fields, mark.is_complete, mark.consumed
    memory.given = mark.given
    memory.tables.restore(mark.tables)
    undone = []
    for (name, key), row in memory.originals[mark.number].items():
        source = memory.tables[name].source
        if (later := source.exchange(key, row)) is not None:
            undone.append((later.snapshot, source.path_of(key)))
    memory.outdated.readmit(memory.saved_ids())
    for snapshot in memory.snapshots():
        snapshot.restore()
    memory.outdated.add(undone, Why.COPIED, memory.snapshots())
