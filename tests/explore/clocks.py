"""Time in the worlds that have it: real time passes in whole ticks, and each clock runs at one bound of the drift.

The drift is so large that a few ticks show it. The numbers are exact in binary. On the fast clock, a session's lifetime is
two ticks. On the slow clock, that is exactly what `HolderSession.lasts_s` allows, so the proof has no slack here.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from quorate.consensus import Timing

TIMING = Timing(session_ttl_s=2.5, drift=0.5)
SLOW, FAST = 1 - TIMING.drift / 2, 1 + TIMING.drift / 2
MUCH_LATER = 100  # a tick by which every lifetime is over
GRACE_S = 1e9  # longer than any story


@dataclass(slots=True, eq=False)
class TickClock:
    """The clock of one node. Between steps it shows 0, so that a part does not differ by when it last ran."""

    rate: float
    tick: int = 0

    def monotonic(self) -> float:
        return self.tick * self.rate

    @contextmanager
    def at(self, tick: int) -> Iterator[float]:
        self.tick = tick
        yield self.monotonic()
        self.tick = 0
