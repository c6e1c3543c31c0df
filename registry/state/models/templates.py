"""`Templates`: keeps `self.state = EMPTY` from carrying the changes of one object into the next.

What the program could assign again is a *template*: an assigned instance, or a part of one, to which it has another reference.
Until its transaction ends, it is the state, as in plain Python. Then the state goes on with a deep copy. The template keeps the
changes, because a queue or a task may have it. Its former values are remembered, and any other object starts from a copy of them.
The object that has made the changes is its *owner*, and gets the template as it is.

An unchanged template is copied immediately too, while another transaction uses it, or another object watches it for stray writes.
"""

import sys
from collections.abc import Container, Iterable
from copy import copy
from typing import Any
from weakref import WeakValueDictionary

from .records import ATOMS, assign, shape_of
from .remembered import REMEMBERED, Part, contents, is_same
from .row_log import RowLog, log_of
from .sharing import is_fixed, members_of, with_members
from .snapshot import Snapshot
from .table import Table
from .unstorable import Unstorable

MIXED = (
    "the assigned instance has the changes of another object that assigned it earlier, and was changed again since. "
    "If it is a template, assign copy.deepcopy(template) everywhere. To store it with all these changes, assign a deep copy here"
)

# What uses or watches each part of a template, by its id. It is global, because a constant serves all nodes of its process.
_USERS: "WeakValueDictionary[int, Template | Snapshot]" = WeakValueDictionary()
# With these, open transactions watch the templates of which they have taken copies. By their own ids.
_VISITORS: "WeakValueDictionary[int, Snapshot]" = WeakValueDictionary()


def _put(value: Any, at: Any, member: object) -> None:
    if (shape := shape_of(type(value))) is not None:
        assign(value, shape, at, member)
    else:
        value[at] = member


def _added(value: Any, known: Container[int]) -> dict[int, Any]:
    """The mutable objects below a value, by their ids, as far as the `known` ones."""
    found: dict[int, Any] = {}
    values = list((contents(value) or {}).values())
    while values:
        value = values.pop()
        if id(value) not in known and id(value) not in found and (members := contents(value)) is not None:
            found[id(value)] = value
            values += members.values()
    return {key: one for key, one in found.items() if not is_fixed(one)}


def _inner_ids(instance: object, many_rows: int) -> set[int]:
    """Those of the objects that can be reached only through the instance."""
    found: set[int] = set()
    values = [instance]
    while values:
        value = values.pop()
        if type(value) is Table and len(value) > many_rows:
            continue
        members = list((contents(value) or {}).values())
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

    __slots__ = ("__weakref__", "inner", "logs", "owner", "parts", "root")

    def __init__(self, value: object, live: set[int], many_rows: int, owner: object) -> None:
        self.owner = owner
        self.root = id(value)
        self.inner = _inner_ids(value, many_rows)
        self.logs: list[RowLog] = []
        self.parts: dict[int, tuple[Any, Any]] = {}  # by id: each object, and a shallow copy
        values = [value]
        while values:
            value = values.pop()
            if id(value) in self.parts or id(value) in live:
                continue
            part = REMEMBERED.get(id(value))
            if part is None and type(value) is Table and (log_of(value) or len(value) > many_rows):
                self.logs.append(RowLog(value))
                continue
            if (members := contents(value)) is None:
                continue
            if not is_fixed(value):
                self.parts[id(value)] = value, copy(value)
                user = _USERS.get(id(value))
                if user is None or (isinstance(user, Snapshot) and user.owner == owner):
                    _USERS[id(value)] = self
                    if part is not None:
                        part.was_mixed = part.is_mixed(is_in_use)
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

    def abandon(self) -> None:
        """No part is a template any more."""
        self.inner.update(self.ids())
        self.release()

    def end_logs(self) -> None:
        """Each large table becomes an ordinary part, unless it has stayed in the state."""
        while self.logs:
            (log := self.logs.pop()).end()
            if (table := log.table()) is not None and not table._quorate_rows.is_connected():
                self.parts[id(table)] = table, log.original(table)

    def added_ids(self, tables: set[int]) -> set[int]:
        """Those of the objects that the transaction has put into the parts, apart from the state's own `tables`."""
        known = self._former_ids() | tables
        return {key for value, _ in self.parts.values() for key in _added(value, known)}

    def remember(self, live: set[int]) -> bool:
        """Remember the former values, if the transaction has changed any. Returns whether it has."""
        changed = {key for key, pair in self.parts.items() if key not in live and not is_same(*pair)}
        if not changed:
            return False
        REMEMBERED.trim(len(self.parts))
        parts = []
        for key, (value, before) in self.parts.items():
            if key not in live:
                parts.append(part := copy(REMEMBERED.get(key)) or Part(value, self.owner))
                if part.before is None and key in changed:
                    part.before = before
        known = live | {
            id(one)
            for part in parts
            for one in (contents(part.value if part.before is None else part.before) or {}).values()
        }
        for part in parts:
            if part.before is not None:
                part.after = copy(part.value)
                part.added = [(one, copy(one)) for one in _added(part.value, known).values()]
            REMEMBERED.add(part)
        return True

    def _former_ids(self) -> set[int]:
        return {id(one) for _, before in self.parts.values() for one in (contents(before) or {}).values()}


