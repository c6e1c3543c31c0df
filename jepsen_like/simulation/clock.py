"""The clock of one boot of a simulated node. Faults change its rate and make its wall clock jump.

Each boot's monotonic clock starts at a value of its own. The boot's `Group` (`loop.py`) converts between this clock and
global simulated time, which all nodes share. The loop's `time()`, which users' asyncio code sees, is the same clock.
"""

from collections.abc import Callable
from contextvars import Context
from typing import Any

from quorate.core import Timer

from .loop import Group, SimLoop

LEAST_S = 1e-9
"""The shortest delay of a timer. A shorter one might not advance a clock that shows 100,000 s, so code that waits for
the clock to advance would wait forever."""
EPOCH_S = 1_700_000_000.0  # the wall clock when global time is 0


class SimClock:
    """The `Clock` port of one boot. `reads_wall` and `reads_monotonic` count reads, as evidence for clock faults."""

    def __init__(self, loop: SimLoop, group: Group) -> None:
        self._loop = loop
        self._group = group
        self.wall_offset_s = 0.0
        self.reads_wall = 0
        self.reads_monotonic = 0

    @property
    def rate(self) -> float:
        """Seconds of this clock per second of global time."""
        return self._group.rate

    def monotonic(self) -> float:
        self.reads_monotonic += 1
        return self._group.local(self._loop.now)

    def wall(self) -> float:
        self.reads_wall += 1
        return EPOCH_S + self._group.moment(self._loop.now) + self.wall_offset_s

    def call_later(self, delay_s: float, callback: Callable[..., object], *args: Any) -> Timer:
        """Implement the port. The timer belongs to this boot, even if other code sets it: it waits while paused."""
        if delay_s > 0:
            delay_s /= self._group.rate
            delay_s = delay_s if delay_s > LEAST_S else LEAST_S  # noqa: FURB136 -- `max` is slow
        return self._loop.call_later_in(self._group, delay_s, callback, args)


class WorldClock:
    """Global simulated time, for tests and workloads. Faults do not affect it.

    A timer belongs to the process that sets it, or to that of `context`.
    """

    def __init__(self, loop: SimLoop, context: Context | None = None) -> None:
        self._loop = loop
        self._context = context

    def monotonic(self) -> float:
        return self._loop.now

    def wall(self) -> float:
        return EPOCH_S + self._loop.now

    def call_later(self, delay_s: float, callback: Callable[..., object], *args: Any) -> Timer:
        return self._loop.call_at_world(self._loop.now + max(0.0, delay_s), callback, args, self._context)
