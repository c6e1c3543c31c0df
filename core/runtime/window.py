"""Paces work: a limited number of items are under way, and slow ones stop counting, so that they cannot hold up the others. Pure."""

from collections import OrderedDict
from itertools import islice, takewhile
from math import inf
from typing import Generic, TypeVar

T = TypeVar("T")


class Window(Generic[T]):
    """An item has one of `limit` places until it leaves, or is overtaken. `expire` overtakes it after `patience_s`.

    Items `enter`, and wait here for a place. A caller with a queue of its own lets them `begin` while there is `room`.
    """

    __slots__ = ("_patience_s", "limit", "under_way", "waiting")

    def __init__(self, limit: float, patience_s: float = inf) -> None:
        self.limit = limit
        self.under_way: dict[T, float] = {}  # until when they count; the oldest first
        self.waiting: OrderedDict[T, None] = OrderedDict()
        self._patience_s = patience_s

    def room(self) -> int:
        return max(0, int(self.limit) - len(self.under_way))

    def opens_at(self) -> float:
        """The time before which there is no room, unless an item leaves."""
        return -inf if self.room() else next(iter(self.under_way.values()))

    def begin(self, item: T, now: float) -> None:
        self.under_way.pop(item, None)
        self.under_way[item] = now + self._patience_s

    def enter(self, item: T, now: float = 0.0) -> bool:
        """Returns whether the item begins now. Otherwise it waits."""
        if has_room := len(self.under_way) + 1 <= self.limit:
            self.under_way[item] = now + self._patience_s
        else:
            self.waiting[item] = None
        return has_room

    def leave(self, item: T, now: float = 0.0) -> T | None:
        """The item needs no place any more. Returns the one that gets it."""
        if item not in self.under_way:
            self.waiting.pop(item, None)
            return None
        del self.under_way[item]
        if not self.waiting:
            return None
        self.begin(following := self.waiting.popitem(last=False)[0], now)
        return following

    def overtake(self, count: int, now: float = 0.0) -> list[T]:
        """The oldest items go on without their places. Returns those that begin instead."""
        oldest = list(islice(self.under_way, count))
        return [following for item in oldest if (following := self.leave(item, now)) is not None]

    def expire(self, now: float) -> list[T]:
        return self.overtake(len(list(takewhile(lambda until: until <= now, self.under_way.values()))), now)
