"""Keeps the turns of the loop short while tasks begin more calls than the processor can handle, so that replies and sessions go first.

Otherwise each long turn lets more requests arrive for the next one. After two long turns, the pacer is `active`: `AT_A_TURN` calls begin in
a turn, and the others are `held`. If they take less than a `SHARE` of a long turn, it has another cause, and more may begin.
"""

import asyncio
import math
from contextvars import Context

from quorate.core.runtime.ports import Clock

from .held_calls import HeldCalls
from .overload_machine import CALM_S

LONG_TURN_S = 0.04
AT_A_TURN = 32
SHARE = 0.04  # of a turn. To begin a call is only a small part of the work that it causes


class CallPacer:
    """The pacer of one node."""

    def __init__(self, clock: Clock) -> None:
        self.active = False
        self.held = HeldCalls(clock)
        self._clock = clock
        self._left = self._quota = AT_A_TURN
        self._armed = False  # `_turn` is scheduled
        self._turned_at = 0.0
        self._began_at: float | None = None
        self._probing = False
        self._long_at = self._needed_at = -math.inf

    def probe(self, now: float) -> None:
        """Measure this turn of the loop."""
        if not self._probing:
            self._probing = True
            asyncio.get_running_loop().call_soon(self._probed, now, context=Context())

    def rest(self, now: float) -> None:
        """Stop pacing, unless it was needed recently."""
        if self.active and not self.held.count and now > self._needed_at + CALM_S:
            self.active, self.held = False, HeldCalls(self._clock)

    def passes(self) -> bool:
        """Whether one more call may begin in this turn. If not, it has to wait in `held`."""
        if not self._left:
            return False
        if not self._armed:
            self._armed, self._began_at = True, None
            asyncio.get_running_loop().call_soon(self._turn, context=Context())
        self._left -= 1
        return True

    def _probed(self, began: float) -> None:
        self._probing, now = False, self._clock.monotonic()
        if now - began > LONG_TURN_S:
            if began < self._long_at + CALM_S:
                self.active, self._needed_at = True, now
            self._long_at = now

    def _turn(self) -> None:
        now, loop = self._clock.monotonic(), asyncio.get_running_loop()
        if not self.held.count:
            self._left = self._quota
            self._armed = False
            return
        if self.held.count > self._quota:
            self._needed_at = now
        if self._began_at is not None:
            share = SHARE / 4 if self.held.policy.sheds(now) else SHARE
            is_minor = (
                now - self._began_at < share * (now - self._turned_at) and now - self._turned_at > LONG_TURN_S
            )
            self._quota = max(
                AT_A_TURN, min(2 * self._quota, self.held.count) if is_minor else self._quota * 3 // 4
            )
        self._turned_at = now
        loop.call_soon(self._begin, context=Context())
        self.held.policy.served(self._quota)
        self.held.release(self._quota)  # these calls begin between the two callbacks
        loop.call_soon(self._turn, context=Context())

    def _begin(self) -> None:
        self._began_at = self._clock.monotonic() if self.held.released else None
