"""The run queue of a node, which decides when its processes run.

However many processes are ready, the queue takes one callback of the event loop per turn. Each process handles at
most `slice_messages` before the next one runs. After `turn_messages` the queue returns to the loop, so that sockets
and timers are not starved. Calls to idle servers are handled in their callers' turns or on arrival, up to `turn_messages`
of them; further calls go through the queue. So do the bodies that messages or exit signals wake, if there are very many in one turn.
A process never runs inside another step of itself.
"""

import asyncio
import contextvars
import math
from collections import deque
from typing import NoReturn, Protocol

from quorate.core.runtime.ports import Clock, LoopMonitor
from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.runtime.slices import SLICE_S, Overtime
from quorate.core.values.pid import Pid

from .profile import Profile

log = SafeLogger("quorate.process")

UNTIMED = 16  # messages after which a turn looks at the clock, unless the loop monitor ticks before
DEPTH_LIMIT = 10  # for nested calls that are handled in their callers' turns


class Timed(Protocol):
    """A process, or a part of one, whose steps are timed."""

    @property
    def pid(self) -> Pid | None: ...

    def describe(self) -> str: ...


class Runnable(Timed, Protocol):
    """A process in the run queue."""

    scheduled: bool  # in the queue or running, so it must not be queued again

    def run(self, budget: int) -> int:
        """Handle up to `budget` messages and return their number."""
        ...

    def broken(self, error: BaseException) -> None:
        """End the process, because `run` raised. That is a bug in this library."""
        ...


