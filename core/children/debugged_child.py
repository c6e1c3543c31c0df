"""A child process that follows the clock of a node that a breakpoint may stop."""

import threading
from typing import Any

from quorate.core.host.debugging import DebugClock
from quorate.core.runtime.ports import Clock

from .guarded_child import Launch, Starter
from .interpreter import Interpreter


class DebuggedChild(Interpreter):
    """An `Interpreter` of a node with this `clock`.

    If that is a `DebugClock`, the child shares the node's stdin, for its debugger, and its deadline moves while the clock stands.
    """

    def __init__(self, *args: Any, clock: Clock, **options: Any) -> None:
        self._clock = clock if isinstance(clock, DebugClock) else None
        self._ordering = threading.Lock()
        self._last: tuple[float, bool] | None = None  # order, with a deadline that is less `stood_s`
        super().__init__(*args, **options)
        if self._clock is not None:
            self._clock.follow(self)

    def postpone(self) -> None:
        """From any thread: repeat the last order, later by the time for which the clock has stood since."""
        if self._clock is not None and self._ordering.acquire(blocking=False):
            try:
                if self._last is not None:
                    super()._order(self._last[0] + self._clock.stood_s(), self._last[1])
            finally:
                self._ordering.release()

    def _order(self, deadline: float, stops: bool) -> None:
        with self._ordering:
            if self._clock is not None:
                self._last = deadline - self._clock.stood_s(), stops
            super()._order(deadline, stops)

    def _starter(self, launch: Launch) -> Starter:
        return super()._starter(launch._replace(stdin=self._clock is not None))

    def _close_own(self) -> None:
        with self._ordering:
            self._last = None
            super()._close_own()
