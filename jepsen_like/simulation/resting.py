"""A simulated loop on which an idle day costs almost nothing.

A node has *routines*: periodic looks that find nothing while nothing happens (`call_routinely`). Here they become rarer, the longer no
other timer has fired. When one fires, they return to their periods. So all other timers are on time, and no routine starves.
"""

import asyncio
from asyncio import events
from collections.abc import Callable
from contextvars import Context
from typing import Any

from quorate.core import Timer

from .clock import SimClock
from .loop import Group, SimLoop

AWAKE_S = 0.75  # after something has happened, for which routines keep their periods
STRETCH = 200.0  # later, a routine waits for this many times as long as the loop has been idle


class _Routine:
    def __init__(self, loop: "RestingLoop", group: Group, callback: Callable[[], object], due: float) -> None:
        self._loop, self._group, self._callback = loop, group, callback
        self.due = due
        self._timer: Timer | None = None

    def set(self, when: float) -> None:
        self.cancel()
        self._timer = self._loop.call_quietly(when, self._fire, self._group.bare_context.copy())
        if when > self.due:
            self._loop.delayed[self] = None

    def cancel(self) -> None:
        self._loop.delayed.pop(self, None)
        if self._timer is not None:
            self._timer.cancel()

    def _fire(self) -> None:
        self._loop.delayed.pop(self, None)
        self._callback()


class RestingLoop(SimLoop):
    """`active_at` is when the last timer has fired that is no routine."""

    def __init__(self) -> None:
        super().__init__()
        self.active_at = 0.0
        self.delayed: dict[_Routine, None] = {}

    def wake(self) -> None:
        """Something happens."""
        self.active_at = self.now
        for routine in list(self.delayed):
            routine.set(routine.due)

    def call_at_world(
        self, when: float, callback: Callable[..., object], args: tuple[Any, ...], context: Context | None
    ) -> events.TimerHandle:
        return super().call_at_world(when, self._happen, (callback, args), context)

    def call_quietly(
        self, when: float, callback: Callable[[], object], context: Context | None = None
    ) -> Timer:
        """Set a timer that does not count as something happening."""
        return super().call_at_world(when, callback, (), context)

    async def rest(self, seconds: float) -> None:
        """Sleep, without counting as something happening."""
        over = asyncio.Event()
        self.call_quietly(self.now + seconds, over.set)
        await over.wait()

    def _happen(self, callback: Callable[..., object], args: tuple[Any, ...]) -> None:
        self.wake()
        callback(*args)


class RestingClock(SimClock):
    """The clock of a node on a `RestingLoop`."""

    _loop: RestingLoop

    def call_routinely(self, period_s: float, callback: Callable[[], object], latest_s: float) -> Timer:
        loop, now = self._loop, self._group.moment(self._loop.now)
        routine = _Routine(loop, self._group, callback, now + period_s)
        idle_s = now - loop.active_at
        routine.set(now + min(latest_s, max(period_s, STRETCH * idle_s if idle_s > AWAKE_S else 0.0)))
        return routine
