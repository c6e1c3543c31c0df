"""Paces the attempts of one outbox, so that thousands of receivers do not make the turns of the loop long. Pure.

An attempt begins when it gets one of `PLACES`. While messages wait, the oldest attempts are *overtaken* at a steady rate: they go on,
but lose their places. So stuck receivers delay the others by half a millisecond each. On a busy node, the rate falls to `OVERTAKEN` a turn.
"""

from collections import OrderedDict
from itertools import islice

PLACES = 32
OVERTAKEN, OVERTAKE_S = 10, 0.005


class Window:
    """Messages are known by their numbers. Some are `waiting` only if all places are taken."""

    __slots__ = ("_placed", "waiting")

    def __init__(self) -> None:
        self.waiting: OrderedDict[int, None] = OrderedDict()
        self._placed: dict[int, None] = {}

    def enter(self, number: int) -> bool:
        """Returns whether its attempt begins now. Otherwise it waits."""
        has_room = len(self._placed) < PLACES
        (self._placed if has_room else self.waiting)[number] = None
        return has_room

    def leave(self, number: int) -> int | None:
        """The message needs no place any more. Returns the one that gets it."""
        if number not in self._placed:
            self.waiting.pop(number, None)
        elif self.waiting:
            return self._replace(number)
        else:
            del self._placed[number]
        return None

    def overtake(self) -> list[int]:
        """Call this every `OVERTAKE_S` while messages wait. Returns those that begin now."""
        oldest = list(islice(self._placed, min(OVERTAKEN, len(self.waiting))))
        return [self._replace(number) for number in oldest]

    def _replace(self, number: int) -> int:
        del self._placed[number]
        following, _ = self.waiting.popitem(last=False)
        self._placed[following] = None
        return following
