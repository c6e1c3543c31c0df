"""Time limits of the library that must not run out because an object waits for the store."""

from math import inf

from quorate.consensus import Session
from quorate.core import Clock, timeout

from .grace import in_jeopardy, resumptions


class LeaseTime:
    """For the limits of one piece of work. Each begins again after a jeopardy, because the outage has begun before that."""

    __slots__ = ("_clock", "_resumptions", "_session", "_waited_at")

    def __init__(self, session: Session, clock: Clock) -> None:
        self._session = session
        self._clock = clock
        self._resumptions = resumptions(session)
        self._waited_at = -inf

    def since(self, began: float) -> float:
        """From when a limit counts that has begun at this time."""
        session = self._session
        if in_jeopardy(session) or resumptions(session) != self._resumptions:
            self._resumptions, self._waited_at = resumptions(session), self._clock.monotonic()
        return max(began, self._waited_at)

    def is_over(self, began: float, limit_s: float) -> bool:
        return self.since(began) + limit_s <= self._clock.monotonic()

    def timeout(self, limit_s: float) -> timeout:
        began = self._clock.monotonic()
        return timeout(
            self._clock, limit_s, lambda: self.since(began) > began and not self.is_over(began, limit_s)
        )
