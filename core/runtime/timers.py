"""`sleep`, `timeout` and message timers on the `Clock` port, instead of asyncio's on the loop's clock."""

import asyncio
import math
from collections.abc import Callable
from types import TracebackType
from typing import Self

from .ports import Clock, Timer

REPRIEVE_S = 0.25  # how often an expired time limit asks whether it still has a reprieve


def check_delay(delay_s: float) -> None:
    """Raise `ValueError` for NaN. It would break the order of asyncio's timers, so others would not fire either."""
    if math.isnan(delay_s):
        raise ValueError(f"a delay or timeout must be a number of seconds, not {delay_s}")


def call_routinely(
    clock: Clock, period_s: float, callback: Callable[[], object], latest_s: float = math.inf
) -> Timer:
    """Set the timer for a routine look, which finds nothing while nothing happens. It fires within `latest_s`.

    A clock that skips idle days, as in a unit test, has a method of this name, and may wait longer than `period_s`.
    """
    routinely: Callable[..., Timer] | None = getattr(clock, "call_routinely", None)
    if routinely is None or latest_s <= period_s:
        return clock.call_later(min(period_s, latest_s), callback)
    return routinely(period_s, callback, latest_s)


async def sleep(clock: Clock, delay_s: float) -> None:
    """Suspend the caller for `delay_s` seconds of `clock`."""
    woken: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def wake() -> None:
        if not woken.done():
            woken.set_result(None)

    timer = clock.call_later(delay_s, wake)
    try:
        await woken
    finally:
        timer.cancel()


class MessageTimer:
    """A message to be sent later, as `send_after` returns it.

    `among` holds the pending timers of the receiver. This one is in it until it has fired or was cancelled.
    """

    __slots__ = ("_among", "_clock", "_due_s", "_timer")

    def __init__(
        self,
        clock: Clock,
        delay_s: float,
        act: Callable[[], object],
        among: "dict[MessageTimer, None] | None" = None,
    ) -> None:
        check_delay(delay_s)
        self._clock = clock
        self._among = among
        if among is not None:
            among[self] = None
        self._due_s: float | None = clock.monotonic() + max(0.0, delay_s)
        self._timer = clock.call_later(delay_s, self._fire, act)

    def cancel(self) -> None:
        """Do not send the message. Has no effect if it was already sent or cancelled."""
        self._over()
        self._timer.cancel()

    def left_s(self) -> float | None:
        """Seconds until the message is sent. None if it was already sent or cancelled."""
        return None if self._due_s is None else max(0.0, self._due_s - self._clock.monotonic())

    def _fire(self, act: Callable[[], object]) -> None:
        if self._due_s is not None:
            self._over()
            act()

    def _over(self) -> None:
        self._due_s = None
        if self._among is not None:
            self._among.pop(self, None)
            self._among = None


class timeout:
    """`async with timeout(clock, delay_s):` cancels its body after `delay_s` seconds and raises `TimeoutError`.

    None means no timeout; NaN raises `ValueError`. Any other cancellation passes through as `CancelledError`.
    While `reprieve()` is true, the body goes on after its time.
    """

    def __init__(
        self, clock: Clock, delay_s: float | None, reprieve: Callable[[], bool] | None = None
    ) -> None:
        if delay_s is not None:
            check_delay(delay_s)
        self._clock = clock
        self._delay_s = delay_s
        self._reprieve = reprieve
        self._timer: Timer | None = None
        self._task: asyncio.Task[object] | None = None
        self._cancelling = 0
        self._expired = False

    async def __aenter__(self) -> Self:
        self._task = asyncio.current_task()
        if self._task is None:
            raise RuntimeError("timeout() must be used inside an asyncio task")
        self._cancelling = self._task.cancelling()
        if self._delay_s is not None:
            self._timer = self._clock.call_later(max(0.0, self._delay_s), self._expire)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if (
            self._expired
            and self._task is not None
            and self._task.uncancel() <= self._cancelling
            and kind is not None
            and issubclass(kind, asyncio.CancelledError)
        ):
            raise TimeoutError from error

    def _expire(self) -> None:
        assert self._task is not None
        if self._reprieve is not None and self._reprieve():
            self._timer = self._clock.call_later(REPRIEVE_S, self._expire)
            return
        self._expired = True
        self._task.cancel()
