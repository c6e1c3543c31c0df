"""The former values of templates that have kept the changes of a transaction. See `templates.py`.

They are global, because a constant serves all nodes of its process, and outlasts their objects. A list has no weak references.
So each part is held here, until `trim` finds that nothing else refers to it.
"""

import sys
from collections import Counter, OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from threading import RLock
from typing import Any

from .records import ATOMS, given_in, shape_of
from .sharing import members_of
from .table import Table

VISITS = (
    4  # of `trim`, for each new part: an instance, its tables and their rows become free in successive rounds
)


def contents(value: Any) -> dict[Any, Any] | None:
    """`members_of`, or the rows of a table."""
    return dict(value) if isinstance(value, Table) else members_of(value)


def is_same(value: Any, copied: Any) -> bool:
    """Whether an object still matches a shallow copy of it."""
    if isinstance(value, set):
        return bool(value == copied)
    if (shape := shape_of(type(value))) and shape.is_model and given_in(value) != given_in(copied):
        return False
    now, then = contents(value) or {}, contents(copied) or {}
    return list(now) == list(then) and all(
        one is other or (type(one) in ATOMS and type(one) is type(other) and one == other)
        for one, other in zip(now.values(), then.values(), strict=True)
    )


@dataclass(slots=True)
class Part:
    """One object of a template."""

    value: Any
    owner: object  # stands for the `Durable` that has changed the template
    before: Any = None  # a shallow copy from before its first change; None if it has changed only other parts
    after: Any = None  # the same, as of the end of its last transaction
    # Each object that the owner has put into it, and a shallow copy.
    added: Sequence[tuple[Any, Any]] = ()
    was_mixed: bool = False  # when the owner last assigned it

    def is_mixed(self, is_in_use: Callable[[object], bool]) -> bool:
        """Whether it has edits of the program on top of the owner's changes."""
        if self.before is None or is_same(self.value, self.before):
            return False
        if self.was_mixed or not is_same(self.value, self.after):
            return True
        for one, copied in self.added:
            later = REMEMBERED.get(id(one))  # the owner has assigned it inside another instance
            left = copied if later is None or later.after is None else later.after
            if not is_in_use(one) and not is_same(one, left):
                return True
        return False

    def references(self) -> list[int]:
        """An id for each reference from here to an object of the program."""
        copies = [self.before, self.after, *(copied for _, copied in self.added)]
        members = [one for copied in copies for one in (contents(copied) or {}).values()]
        objects = [self.value, *(one for one, _ in self.added), *members]
        return [id(one) for one in objects if type(one) not in ATOMS]


class Remembered(dict[int, Part]):
    """By the ids of their objects."""

    def __init__(self) -> None:
        super().__init__()
        # By id. Other holders discount these references, or each would wait for the other to let go.
        self.references: Counter[int] = Counter()
        self._round: OrderedDict[int, list[int]] = OrderedDict()  # the references of each part
        self._lock = RLock()  # nodes may run in several threads

    def add(self, part: Part) -> None:
        with self._lock:
            key = id(part.value)
            self._uncount(key)
            self[key] = part
            self._round[key] = part.references()
            self.references.update(self._round[key])

    def trim(self, new_parts: int = 1) -> None:
        """Visit the next few parts, and drop those that cannot be assigned again."""
        with self._lock:
            for _ in range(min(VISITS * new_parts, len(self))):
                key = next(iter(self._round))
                if sys.getrefcount(self[key].value) > 2:  # the part, and the argument
                    self._round.move_to_end(key)
                else:
                    self._uncount(key)
                    del self[key]

    def _uncount(self, key: int) -> None:
        for one in self._round.pop(key, ()):
            self.references[one] -= 1
            if not self.references[one]:
                del self.references[one]


REMEMBERED = Remembered()
