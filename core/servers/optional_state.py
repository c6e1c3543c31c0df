"""State that only some servers need: concurrent calls, deferred replies, idle timeouts and continuations.

It is created on first use, so that an idle server without these features stays small. `ServerCell` decides
what runs when.
"""

from collections import deque
from collections.abc import Callable
from typing import Protocol

from quorate.core.processes.calls import Request
from quorate.core.processes.kernel import Kernel
from quorate.core.runtime.ports import Timer
from quorate.core.values.pid import Pid

from .reentrancy import ReentrantCall


class Continue:
    """A request to run `handle_continue` next."""

    __slots__ = ("info",)

    def __init__(self, info: object) -> None:
        self.info = info

    def __repr__(self) -> str:
        return f"continue with {self.info!r}"


class IdleTimeout:
    """No message arrived for `idle_timeout_s` seconds."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "idle timeout"


class Idling(Protocol):
    """The part of `ServerCell` that idle timeouts use."""

    kernel: Kernel

    def at_rest(self) -> bool: ...

    def go_on(self) -> None: ...


class OptionalState:
    """The optional state of one server."""

    __slots__ = (
        "active",
        "awaiting_exit",
        "continues",
        "idle_s",
        "idle_since",
        "pending_replies",
        "replies_after_exit",
        "running",
        "starting",
        "timed_out",
        "timer",
    )

    def __init__(self) -> None:
        self.continues: deque[Continue] = deque()
        self.pending_replies: dict[Request, None] = {}  # calls without a reply yet
        self.replies_after_exit: list[Callable[[], object]] = []  # sent when the process is dead
        self.awaiting_exit: dict[Pid, None] = {}  # the callers that get them, and all that wait for these
        self.running: dict[ReentrantCall, None] = {}
        self.starting = 0  # how many of them have not reached their first await
        self.idle_s: float | None = None
        self.idle_since = 0.0
        self.active = True  # a message was handled since `idle_since`
        self.timed_out: deque[IdleTimeout] = deque()
        self.timer: Timer | None = None

    def is_unused(self) -> bool:
        """Whether the server could do without it."""
        waits = self.continues or self.pending_replies or self.replies_after_exit or self.awaiting_exit
        return not (waits or self.running or self.starting) and self.idle_s is None

    def close(self, fail: Callable[[Request], object]) -> None:
        """Stop all concurrent calls, and `fail` those whose callers still wait for a reply."""
        self.stop_timer()
        for call in list(self.running):
            if not call.done:
                self.pending_replies.pop(call.request, None)
                fail(call.request)
            if call.driver is not None:
                call.driver.abandon()
        self.running.clear()
        pending_replies, self.pending_replies = self.pending_replies, {}
        for request in pending_replies:
            fail(request)

    # -- idle timeouts -------------------------------------------------------------------------------------

    def resting(self, cell: Idling) -> None:
        """Start counting idle time, because the server has nothing to do.

        There is one timer. If it fires too early, it is set again.
        """
        if self.idle_s is None or self.timed_out or self.running:
            return
        clock = cell.kernel.clock
        if self.active:
            self.active = False
            self.idle_since = clock.monotonic()
        if self.timer is None:
            left_s = self.idle_since + self.idle_s - clock.monotonic()
            self.timer = clock.call_later(max(0.0, left_s), self._ring, cell)

    def _ring(self, cell: Idling) -> None:
        self.timer = None
        if self.idle_s is None or not cell.at_rest():
            return  # the server is busy, and calls `resting` when it is done
        if cell.kernel.clock.monotonic() < self.idle_since + self.idle_s:
            self.resting(cell)
        else:
            self.timed_out.append(IdleTimeout())
            cell.go_on()

    def set_idle(self, cell: Idling, idle_s: float | None) -> None:
        self.idle_s = idle_s
        self.timed_out.clear()
        self.active = True
        self.stop_timer()
        if cell.at_rest():
            self.resting(cell)

    def stop_timer(self) -> None:
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None
