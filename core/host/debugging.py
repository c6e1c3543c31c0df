"""What lets a breakpoint stop a node without harm: a clock that stands still meanwhile.

`quorate/development.py` decides when the clock may stand still, and has the proof that this is safe.
"""

import threading
from collections.abc import Callable
from math import inf
from typing import Any, Protocol
from weakref import WeakSet

from quorate.core.runtime.ports import Timer
from quorate.core.runtime.timers import check_delay

from .real import RealClock

STOPPED_S = (
    0.5  # without a turn, after which a loop counts as stopped. Until then, slow code is reported as usual
)
STEP_S = 0.05  # the same soon after a stop, so that steps over many awaits use up no timeout
STEPPING_S = 1.0  # how soon
EARLY_S = 0.002  # by which the timers of a loop may be early


def unseen_by_debuggers(thread: threading.Thread) -> threading.Thread:
    """Let a thread go on while the debugger of PyCharm or VS Code has stopped all others."""
    vars(thread).update(pydev_do_not_trace=True, is_pydev_daemon_thread=True)
    return thread


class Follower(Protocol):
    """A child process whose deadline moves while the clock stands."""

    def postpone(self) -> None: ...


class DebugClock(RealClock):
    """Stands still while its loop is stopped, as far as `may_stand` has allowed that. Any thread may read it.

    Its timers go by it, and `wall` goes on. `real` is the clock that never stands still.
    """

    def __init__(self) -> None:
        self.real = RealClock()
        self._children = WeakSet[Follower]()
        self._lock = threading.RLock()  # the garbage collector's callback reads the clock too
        now = self.real.monotonic()
        self._read = now, now  # the real time of the last reading, and its result
        self._stopped_from, self._allowed_until, self._stepping_until = inf, -inf, -inf  # in real time
        self._timer: Timer | None = None

    def monotonic(self) -> float:
        return self._advance()[1]

    def stood_s(self) -> float:
        """For how long it has stood still in all."""
        real, shown = self._advance()
        return real - shown

    def call_later(self, delay_s: float, callback: Callable[..., object], *args: Any) -> Timer:
        check_delay(delay_s)
        return _Timer(self, delay_s, callback, args)

    def watch(self) -> None:
        """On the loop: note its turns from now on."""
        with self._lock:
            now, _ = self._advance()
            if now > self._stopped_from:
                self._stepping_until = now + STEPPING_S
            patience_s = STEP_S if now < self._stepping_until else STOPPED_S
            self._stopped_from = now + patience_s
        self._timer = self.real.call_later(patience_s / 5, self.watch)

    def unwatch(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        with self._lock:
            self._advance()
            self._stopped_from = inf

    def may_stand(self, until: float) -> None:
        """From another thread: allow it to stand still from now until this real time."""
        with self._lock:
            self._advance()
            self._allowed_until = until
            children = list(self._children)
        for child in children:
            child.postpone()

    def follow(self, child: Follower) -> None:
        with self._lock:
            self._children.add(child)

    def _advance(self) -> tuple[float, float]:
        with self._lock:
            before, shown = self._read
            now = self.real.monotonic()
            stood_s = max(0.0, min(now, self._allowed_until) - max(before, self._stopped_from))
            self._read = read = now, shown + (now - before - stood_s)
        return read


class _Timer:
    def __init__(
        self, clock: DebugClock, delay_s: float, callback: Callable[..., object], args: tuple[Any, ...]
    ) -> None:
        self._clock = clock
        self._due = clock.monotonic() + delay_s
        self._timer = clock.real.call_later(delay_s, self._fire, callback, args)

    def cancel(self) -> None:
        self._timer.cancel()

    def _fire(self, callback: Callable[..., object], args: tuple[Any, ...]) -> None:
        if (left_s := self._due - self._clock.monotonic()) > EARLY_S:
            self._timer = self._clock.real.call_later(left_s, self._fire, callback, args)
        else:
            callback(*args)
