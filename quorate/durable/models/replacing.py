"""`self.state = new`. The state takes a copy, so that a constant never changes."""

import sys
from copy import copy

from .borders import ids_in_state, look_at_others, take_unsaved
from .flattener import checked_fields
from .memory import STATE, Memory
from .outdated import Why
from .owners import SHARED
from .reach import mutable_parts, private_copy, rows_in_memory
from .records import assign
from .table import Table
from .undo import set_mark
from .unstorable import Unstorable


def replace_instance(memory: Memory, new: object) -> None:
    """Go on with a copy of another instance. That one and the former one keep their values, and must not change."""
    model, shape = memory.schema.model, memory.schema.shape
    if type(new) is not model:
        raise TypeError(f"{STATE} must be a {model.__qualname__}, not a {type(new).__qualname__}")
    try:
        checked_fields(new, shape)
    except Unstorable as error:
        raise error.at(STATE) from None
    with memory.lock:
        take_unsaved(memory)
        if not memory.outdated.has_removed(new):
            new = _copy_in(memory, new)
        tables = (getattr(memory.instance, name, None) for name in memory.tables)
        rows = [row for table in tables if type(table) is Table for row in rows_in_memory(table)]
        is_held = sys.getrefcount(memory.instance) > 2
        if not is_held:  # only an undo can reach it, so its tables may go
            for name in memory.tables:
                assign(memory.instance, shape, name, None)
        set_mark(memory)
        former, memory.instance = memory.instance, new
        memory.replaced = former if memory.replaced is None else memory.replaced
        live = ids_in_state(memory)
        memory.outdated.readmit(live)
        snapshot = mutable_parts([former, *rows], live)
        if is_held:
            snapshot.value = former
        memory.outdated.add([(snapshot, STATE)], Why.REMOVED)


def _copy_in(memory: Memory, given: object) -> object:
    """It keeps what is in the state already, as after `dataclasses.replace(self.state, ...)`."""
    assert memory.owner is not None
    live = ids_in_state(memory)
    snapshot = mutable_parts([given], live)
    look_at_others(memory)
    tables = {id(getattr(given, name)) for name in memory.tables}
    if not memory.owner.may_take((snapshot.ids() | tables) - live):  # it may have another object's changes
        raise Unstorable(SHARED).at(STATE)
    new = private_copy(copy(given), memory.unknown, live)  # also of a frozen one, which a load assigns to
    memory.outdated.add_source(snapshot, STATE)
    for name in memory.tables:
        if type(table := getattr(new, name)) is dict and id(table) not in live:
            memory.tables.wrap(new, table)
        if type(table := getattr(new, name)) is Table and id(table) not in live:
            memory.tables.keep(table)
    return new