class ClockMonitor:
    """The `LoopMonitor` where there are no threads, as in a simulation. It measures each step, but knows no stacks."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    @property
    def tick(self) -> float:
        return self._clock.monotonic()

    def blocked_since(self, tick: float) -> float:
        return tick

    def stack_since(self, began: float) -> str | None:
        return None

    def gc_time_s(self, began: float) -> float:
        return 0.0

    def stop(self) -> None:
        pass


class _Marker:
    """A place in the run queue. `reached` is resolved when its turn comes."""

    __slots__ = ("reached", "scheduled")
    pid = None

    def __init__(self, reached: "asyncio.Future[None]") -> None:
        self.reached = reached
        self.scheduled = False

    def run(self, budget: int) -> int:
        if not self.reached.done():
            self.reached.set_result(None)
        return 0

    def broken(self, error: BaseException) -> None:
        self.reached.cancel()

    def describe(self) -> str:
        return "the run queue"


class Scheduler:
    """The run queue of one node."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        clock: Clock,
        overtime: Overtime,
        *,
        slice_messages: int,
        turn_messages: int,
        slow_s: float,
    ) -> None:
        self.loop = loop
        self.slice_messages = slice_messages
        self._clock = clock
        self.overtime = overtime
        self._turn_messages = turn_messages
        self.slow_s = slow_s
        self.ready: deque[Runnable] = deque()
        self._armed = False
        # Calls that may still be handled in their callers' turns, before the next turn of the queue.
        self.inline_budget = self.inline_limit = turn_messages
        self._wakeups = 0  # of bodies, since the last turn of the queue
        self._context = contextvars.copy_context()  # that of the opener of the node; processes have their own
        self.monitor: LoopMonitor = ClockMonitor(clock)
        self._turned = -math.inf  # when the last turn began
        self.suspended: dict[Pid, list[asyncio.Future[None]]] = {}
        """Processes that wait for room in a send queue, with the futures that their tasks wait for."""
        self.slow_reports = 0
        self.steps = 0  # turns of processes, and the messages in them
        self.depth = 0  # of nested calls that are handled in their callers' turns

    def wake(self, process: Runnable) -> None:
        """Queue `process`, unless it is already queued or running."""
        if process.scheduled:
            return
        self.ready.append(process)
        process.scheduled = True
        if not self._armed:
            self.arm()

    def admits_wakeup(self) -> bool:
        """Whether one more body may be woken directly. The loop resumes all of those in one turn, however many they are."""
        self._wakeups += 1
        if self._wakeups > self._turn_messages and not self._armed:
            self.arm()  # early, so that only a flood reaches the limit
        return self._wakeups <= 2 * self._turn_messages

    def caught_up(self) -> "asyncio.Future[None]":
        """A future that is resolved when all processes that are queued now have had their turn."""
        marker = _Marker(self.loop.create_future())
        self.wake(marker)
        return marker.reached

    def requeue(self, process: Runnable) -> None:
        """Queue a process again, behind the others. It must be `scheduled`."""
        self.ready.append(process)
        if not self._armed:
            self.arm()

    def renew_soon(self) -> None:
        """Renew the budget for inline calls in the next turn of the loop."""
        if not self._armed:
            self.arm()

    def arm(self) -> None:
        """Schedule a turn of the queue on the loop."""
        self.loop.call_soon(self._turn, context=self._context)
        self._armed = True  # only now: `call_soon` raises RecursionError if the stack is exhausted

    def _turn(self) -> None:
        self._armed = False
        self.inline_budget, self._wakeups = self.inline_limit, 0
        ready = self.ready
        budget = timed_at = self._turn_messages
        monitor = self.monitor
        self._turned = self._clock.monotonic()
        while ready and budget > 0:
            process = ready.popleft()
            tick = monitor.tick
            try:
                budget -= process.run(min(budget, self.slice_messages)) + 1
            except BaseException as error:  # noqa: BLE001 -- it ends the process, not the node
                self.turn_failed(process, error)
            if monitor.tick != tick:
                self.ticked(process, tick)
            elif timed_at - budget < UNTIMED:
                continue
            timed_at = budget
            now = self._clock.monotonic()
            if now - self._turned > SLICE_S and not self.overtime.allows(self._turned, now):
                break
        self.steps += self._turn_messages - budget
        if ready and not self._armed:
            self.arm()

    def turn_failed(self, process: Runnable, error: BaseException) -> None:
        """End a process whose turn has raised."""
        log.error("bug in quorate: a turn of %s failed", process.describe(), exc_info=error)
        process.broken(error)
        if isinstance(error, KeyboardInterrupt):
            self.pass_on(error)

    def ticked(self, process: Timed, tick: float, where: str = "") -> None:
        """Report a process if it has blocked the loop for too long.

        Call this if the monitor's tick has changed during a step of the process.
        `tick` is the value from before the step. The step began after it and in this turn, but exactly when is unknown.
        `where` describes the place in the code, for a report without a stack.
        """
        now = self._clock.monotonic()
        seconds = now - max(self.monitor.blocked_since(tick), self._turned)
        if type(self.monitor) is Profile:
            self.monitor.count(process.pid, tick)
        if seconds > self.slow_s:
            self._report_slow(process.describe(), process.pid, now - seconds, seconds, where)

    def start_profile(self) -> Profile:
        """Measure each step from now on. Call this, and `stop_profile`, outside of all processes."""
        if not isinstance(self.monitor, Profile):
            self.monitor = Profile(self._clock, self.monitor)
        return self.monitor

    def stop_profile(self) -> None:
        if isinstance(self.monitor, Profile):
            self.monitor = self.monitor.monitor

    def _report_slow(self, who: str, pid: Pid | None, began: float, seconds: float, where: str) -> None:
        """Log that a process blocked the loop.

        The record includes the time spent in garbage collection, for which the process may not be to blame.
        """
        self.slow_reports += 1
        stack = self.monitor.stack_since(began)
        gc_time_s = self.monitor.gc_time_s(began)
        log.warning(
            "%s blocked the event loop for at least %.3f s%s. Use `await asyncio.to_thread(...)` for blocking work"
            + (". Stack:\n%s" if stack else "%s"),  # only a format string can allow line breaks
            who,
            seconds,
            f" ({gc_time_s:.3f} s of that in garbage collection)" if gc_time_s > 0 else "",
            stack or (f" ({where})" if where else ""),
            extra={
                "quorate": {"event": "slow", "who": who, "seconds": seconds, "where": where, "stack": stack}
                | {"gc_time_s": gc_time_s, "pid": pid}
            },
        )

    def pass_on(self, error: KeyboardInterrupt) -> None:
        """Let the user's Ctrl-C stop the program, after the process that it interrupted has exited."""
        self.loop.call_soon(_raise, error)


def _raise(error: BaseException) -> NoReturn:
    raise error
