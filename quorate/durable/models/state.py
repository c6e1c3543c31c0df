"""`ModelState`: the instance of a model that a `Durable` changes in place, and the parts that follow from its changes.

It only reads the parts. Its caller applies what `changes` returns, or calls `forget`. It calls `undo.drop_marks` when no undo can
take the changes back, and `begin` and `end` around each transaction. `loading.py`, `saving.py` and `undo.py` do the work, on its `Memory`.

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
from collections.abc import Callable
from typing import Any

from quorate.core import Codec
from quorate.durable.transactions.parts import Changes, Readable

from .borders import UNSEEN, ids_in_state, require_unshared
from .comparing import has_changed
from .flattener import flatten
from .guard import Guard
from .loading import load
from .memory import STATE, Field, Memory
from .outdated import Outdated, Why
from .owners import Owner
from .records import assign
from .replacing import replace_instance
from .saving import commit
from .schema import Schema
from .sharing import Separation
from .undo import drop_marks, forget
from .unstorable import Unstorable

MANY_OUTDATED = 1000


class ModelState:
    """The instance of a model over the parts of one object. `warn` gets a sentence without its subject, which is that object.

    An instance without an `owner` is only for reading.
    """

    __slots__ = ("memory", "outdated")

    def __init__(
        self,
        schema: Schema,
        parts: Readable,
        codec: Codec,
        warn: Callable[[str], None],
        owner: Owner | None = None,
    ) -> None:
        self.memory = Memory(schema, parts, codec, warn, owner)
        self.outdated = self.memory.outdated

    def instance(self) -> Any:
        """Raises `DecodeError` with the path of what does not validate."""
        memory = self.memory
        if not memory.current:
            load(memory)
        for name in memory.tables:
            if type(new := getattr(memory.instance, name, None)) is dict:
                with memory.lock:
                    memory.tables.wrap(memory.instance, new)
        return memory.instance

    def shows(self, instance: object) -> bool:
        return instance is self.memory.instance

    def is_held(self) -> bool:
        """Whether the program refers to the instance or to one of its tables."""
        memory = self.memory
        # The library's references are the argument and `Memory`; for a table, also the instance.
        return sys.getrefcount(memory.instance) > 2 or any(
            sys.getrefcount(one.table) > 3 for one in memory.tables.values()
        )

    def refresh(self) -> None:
        """Bring an unchanged instance up to date with the parts. Raises what `instance` raises."""
        memory = self.memory
        with memory.lock:
            memory.current = False
            memory.release()
            load(memory)

    def replace(self, new: object) -> None:
        """See `replace_instance`."""
        if new is not self.instance():
            replace_instance(self.memory, new)

    def changed(self) -> bool:
        """Whether the program has changed anything since the last `changes` or `forget`."""
        return has_changed(self.memory)

    def changes(self) -> Changes:
        """The parts to write; None deletes one. After `EncodeError` or `TooLarge`, call `forget`."""
        memory = self.memory
        if memory.outdated:
            with memory.lock:
                if memory.outdated.changed():
                    require_unshared(memory)
                    memory.outdated.check(ids_in_state(memory))
        if not memory.current:
            if not has_changed(memory):
                return {}
            load(memory)
        with memory.lock:
            try:
                changes = commit(memory)
            except Unstorable as error:
                raise error.at(STATE) from error.__cause__
            memory.release()
        return changes

    def forget(self, block: object = None) -> None:
        """See `undo.forget`."""
        forget(self.memory, block)

    def guard(self) -> Callable[[], bool]:
        """Returns a function that tells whether anything has changed from now on.

        It also covers what the open transaction has taken out of the state, because that may be put back.
        """
        memory = self.memory
        with memory.lock:
            objects = [
                one for snapshot in (*memory.outdated, *memory.snapshots()) for one in snapshot.objects()
            ]
            instance, tables = memory.instance, [one.table for one in memory.tables.values()]
            guard = Guard([instance, memory.replaced, *objects, *tables])
        return lambda: instance is not memory.instance or guard.changed()

    # The course of a transaction

    def begin(self) -> bool:
        """Returns whether the program has changed a value since the last transaction, of which the state has a copy."""
        memory = self.memory
        assert memory.owner is not None
        memory.owner.shared_at = None
        return bool(memory.outdated) and Why.COPIED in memory.outdated.accept_edits()

    def end(self) -> None:
        """Make the state independent, as a load would: of the tables that were assigned, and each place of the others."""
        memory = self.memory
        UNSEEN.pop(memory, None)
        if memory.marks:
            drop_marks(memory)
        tables, outdated = memory.tables, memory.outdated
        if not (memory.homes or tables.assigned or tables.given or outdated.leaving or outdated):
            return
        with memory.lock:
            memory.outdated.release_sources()
            memory.tables.end(memory.instance)  # early, so that they keep the original rows
            memory.homes = memory.homes | dict.fromkeys(memory.tables.take_new_ids())
            if memory.homes:
                self._separate()
            memory.outdated.readmit(memory.saved_ids())
            memory.outdated.watch_leaving(memory.saved_ids())
            memory.release()
        if len(memory.outdated) >= MANY_OUTDATED:
            memory.unknown.warn_once(
                Outdated,
                f"keeps {len(memory.outdated):,} values that have left its state. Each message compares them, which is slow. "
                "Keep copies instead",
            )

    def close(self) -> None:
        """The object has stopped. Free its values, which `OWNED` would keep."""
        old = self.memory
        UNSEEN.pop(old, None)
        self.memory = Memory(old.schema, old.parts, old.unknown.codec, old.warn, old.owner)
        self.outdated = self.memory.outdated
        del old
        if self.memory.owner is not None:
            self.memory.owner.stop()

    def _separate(self) -> None:
        memory = self.memory
        homes, memory.homes = memory.homes, {}
        separation, former = Separation(homes, memory.unknown), []
        for (name, key), one in memory.places().items():
            if not homes.keys().isdisjoint(map(id, one.snapshot.objects())):
                path = f"{STATE}.{name}" if key is None else memory.tables[name].source.path_of(key)
                former.append((one.snapshot, path))
                one.snapshot = flatten(separation.own(one.snapshot.value, (name, key)), memory.unknown)[1]
                if isinstance(one, Field):
                    memory.claim(one.snapshot)
                    one.draft = None
                    assign(memory.instance, memory.schema.shape, name, one.snapshot.value)
        memory.outdated.add(former, Why.COPIED, memory.snapshots())
