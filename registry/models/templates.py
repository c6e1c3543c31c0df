"""`Templates`: keeps `self.state = EMPTY` from carrying the changes of one object into the next.

What the program could assign again is a *template*: an assigned instance, or a part of one, to which it has another reference.
Until its transaction ends, it is the state, as in plain Python. Then the state goes
on with a deep copy, and the template gets back the values that it had. After a block, that waits for the end of the task, which may
still read its variables.

Meanwhile, and for as long as that state watches the template for stray writes, no other transaction may change it. So each
further assignment takes its copy immediately.
"""

import sys
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any
from weakref import WeakValueDictionary, ref

from .records import ATOMS, assign, attributes, given_in, reset, set_given, shape_of
from .row_log import RowLog, log_of
from .sharing import is_fixed, members_of, with_members
from .snapshot import Snapshot
from .table import Table

# What uses or watches each part of a template, by its id. It is global, because a constant serves all nodes of its process.
_USERS: "WeakValueDictionary[int, Template | Snapshot]" = WeakValueDictionary()
# The abandoned instances that have kept changes, by their ids: the state that has made those, and the instance.
_CHANGED: "dict[int, tuple[ref[Any], ref[Any]]]" = {}


def _members(value: Any) -> dict[Any, Any] | None:
    return dict(value) if isinstance(value, Table) else members_of(value)


def _member_ids(value: Any) -> set[int]:
    return set(map(id, value if isinstance(value, set) else (_members(value) or {}).values()))


def _inner_ids(instance: object, many_rows: int) -> set[int]:
    """Those of the objects that can be reached only through the instance."""
    found: set[int] = set()
    values = [instance]
    while values:
        value = values.pop()
        if type(value) is Table and len(value) > many_rows:
            continue
        members = list((_members(value) or {}).values())
        for index in range(len(members)):
            # The references are the value, the list, and the argument.
            if type(members[index]) not in ATOMS and sys.getrefcount(members[index]) == 3:
                found.add(id(members[index]))
                values.append(members[index])
    return found


class Template:
    """One assigned instance. The objects whose ids are in `live` were in the state before, so they are no parts of it.

    A table of more than `many_rows` has a `RowLog` instead of parts.
    """

    __slots__ = ("__weakref__", "inner", "logs", "parts", "root")

    def __init__(self, value: object, live: set[int], many_rows: int) -> None:
        self.root = id(value)
        self.inner = _inner_ids(value, many_rows)
        self.logs: list[RowLog] = []
        self.parts: dict[int, tuple[Any, Any]] = {}  # by id: each object, and a shallow copy
        values = [value]
        while values:
            value = values.pop()
            if id(value) in self.parts or id(value) in live:
                continue
            if type(value) is Table and (log_of(value) or len(value) > many_rows):
                self.logs.append(RowLog(value))
                continue
            if (members := _members(value)) is None:
                continue
            if not is_fixed(value):
                self.parts[id(value)] = value, copy(value)
                _USERS.setdefault(id(value), self)
            values += members.values()

    def ids(self) -> list[int]:
        return [*self.parts, *(id(log.table()) for log in self.logs if log.table() is not None)]

    def release_unused(self, key: int) -> None:
        """Release the state's instance, which has this id, if the program has let go of it."""
        # The library's references are the state, `parts`, and the argument.
        if key == self.root and key in self.parts and sys.getrefcount(self.parts[key][0]) == 3:
            self.release()

    def release(self) -> None:
        """The instance cannot be assigned again, so only what it shares with other objects is a template."""
        self.inner.add(self.root)
        for key in self.inner & self.parts.keys():
            del self.parts[key]
            _USERS.pop(key, None)
        for log in [log for log in self.logs if id(log.table()) in self.inner]:
            log.end()
            self.logs.remove(log)

    def has_changed(self) -> bool:
        return any(_member_ids(value) != _member_ids(before) for value, before in self.parts.values())

    def abandon(self, owner: object) -> None:
        """Leave all parts as they are now, because this state's object still uses them."""
        if self.root in self.parts and self.has_changed():
            with suppress(TypeError):  # it has slots, and no weak references
                _CHANGED[self.root] = (
                    ref(owner),
                    ref(self.parts[self.root][0], partial(_CHANGED.pop, self.root)),
                )
        self.inner.update(self.ids())
        self.release()

    def end_live_logs(self) -> None:
        """A table that has stayed in the state is no template."""
        for log in list(self.logs):
            if (table := log.table()) is not None and table._quorate_rows.is_connected():
                log.end()
                self.logs.remove(log)

    def restore(self, live: set[int]) -> None:
        for log in self.logs:
            log.restore()
        for value, before in self.parts.values():
            if id(value) in live:
                continue
            if (shape := shape_of(type(value))) is not None:
                reset(value, shape, attributes(before, shape))
                if shape.is_model:
                    set_given(value, given_in(before))
            elif not isinstance(value, Table):
                value.clear()
                (value.extend if isinstance(value, list | deque) else value.update)(before)
            elif not value._quorate_rows.is_connected():
                value._quorate_rows = before._quorate_rows


class Templates(list[Template]):
    """Those of the open transaction."""

    __slots__ = ()

    def unshared(self, value: Any, live: set[int]) -> Any:
        """The value, or a copy, without any part of a template that another transaction has assigned."""
        return self._unshared(value, live, {}, copies=False)

    def _unshared(self, value: Any, live: set[int], done: dict[int, Any], *, copies: bool) -> Any:
        if type(value) in ATOMS or id(value) in live:
            return value
        if id(value) in done:
            return done[id(value)][1]
        user, source = _USERS.get(id(value)), value
        if user is not None and user not in self:
            copies = True
            if isinstance(user, Template) and id(value) in user.parts:
                source = user.parts[id(value)][1]
        if (log := log_of(value)) is not None and not any(log in one.logs for one in self):
            copies = True
            source = log.original(value)
        if (members := _members(source) if copies else members_of(source)) is None:
            return value
        new = copy(source) if copies else value
        done[id(value)] = value, new
        changed = [
            (at, own)
            for at, one in members.items()
            if (own := self._unshared(one, live, done, copies=copies)) is not one
        ]
        if changed and is_fixed(value):
            done[id(value)] = value, with_members(value, changed)
            return done[id(value)][1]
        for at, own in changed:
            if (shape := shape_of(type(new))) is not None:
                assign(new, shape, at, own)
            else:
                new[at] = own
        return new


def has_changes_of_another(instance: object, owner: object) -> bool:
    return id(instance) in _CHANGED and _CHANGED[id(instance)][0]() is not owner


def is_in_use(value: object) -> bool:
    """Whether it was assigned, and does not have its values back yet."""
    return isinstance(_USERS.get(id(value)), Template)


def mark_watched(snapshots: Iterable[Snapshot], ids: set[int]) -> None:
    """These parts of templates were restored, and the snapshots watch them from now on."""
    for snapshot in snapshots:
        if watched := ids.intersection(map(id, snapshot.objects())):
            snapshot.take()
            _USERS.update(dict.fromkeys(watched, snapshot))
