"""Keeps an outage of the store from timing out the calls, and each other `TimeLimit`, of code that waits through it.

Such a caller could see its `CallTimeout` only after the outage, and would then crash. So for a process with a gate, an outage in which
its node has waited does not count towards the timeout. It may have begun right after the last renewal. All other callers time out as usual.
"""

from collections import deque
from collections.abc import Iterable
from functools import partial

from quorate.consensus.node_session import NodeSession
from quorate.core import Kernel, Pid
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
        kernel.paused_s = self._paused_s

    def _pause_changed(self, session: int, is_paused: bool) -> None:
        if is_paused:
            self._began_at = self._last_renewal()
        elif self._began_at is not None:
            self._outages.append((self._began_at, self._clock.monotonic()))
            self._began_at = None

    def _last_renewal(self) -> float:
        """When the outage may have begun that has just ended the lease."""
        renewed_at = self._clock.monotonic() - self._lease_s
        return max(renewed_at, self._outages[-1][1]) if self._outages else renewed_at

    def _paused_s(self, pid: Pid, since: float) -> float:
        cell = self._kernel.find(pid)
        if cell is None or cell.gate is None or not (answer := cell.gate.check()):
            return 0.0
        paused_s = _overlap_s(self._outages, since)
        if isinstance(answer, Pause):
            # A gate notices the end of the lease before the session reports it.
            began_at = self._began_at if self._session.is_paused else None
            present = self._last_renewal() if began_at is None else began_at, self._clock.monotonic()
            paused_s += _overlap_s([present], since)
        return paused_s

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
        left_s = began_at + timeout_s + _overlap_s(self._outages, began_at) - self._clock.monotonic()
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


def _overlap_s(outages: Iterable[tuple[float, float]], since: float) -> float:
    return sum(end - max(start, since) for start, end in outages if end > since)
