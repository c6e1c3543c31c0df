"""Keeps an outage of the store from timing out the calls of code that waits through it.

Such a caller could see its `CallTimeout` only after the outage, and would then crash. So the timeout of a call by a process with a
gate begins again when its node's session resumes. All other callers time out as usual.
"""

from functools import partial
from math import inf

from quorate.consensus.node_session import NodeSession
from quorate.core import Kernel
from quorate.core.processes.calls import PendingCall
from quorate.core.scheduling.pause import Pause

OVERDUE = 2 / 3  # with less of its lease left, a node has missed a renewal


class CallTime:
    """For a node with a grace."""

    def __init__(self, kernel: Kernel, session: NodeSession) -> None:
        self._kernel = kernel
        self._session = session
        self._resumed_at = -inf
        session.subscribe_pauses(self._pause_changed)
        kernel.deadlines.postpones = self._postpones

    def _pause_changed(self, session: int, is_paused: bool) -> None:
        if not is_paused:
            self._resumed_at = self._kernel.clock.monotonic()

    def _gate_of(self, call: PendingCall) -> bool | Pause:
        """The answer of the caller's gate. False if it has none."""
        cell = None if call.waiter is None else self._kernel.cells.get(call.waiter[1])
        return cell is not None and cell.gate is not None and cell.gate.check()

    def _postpones(self, call: PendingCall, timeout_s: float) -> bool:
        kernel, answer = self._kernel, self._gate_of(call)
        if isinstance(answer, Pause):
            answer.then(partial(self._go_on, call, timeout_s))
            return True
        has_resumed = kernel.clock.monotonic() - timeout_s < self._resumed_at
        # A lease may be longer than the default timeout. A shorter timeout is the user's own, and holds while the caller runs.
        is_overdue = timeout_s >= kernel.config.call_timeout_s and self._session.part_left() < OVERDUE
        if not (answer and self._session.grace_s and (has_resumed or is_overdue)):
            return False
        kernel.clock.call_later(0, self._go_on, call, timeout_s)
        return True

    def _go_on(self, call: PendingCall, timeout_s: float) -> None:
        if self._gate_of(call):
            self._kernel.deadlines.restart(call, timeout_s)
        else:
            call.expire(timeout_s)
