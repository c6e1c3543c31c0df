"""A node's session as its own code sees it: the `Session` of the store's port, based on a `HolderSession`.

`HolderSession` decides whether the node may rely on the session. `NodeSession` reads the clock for it and notifies
subscribers. It notifies them only from `settle`, which an engine calls from the loop.
"""

from collections.abc import Callable
from math import inf

from quorate.core import Clock
from quorate.core.goals import reachable

from .sessions import HolderSession
from .store import NO_SESSION
from .watches import Subscribers, Subscription


class _ForkClock:
    """The time for a fork's copy of a lease. It runs out when the node dies, since the session may then be closed early."""

    def __init__(self, now: Callable[[], float], has_died: Callable[[], bool]) -> None:
        self._now, self._has_died = now, has_died

    def monotonic(self) -> float:
        return inf if self._has_died() else self._now()


class NodeSession:
    """The implementation of `Store.session`.

    `lapsed` is called from inside `valid` and similar methods when a session is first found to have ended. It must
    arrange for `settle` to run in a later turn of the loop.
    """

    def __init__(self, clock: Clock, holder: HolderSession, lapsed: Callable[[], object]) -> None:
        self._clock: Clock | _ForkClock = clock
        self._holder = holder
        self._lapsed = lapsed
        self._subscribers = Subscribers()
        self._told = NO_SESSION  # the session whose opening was reported and whose loss was not yet
        self._settling = False
        self._opened_at = 0.0
        self.losses = 0

    @property
    def id(self) -> int:
        if self._clock.monotonic() < self._holder.valid_until:
            return self._holder.id
        self._ran_out()
        return NO_SESSION

    def is_alive(self, session: int) -> bool:
        """Whether `id` is this one. Each gate asks that, so it is one step."""
        is_valid = self._clock.monotonic() < self._holder.valid_until
        return session == (self._holder.id if is_valid else self.id)

    def peek(self) -> int:
        """`id` for a report, which has no effect. So an observer does not tell a paused node of its loss before the node looks."""
        return self._holder.id if self._clock.monotonic() < self._holder.valid_until else NO_SESSION

    def valid(self) -> bool:
        if self._clock.monotonic() < self._holder.valid_until:
            return True
        self._ran_out()
        return False

    def valid_for_s(self) -> float:
        if not self.valid():
            return 0.0
        return max(0.0, self._holder.valid_until - self._clock.monotonic())

    def age_s(self) -> float:
        return 0.0 if self._told == NO_SESSION else self._clock.monotonic() - self._opened_at

    def part_left(self) -> float:
        """See `HolderSession`."""
        return self._holder.part_left(self._clock.monotonic())

    def lasts_s(self, session: int) -> float:
        return self._holder.lasts_s(session, self._clock.monotonic())

    def subscribe(self, callback: Callable[[int, bool], None]) -> Subscription:
        return self._subscribers.add(callback)

    def unsubscribe_all(self) -> None:
        """Drop all subscribers without notifying them."""
        self._subscribers.clear()

    def forked(self, has_died: Callable[[], bool]) -> None:
        """Call this in a forked child, with a check of the node's process."""
        self._clock = _ForkClock(self._clock.monotonic, has_died)

    def settle(self) -> None:
        """Notify subscribers of what has changed since the last call: a loss first, then an opening.

        If a callback changes something, all subscribers receive the present notification before the next one.
        """
        if self._settling:
            return
        self._settling = True
        try:
            while self._told != (believed := self._believed()):
                if self._told != NO_SESSION:
                    lost, self._told = self._told, NO_SESSION
                    self.losses += 1
                    self._subscribers.tell(lost, False)
                else:
                    self._told, self._opened_at = believed, self._clock.monotonic()
                    self._subscribers.tell(believed, True)
        finally:
            self._settling = False

    def _ran_out(self) -> None:
        """Let the holder give the session up for good, and have the loss reported."""
        if not self._holder.valid(self._clock.monotonic()) and self._told != NO_SESSION:
            reachable("session: a node finds that its session has run out")
            self._lapsed()

    def _believed(self) -> int:
        return self._holder.id if self._holder.valid(self._clock.monotonic()) else NO_SESSION
