"""The time at which one object next has something to do, which its state keeps in the part `DUE`.

The part may be early, but is never late or missing. It is made earlier in the transaction that needs that. It is made later by a
`review`, at the latest when the owner wakes the object (`waker.py`). So an object that is always busy does not change it.
"""

from collections.abc import Callable
from math import inf

from quorate.durable.stores.hints import DUE
from quorate.durable.transactions.journal import Journal
from quorate.registry.records.hint import IMMEDIATELY, Hint

_DUE_NOW = Hint(IMMEDIATELY).encode()

Source = Callable[[], Hint | float | None]
"""Returns the earliest time at which its rows need the object to run, in seconds since 1970."""


class Agenda:
    """Its changes belong to the current transaction."""

    __slots__ = ("_journal", "_sources")

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._sources: tuple[Source, ...] = ()

    def watch(self, source: Source) -> None:
        """Whatever keeps rows that can be due has to call this before `take_over`, or else with its first row."""
        self._sources += (source,)

    def need(self, at: float, longest_s: float = inf) -> None:
        """Have the object run at this time. See `Hint`."""
        if self._journal.parts.get(DUE) == _DUE_NOW:  # as while an outbox is busy
            return
        stored = self._stored()
        if stored is None or at < stored.at:
            self._journal.change(DUE, Hint(at, longest_s).encode())

    def review(self) -> None:
        """Store the time that the sources name."""
        times = [source() for source in self._sources]
        hint = min((at if isinstance(at, Hint) else Hint(at) for at in times if at is not None), default=None)
        stored, now = self._stored(), self._journal.clock.wall()
        if hint is None:
            if stored is not None:
                self._journal.change(DUE, None)
        elif stored is None or max(stored.at, now) != max(hint.at, now) or stored.is_ahead(now):
            self._journal.change(DUE, hint.encode())

    def _stored(self) -> Hint | None:
        data = self._journal.parts.get(DUE)
        return None if data is None else Hint.decode(data)
