"""Protects the session of a node whose tasks begin more calls than its processor can handle.

Each long turn of the loop lets more requests arrive for the next one. Replies take several turns, and so does the renewal of a session,
which would be lost before the replies had proved an overload. So this queue is judged by its *rounds* of `TURNS` turns.

It is *flooded* when long rounds have followed each other for a `PART` of a call's timeout, and each began with more waiting calls than
the last. A batch or a fixed number of clients does not do that. Calls are then refused only after a slow round, and while many wait.
"""

import asyncio
import math
from collections.abc import Callable
from contextvars import Context

from quorate.core.runtime.ports import Clock

from .overload_machine import CALM_S

TURNS = 4
LONG_S, SLOW_S = 0.25, 0.08  # of a round
ROUNDS, LEAST_S, PART = 3, 1.0, 0.2  # of growth. To begin a call is only a small part of its work
MANY = 500  # waiting calls
AT_A_ROUND = 32  # calls of each method that always pass


class LoopGuard:
    """The guard of one node. `waiting` counts its calls without a reply."""

    def __init__(self, clock: Clock, waiting: Callable[[], int]) -> None:
        self._clock = clock
        self._waiting = waiting
        self._begun: dict[str, int] = {}  # in this round, by method
        self._long_s = 0.0  # the last round with calls, if it was long
        self._long_at = -math.inf
        self._backlog = 0  # after that round, when the next calls began
        self._rounds, self._grown_s = 0, 0.0
        self._patience_s = 0.0  # the longest timeout that is shed

    def refuses(self, now: float, method: str, timeout_s: float) -> bool:
        """Decide about a new call."""
        if not self._begun:
            self._judge(now)
            self._turned(now, TURNS)
        begun = self._begun[method] = self._begun.get(method, 0) + 1
        return self._backlog > MANY and begun > AT_A_ROUND and timeout_s <= self._patience_s

    def _turned(self, began: float, left: int) -> None:
        if left:
            asyncio.get_running_loop().call_soon(self._turned, began, left - 1, context=Context())
            return
        now, self._long_s = self._clock.monotonic(), 0.0
        if now - began > (SLOW_S if self._patience_s else LONG_S):
            self._long_s, self._long_at = now - began, now
        self._begun.clear()

    def _judge(self, now: float) -> None:
        if now > self._long_at + CALM_S:
            self._long_s = self._patience_s = 0.0
        before, self._backlog = self._backlog, self._waiting() if self._long_s else 0
        if self._backlog <= before + AT_A_ROUND:
            self._rounds, self._grown_s = 0, 0.0
            return
        self._rounds += 1
        self._grown_s += self._long_s
        if self._rounds >= ROUNDS and self._grown_s >= LEAST_S:
            self._patience_s = max(self._patience_s, self._grown_s / PART)
