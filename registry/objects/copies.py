"""Notices a value that was read from a state without a model, or assigned to it, and then changed in place.

Such a change cannot be saved, because a program may change a copy for its own use. It can only be reported. Each copy is
encoded again once, so the cost follows what was read, and not the size of the state.
"""

import sys
from collections import deque
from dataclasses import dataclass

from quorate.core import Codec, QuorateError

RECENT = 16  # copies that are watched until the end; each older one is examined when it leaves these
IMMUTABLE = frozenset({type(None), bool, int, float, str, bytes})


@dataclass(slots=True, eq=False)
class _Copy:
    part: bytes
    data: bytes  # what it was decoded from
    value: object

    def is_held(self) -> bool:
        """Whether the program still has the value, and so may yet assign it."""
        return sys.getrefcount(self.value) > 2  # the attribute, and the argument


class Copies:
    """The copies that one message has read, or that code outside of messages has."""

    __slots__ = ("_changed", "_codec", "_recent")

    def __init__(self, codec: Codec) -> None:
        self._codec = codec
        self._recent: deque[_Copy] = deque()
        self._changed: dict[bytes, _Copy] = {}  # older ones, by part

    def read(self, part: bytes, data: bytes, value: object) -> None:
        if len(self._recent) >= RECENT and self._differs(oldest := self._recent.popleft()):
            self._changed[oldest.part] = oldest
        self._recent.append(_Copy(part, data, value))

    def assigned(self, part: bytes, value: object = None) -> None:
        """A part was assigned or deleted. That settles its copies, and `value`, wherever that was read."""
        self._changed.pop(part, None)
        self._recent = deque(one for one in self._recent if one.part != part and one.value is not value)

    def lost(self, *, over: bool) -> list[bytes]:
        """The parts whose copies were changed. Unless the reader is `over`, copies that it still holds stay watched."""
        changed, recent = self._changed.values(), self._recent
        self._changed = {one.part: one for one in changed if not over and one.is_held()}
        self._recent = deque(one for one in recent if not over and one.is_held())
        return [
            *(one.part for one in changed if one.part not in self._changed),
            *(one.part for one in recent if one not in self._recent and self._differs(one)),
        ]

    def _differs(self, copy: _Copy) -> bool:
        codec = self._codec
        try:
            data = codec.encode(copy.value)
            # An earlier version of a class may have written other bytes for the same value.
            return data != copy.data and data != codec.encode(codec.decode(copy.data, limited=False))
        except QuorateError:  # it could be stored when it was read
            return True
