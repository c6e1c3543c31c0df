"""Calls that wait on their own node, in order. They have not been sent, so they can still be refused, and cost their callee nothing."""

import asyncio
from collections import deque

from quorate.core.runtime.ports import Clock

from .overload_machine import Unsent

STEPS = 32  # a timeout is shortened in so many steps, because each different one needs a timer
DROPPED = 128  # calls that are refused in one turn of the loop


class HeldCalls:
    """`count` includes the calls that were released and have not gone on yet. No new call may overtake those.

    Call `release` regularly while there are any, if only with 0: it also ends the calls whose time is over.
    """

    def __init__(self, clock: Clock) -> None:
        self.count = 0
        self.released = 0
        self.policy = Unsent(clock.monotonic())
        self._clock = clock
        self._held: deque[tuple[asyncio.Future[float], float, float]] = deque()
        self._longest_s = 0.0  # of their timeouts
        self._dropping = False

    async def wait(self, now: float, timeout_s: float) -> float:
        """Returns the time that is left for the call, or 0 if it is refused."""
        turn: asyncio.Future[float] = asyncio.get_running_loop().create_future()
        self._longest_s = max(self._longest_s, timeout_s) if self._held else timeout_s
        timer = self._clock.call_later(timeout_s, _expire, turn) if timeout_s < self._longest_s else None
        self._held.append((turn, now, timeout_s))
        self.count += 1
        try:
            return await turn
        finally:
            self.count -= 1
            self.released -= turn.done() and not turn.cancelled() and turn.result() > 0
            if timer is not None:
                timer.cancel()

    def release(self, count: int) -> None:
        """Let up to so many calls begin."""
        now, dropped = self._clock.monotonic(), 0
        while self._held and not self._dropping:
            turn, since, timeout_s = self._held[0]
            used = (now - since) / timeout_s
            if turn.done() or self.policy.drops(now, used):
                _expire(turn)
                dropped += 1
            elif count > 0:
                turn.set_result(timeout_s * (1 - int(used * STEPS) / STEPS))
                self.released += 1
                count -= 1
            else:
                return
            self._held.popleft()
            if dropped == DROPPED:
                self._dropping = True
                asyncio.get_running_loop().call_soon(self._go_on, count)

    def _go_on(self, count: int) -> None:
        self._dropping = False
        self.release(count)


def _expire(turn: "asyncio.Future[float]") -> None:
    if not turn.done():
        turn.set_result(0.0)
