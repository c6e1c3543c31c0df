"""A time limit that a program has given to one of the library's waits.

Code that waits at its gate could see the end of a limit only after the pause, and would then fail although it has had no time to work.
So a pause of the caller does not count. For code without a gate, the limit is one of the plain clock.
"""

from math import inf
from typing import TYPE_CHECKING

from quorate.core.runtime.timers import check_delay, timeout
from quorate.core.scheduling.call_context import CURRENT_PID

if TYPE_CHECKING:
    from .kernel import Kernel


class TimeLimit:
    """Make it in the code that waits. None means no limit. It counts from `began_at`, by default from now. NaN raises `ValueError`."""

    __slots__ = ("_began_at", "_kernel", "_limit_s", "_pid")

    def __init__(self, kernel: Kernel, limit_s: float | None, began_at: float | None = None) -> None:
        if limit_s is not None:
            check_delay(limit_s)
        self._kernel = kernel
        self._limit_s = inf if limit_s is None else limit_s
        self._began_at = kernel.clock.monotonic() if began_at is None else began_at
        self._pid = CURRENT_PID.get()

    def ends_at(self) -> float:
        """On the monotonic clock. A pause moves it."""
        return self._began_at + self._limit_s + self._paused_s()

    def left_s(self) -> float | None:
        """None if there is no limit."""
        if self._limit_s == inf:
            return None
        return max(0.0, self.ends_at() - self._kernel.clock.monotonic())

    def is_extended(self) -> bool:
        """For a timer that has fired: whether a pause has left some time."""
        return self._paused_s() > 0 and self._kernel.clock.monotonic() < self.ends_at()

    def timeout(self) -> timeout:
        return timeout(self._kernel.clock, self.left_s(), self.is_extended)

    def _paused_s(self) -> float:
        paused_s = self._kernel.paused_s
        return 0.0 if paused_s is None or self._pid is None else paused_s(self._pid, self._began_at)
