"""Remembers which keys have lately vanished with their sessions.

A holder that was killed or cut off may have sent a request to another system just before. So the next holder of a lock waits.

This is one node's own observation, by its own clock. No decision about ownership depends on it.
"""

from collections.abc import Sequence
from math import inf

from quorate.core import Clock

from .state.machine import Outcome
from .store import Event, Timing

KEPT_S = 120.0  # much longer than a session's lifetime


class Endings:
    """Pass it all changes of one copy of the store.

    A node that starts `replays` entries of unknown age. An ending among them counts as recent, unless its key was written since.
    """

    def __init__(self, clock: Clock) -> None:
        self.replays = True
        self._clock = clock
        self._tidy_at = inf
        self._last_revision = 0
        self._revisions: dict[int, float] = {}  # that have ended sessions, and when
        self._keys: dict[bytes, float] = {}  # likewise

    def vanished_at(self, key: bytes) -> float:
        """When the key has vanished with a session; -inf if it has not, or this node has missed it."""
        return self._keys.get(key, -inf)

    def applied(self, outcome: Outcome) -> None:
        if outcome.closed:
            self.ended(outcome.revision)
        self.seen(outcome.events)

    def ended(self, revision: int) -> None:
        """Sessions have ended at this revision. The events of their keys follow."""
        now = self._clock.monotonic()
        self._revisions[revision], self._last_revision = now, revision
        self._tidy_at = min(self._tidy_at, now + KEPT_S)

    def seen(self, events: Sequence[Event]) -> None:
        if not (events and self._revisions):
            return
        if self.replays or events[0].revision <= self._last_revision:
            for event in events:
                if (ending := self._revisions.get(event.revision)) is not None:
                    self._keys[event.key] = ending
                elif self.replays:
                    self._keys.pop(event.key, None)
        if (now := self._clock.monotonic()) >= self._tidy_at:
            self._revisions = _later(self._revisions, now - KEPT_S)
            self._keys = _later(self._keys, now - KEPT_S)
            self._tidy_at = now + KEPT_S

    def adopt(self, other: "Endings") -> None:
        """Take over what another copy of the store has seen."""
        self._revisions = other._revisions | self._revisions
        self._keys = other._keys | self._keys
        self._tidy_at = min(self._tidy_at, other._tidy_at)

    def session_changed(self, session: int, opened: bool) -> None:
        """With its first session, a node has caught up."""
        self.replays = False


def _later[K](endings: dict[K, float], than: float) -> dict[K, float]:
    return {key: ending for key, ending in endings.items() if ending > than}


def lifetime_s(store: object) -> float:
    """That of a session, unless the store has a `usual_timing` that it has stretched. A user's own `Store` states neither."""
    timing: Timing = getattr(store, "usual_timing", None) or getattr(store, "timing", None) or Timing()
    return timing.session_ttl_s


def delayed_until(store: object, key: bytes) -> float:
    """One lifetime after `Endings.vanished_at`. A store in memory knows of no deaths, and nor does a user's own."""
    endings: Endings | None = getattr(store, "endings", None)
    return -inf if endings is None else endings.vanished_at(key) + lifetime_s(store)
