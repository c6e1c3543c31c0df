"""A queue of names that expire after a fixed time. It frees what routers and hosts keep for released partitions."""

from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from itertools import islice, takewhile
from math import inf

from quorate.core import Backlog, Clock

AT_A_TICK = 1000


class Expiries:
    """`expired(name)` runs inside `submit`, which is that of the `SingletonTransport`."""

    def __init__(
        self, clock: Clock, submit: Callable[..., object], after_s: float, expired: Callable[[bytes], object]
    ) -> None:
        self._now = clock.monotonic
        self._submit = submit
        self._after_s = after_s
        self._expired = expired
        self._times: OrderedDict[bytes, float] = OrderedDict()
        self._backlog = Backlog(clock)

    def add(self, name: bytes) -> None:
        """A name that is in the queue keeps its time."""
        self._times.setdefault(name, self._now() + self._after_s)

    def discard(self, name: bytes) -> None:
        self._times.pop(name, None)

    def tick(self) -> None:
        """Call this periodically."""
        due = takewhile(self._is_due, islice(self._times, AT_A_TICK))
        self._backlog.add_soon(partial(self._submit, self._expire), list(due))

    def _is_due(self, name: bytes) -> bool:
        return self._times.get(name, inf) <= self._now()

    def _expire(self, name: bytes) -> None:
        if self._is_due(name):
            del self._times[name]
            self._expired(name)
