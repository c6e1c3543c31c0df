"""Keeps an outage of the store from timing out the calls of code that waits through it.

Such a caller could see its `CallTimeout` only after the outage, and would then crash. So for a process with a gate, an outage in which
its node has waited does not count towards the timeout. It may have begun right after the last renewal. All other callers time out as usual.
"""

from collections import deque
from functools import partial

from quorate.consensus.node_session import NodeSession
from quorate.core import Kernel
from quorate.core.processes.calls import PendingCall
from quorate.core.scheduling.pause import Pause

KEPT = 64  # outages
MOMENT_S = 0.01


class CallTime:
    """For a node with a grace, whose lease lasts `lease_s`."""

    def __init__(self, kernel: Kernel, session: NodeSession, lease_s: float) -> None:
        self._kernel = kernel
        self._clock = kernel.clock
        self._session = session
        self._lease_s = lease_s
        self._outages: deque[tuple[float, float]] = deque(maxlen=KEPT)  # from when until when
        self._began_at: float | None = None  # the present one
        session.subscribe_pauses(self._pause_changed)
        kernel.deadlines.postpones = self._postpones

    def _pause_changed(self, session: int, is_paused: bool) -> None:
        now = self._clock.monotonic()
        if is_paused:
            last_end = self._outages[-1][1] if self._outages else now - self._lease_s
            self._began_at = max(now - self._lease_s, last_end)
        elif self._began_at is not None:
            self._outages.append((self._began_at, now))
            self._began_at = None

    def _postpones(self, call: PendingCall, timeout_s: float, began_at: float) -> bool:
        answer, left_s = self._gate_of(call), self._session.valid_for_s()
        # A lease may be longer than the default timeout. A shorter timeout is the user's own, and holds while the caller runs.
        is_silent = self._kernel.config.call_timeout_s <= timeout_s <= self._lease_s - left_s
        if answer is True and is_silent and self._session.grace_s:
            self._clock.call_later(left_s + MOMENT_S, self._look, call, timeout_s, began_at)
            return True
        return self._gets_more_time(call, timeout_s, began_at)

    def _gets_more_time(self, call: PendingCall, timeout_s: float, began_at: float) -> bool:
        answer, look = self._gate_of(call), partial(self._look, call, timeout_s, began_at)
        if isinstance(answer, Pause):
            answer.then(partial(self._clock.call_later, 0, look))  # when the outage is recorded
            return True
        excused_s = sum(end - max(start, began_at) for start, end in self._outages if end > began_at)
        left_s = began_at + timeout_s + excused_s - self._clock.monotonic()
        if not answer or left_s < MOMENT_S:
            return False
        self._clock.call_later(left_s, look)
        return True

    def _look(self, call: PendingCall, timeout_s: float, began_at: float) -> None:
        if not call.future.done() and not self._gets_more_time(call, timeout_s, began_at):
            call.expire(timeout_s)

    def _gate_of(self, call: PendingCall) -> bool | Pause:
        """The answer of the caller's gate. False if it has none."""
        cell = None if call.waiter is None else self._kernel.cells.get(call.waiter[1])
        return cell is not None and cell.gate is not None and cell.gate.check()
