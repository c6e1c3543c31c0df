"""Decides when the receiver of fragments confirms them, which moves the sender's window (see `send_queue.py`).

Each receipt costs both nodes a system call and a turn of the loop, so a large signal that has the lane to itself gets one per half
window. While small signals arrive too, the sender's window is small, and every read is confirmed. No fragment waits longer than
`DELAY_S` for its receipt, so a wrong guess about the window only costs time.
"""

from collections.abc import Callable

from quorate.core.runtime.ports import Clock, Timer

from .send_queue import SHARED_FOR_BYTES, WINDOW_BYTES

DELAY_S = 0.005


class Receipts:
    """The receipts that one link owes. `after_read` calls back at the end of the current read, and `send(received_bytes)` sends one."""

    def __init__(
        self,
        clock: Clock,
        after_read: Callable[[Callable[[], object]], object],
        send: Callable[[int], object],
    ) -> None:
        self._after_read = after_read
        self._clock = clock
        self._send = send
        self._received_bytes = self._confirmed_bytes = 0
        self._batches = 0
        self._shared_until = 0
        self._due = False  # at the end of this read
        self._timer: Timer | None = None

    def arrived(self, received_bytes: int, batches: int) -> None:
        """A fragment has arrived. The arguments are totals: the bytes of fragments, and the frames with small signals."""
        self._received_bytes = received_bytes
        if batches != self._batches:
            self._batches, self._shared_until = batches, received_bytes + SHARED_FOR_BYTES
        if received_bytes < self._shared_until or received_bytes - self._confirmed_bytes >= WINDOW_BYTES // 2:
            if not self._due:
                self._due = True
                self._after_read(self._confirm)
        elif self._timer is None:
            self._timer = self._clock.call_later(DELAY_S, self._delay_over)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _delay_over(self) -> None:
        self._timer = None
        self._confirm()

    def _confirm(self) -> None:
        self._due = False
        if self._received_bytes > self._confirmed_bytes:
            self._confirmed_bytes = self._received_bytes
            self._send(self._received_bytes)