class Admission:
    """One walk through an instance that is assigned to a state, whose transaction has assigned `templates` before."""

    def __init__(self, owner: object, templates: list[Template], live: set[int]) -> None:
        self._owner = owner
        self._templates = templates
        self._live = live
        self._done: dict[int, tuple[Any, Any]] = {}  # by id: each object, and its result
        self._swaps: list[tuple[Any, Any, Any]] = []  # an object of the program, a place in it, and a copy
        self.has_own_parts = False  # which the same object has assigned before
        self.omits_changes = False  # it has taken remembered values

    def unshared(self, value: Any) -> Any:
        """The value, or a copy, without any part of a template that another object has assigned."""
        own = self._unshared(value, copies=False)
        if self.omits_changes and self._swaps:  # they would give the program's objects former values
            self._done.clear()
            self._swaps.clear()
            own = self._unshared(value, copies=True)
        while self._swaps:
            _put(*self._swaps.pop())
        self._done.clear()  # `Template` would take these references for the program's
        return own

    def _unshared(self, value: Any, *, copies: bool) -> Any:
        done = self._done
        if type(value) in ATOMS or id(value) in self._live:
            return value
        if id(value) in done:
            return done[id(value)][1]
        user, source = _USERS.get(id(value)), value
        part = REMEMBERED.get(id(value))
        if isinstance(user, Template) and user not in self._templates:
            copies = True
            if id(value) in user.parts:
                source = user.parts[id(value)][1]
        elif (known := part or user) is not None:
            if known.owner == self._owner:
                self.has_own_parts = True
            else:
                copies = True
        if part is not None and part.owner != self._owner:
            source = self._former(part, source)
        if (log := log_of(value)) is not None and not any(log in one.logs for one in self._templates):
            copies = True
            source = log.original(value)
        if (members := contents(source) if copies else members_of(source)) is None:
            return value
        new = copy(source) if copies else value
        done[id(value)] = value, new
        changed = [
            (at, own) for at, one in members.items() if (own := self._unshared(one, copies=copies)) is not one
        ]
        if changed and is_fixed(value):
            done[id(value)] = value, with_members(value, changed)
            return done[id(value)][1]
        for at, own in changed:
            if copies:
                _put(new, at, own)
            else:
                self._swaps.append((value, at, own))
        return new

    def _former(self, part: Part, settled: Any) -> Any:
        """`settled` is its value without the changes of an open transaction.

        Raises `Unstorable` if the changes of the program cannot be told from those of the owner.
        """
        if part.before is None or is_same(settled, part.before):
            return settled
        if part.is_mixed(is_in_use) if settled is part.value else part.was_mixed:
            raise Unstorable(MIXED)
        self.omits_changes = True
        return part.before


def is_in_use(value: object) -> bool:
    """Whether an open transaction has assigned it."""
    return isinstance(_USERS.get(id(value)), Template)


def mark_watched(snapshots: Iterable[Snapshot], ids: set[int], owner: object) -> None:
    """No other state may take these objects themselves, because the snapshots would undo its changes as stray writes."""
    for snapshot in snapshots:
        if watched := ids.intersection(map(id, snapshot.objects())):
            snapshot.owner = owner
            _USERS.update(dict.fromkeys(watched, snapshot))


def mark_visitors(snapshots: Iterable[Snapshot]) -> None:
    _VISITORS.update({id(one): one for one in snapshots})


def dismiss_visitors(ids: set[int]) -> None:
    """The owner takes these objects again, so no other transaction may undo their changes as its own stray writes."""
    for reference in _VISITORS.valuerefs():
        if (snapshot := reference()) is not None and not ids.isdisjoint(map(id, snapshot.objects())):
            snapshot.give_up()
