"""One limit on all that a node begins because its time has come, so that calls go first.

Timetables take turns. The limit halves while the turns of the event loop are long, and slowly grows again while they are short.
"""

from collections.abc import Sequence
from math import inf
from typing import Any, Protocol

from quorate.core import Backlog, Clock, Timer

LEAST, MOST = 2, 64  # items that are under way
GROWTH = 0.125  # of the limit, for each punctual timer
AT_A_TURN = 8  # of one timetable, so that they can share their writes
HELD_S = 0.02  # after which an item no longer counts, so that neither a busy object nor a busy application holds up the others
LATE_S = 0.005  # a timer that is later shows a busy loop
SOON_S = 0.001


class Asker(Protocol):
    def take(self, most: int) -> Sequence[object]:
        """Remove and return the items that can begin. After none, it has to `ask` again."""
        ...

    def begin(self, item: Any, /) -> object: ...


class Budget:
    """Items are compared by identity."""

    def __init__(self, clock: Clock, backlog: Backlog) -> None:
        self._clock = clock
        self._backlog = backlog
        self._limit = float(MOST)
        self._askers: dict[Asker, None] = {}  # in the order of their turns
        self._under_way: dict[object, float] = {}  # until when they count; the oldest first
        self._timer: Timer | None = None
        self._looks_at = inf

    def ask(self, asker: Asker) -> None:
        self._askers[asker] = None
        if len(self._askers) == 1:
            self._grant()

    def release(self, item: object) -> None:
        if self._under_way.pop(item, None) is not None:
            self._arm()

    def _grant(self) -> None:
        now = self._clock.monotonic()
        self._under_way = {item: until for item, until in self._under_way.items() if now < until}
        granted: list[tuple[Asker, Sequence[object]]] = []
        while self._askers and (free := int(self._limit) - len(self._under_way)) > 0:
            asker = next(iter(self._askers))
            del self._askers[asker]
            if items := asker.take(min(free, AT_A_TURN)):
                self._askers[asker] = None
                self._under_way |= dict.fromkeys(items, now + HELD_S)
                granted.append((asker, items))
        for asker, items in granted:
            self._backlog.add(asker.begin, items)
        self._arm()

    def _arm(self) -> None:
        if not self._askers:
            return
        now = self._clock.monotonic()
        at = now + SOON_S
        if len(self._under_way) >= int(self._limit):
            at = max(at, next(iter(self._under_way.values())))
        if at < self._looks_at:
            if self._timer is not None:
                self._timer.cancel()
            self._timer, self._looks_at = self._clock.call_later(at - now, self._look), at

    def _look(self) -> None:
        busy = self._clock.monotonic() - self._looks_at > LATE_S
        self._limit = max(LEAST, self._limit / 2) if busy else min(MOST, self._limit + GROWTH)
        self._timer, self._looks_at = None, inf
        self._grant()
