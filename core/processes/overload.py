"""Refuses calls to overloaded callees before they are sent. The shell of `overload_machine.py`.

The caller's node decides, because it alone sees the whole delay of a call. So a refusal costs the callee nothing, has certainly had no
effect, and needs nothing of the protocol between nodes. A call that was sent is never refused.

`Overload.admit` is the only entrance. It never delays a call that it admits, so the messages of a sender keep their order.

A call counts in two queues: that of its method at its callee, and that of its `Way`. The second shows an overload that is spread over
many callees, such as that of a loop, a link or a database. Methods share no queue, so one whose calls do not wait is never refused.
The last resort is `loop_guard.py`, for a loop so flooded that all calls wait.

Most callees have one call at a time, which proves nothing. So a callee gets its queue with the second call that waits.

Calls are measured only while the node is `watching`, which begins when `CROWD` calls wait and one of them is slow.
"""

import asyncio
import math
from collections import OrderedDict
from collections.abc import Callable, Hashable
from contextvars import Context
from typing import TypeVar

from quorate.core.errors import CallRefused
from quorate.core.runtime.ports import Clock, Timer
from quorate.core.runtime.safe_logger import LimitedLogger

from .loop_guard import LoopGuard
from .overload_machine import CALM_S, FEW, Queue

CROWD = 8
SLOW_S = 0.05
SPREAD = 8  # a way refuses only if its calls are spread at least as widely as over so many equal callees
ABANDONED_LIMIT = 50_000  # calls whose replies are still expected after their callers have given up
SILENCE_S = 10.0  # of a way, after which those replies are expected no more
SWEEP_S, SWEPT = 0.25, 1000

Way = tuple[str, str, str]
"""What the calls to many callees have in common: the node, the class if it is known, and the method."""

F = TypeVar("F", bound=Callable[..., object])


def never_refused(method: F) -> F:
    """Mark a method of one of the library's singletons that has a queue with rules of its own."""
    vars(method)["_quorate_never_refused"] = True
    return method


class _Listed(Queue):
    """A queue in the table. That of a way has the sum of the `squares` of its callees' calls, and counts the calls to `idle` callees."""

    __slots__ = ("idle", "key", "refusal", "squares")

    def __init__(self, key: Hashable, now: float) -> None:
        Queue.__init__(self, now)
        self.key = key
        self.squares = self.idle = 0
        self.refusal = ""

    def concerns(self, is_busy: bool, timeout_s: float) -> bool:
        """Whether this way decides about a call. A few busy callees harm no others, and many harm no idle one that would be quick."""
        if self.waiting * self.waiting < SPREAD * self.squares:
            return False
        return is_busy or (self.idle >= FEW and self.is_standing(timeout_s))


class Overload:
    """The queues of one node's calls. `refused` counts the refusals."""

    def __init__(self, clock: Clock, log: LimitedLogger, waiting: Callable[[], int]) -> None:
        self.clock = clock
        self.watching = False
        self.refused = 0
        self.abandoned: OrderedDict[Passage, Callable[[], object] | None] = OrderedDict()
        self.queues: dict[Hashable, _Listed] = {}
        self.lone: dict[Hashable, Passage] = {}  # the calls whose callees have no queue
        self._log = log
        self._guard = LoopGuard(clock, waiting)
        self._empty: OrderedDict[Hashable, None] = OrderedDict()  # queues that are kept because they shed
        self._watch_until = 0.0
        self._loop_refusal = ""
        self._refused_task: object = None
        self._timer: Timer | None = None

    def watch(self, now: float) -> None:
        """Measure calls for a while."""
        self._watch_until = now + CALM_S
        if not self.watching:
            self.watching, self._loop_refusal = True, ""
            self._timer = Context().run(self.clock.call_later, SWEEP_S, self._sweep)

    async def admit(
        self, callee: Hashable, way: Way, timeout_s: float | None, shown: object
    ) -> "Passage | None":
        """Return immediately what `Deadlines.wait_for` needs to measure a call, or raise `CallRefused`, which names `shown`.

        `callee` is None if the call has to wait for an owner. That is no overload, so only the loop counts.
        """
        if timeout_s is None or timeout_s == math.inf:
            return None
        key = callee, way
        now, queue, own = self.clock.monotonic(), self.queues.get(way), self.queues.get(key)
        if queue is not None and queue.margin == math.inf and now >= queue.sheds_until:
            queue = None  # it refuses nothing
        is_busy = key in self.lone if own is None else own.waiting > 0
        if queue is not None and queue.concerns(is_busy, timeout_s) and queue.refuses(now, timeout_s):
            text = queue.refusal = queue.refusal or self._report(f"the method {way[2]} on {way[0]}")
        elif own is not None and own.refuses(now, timeout_s):
            text = own.refusal = own.refusal or self._report(f"the method {way[2]} of {shown}")
        elif self._guard.refuses(now, way[2], timeout_s):
            text = self._loop_refusal = self._loop_refusal or self._report("the event loop of this node")
        else:
            return None if callee is None else Passage(self, key, way, now, timeout_s)
        self.refused += 1
        self._watch_until = now + CALM_S
        task, self._refused_task = self._refused_task, asyncio.current_task()
        if task is self._refused_task:  # a caller that tries again in a loop must not block the replies
            await asyncio.sleep(0)
        raise CallRefused(text)

    def _report(self, what: str) -> str:
        """Log an overload, and return the text of its refusals."""
        self._log.warning(
            "%s is overloaded. The calls that it cannot serve raise CallRefused, and have no effect. "
            "Catch CallRefused or CallTimeout: a refusal is no OutcomeUnknown or OwnerTimeout",
            what,
        )
        return f"{what} is overloaded, so the call was refused; nothing happened. Call again later, or less often"

    def emptied(self, queue: _Listed, now: float) -> None:
        if now < queue.sheds_until:
            self._empty[queue.key] = None
        else:
            del self.queues[queue.key]

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _sweep(self) -> None:
        now = self.clock.monotonic()
        for _ in range(min(SWEPT, len(self.abandoned))):
            passage = next(iter(self.abandoned))
            if passage.is_expected(now):
                self.abandoned.move_to_end(passage)
            else:
                passage.end(served=False)
        for _ in range(min(SWEPT, len(self._empty))):
            queue = self.queues.get(self._empty.popitem(last=False)[0])
            if queue is not None and not queue.waiting:
                self.emptied(queue, now)
        self._refused_task = None
        self.watching = bool(now < self._watch_until or self.abandoned or self._empty)
        self._timer = self.clock.call_later(SWEEP_S, self._sweep) if self.watching else None


class Passage:
    """One admitted call. It counts from `begin` until `end`."""

    __slots__ = ("_callee", "_overload", "_places", "_sent_at", "_timeout_s", "_way")

    def __init__(self, overload: Overload, callee: Hashable, way: Way, now: float, timeout_s: float) -> None:
        self._overload = overload
        self._callee = callee
        self._way = way
        self._sent_at = now
        self._timeout_s = timeout_s
        self._places: tuple[tuple[_Listed, int], ...] = ()  # on its way, and at its callee unless it is lone

    def begin(self) -> None:
        queues, lone, callee = self._overload.queues, self._overload.lone, self._callee
        way = queues.get(self._way) or queues.setdefault(self._way, _Listed(self._way, self._sent_at))
        self._places, place = ((way, way.enter()),), 1
        if (first := lone.pop(callee, None)) is not None:
            queues[callee] = _Listed(callee, first._sent_at)
            first._join(queues[callee])
        if callee in queues:
            place = self._join(queues[callee])
        else:
            lone[callee] = self
        way.squares += 2 * place - 1
        way.idle += place == 1

    def _join(self, own: _Listed) -> int:
        self._places += ((own, own.enter()),)
        return own.waiting

    def end(self, *, served: bool) -> None:
        """Only the first end counts. `served` says that the callee has handled the call."""
        overload, places, self._places = self._overload, self._places, ()
        if not places:
            return
        now, (way, _), (own, own_place) = overload.clock.monotonic(), places[0], places[-1]
        is_lone = overload.lone.pop(self._callee, None) is self
        way.squares -= 1 if is_lone else 2 * own.waiting - 1
        way.idle -= is_lone or own_place == 1
        for queue, place in places:
            if served:
                queue.replied(now, place, now - self._sent_at, self._timeout_s)
            else:
                queue.leave()
            if not queue.waiting:
                overload.emptied(queue, now)
        if overload.abandoned and (forget := overload.abandoned.pop(self, None)) is not None:
            forget()

    def outlives_caller(self, forget: Callable[[], object] | None) -> bool:
        """The caller has given up. Returns whether the call still counts, as work for the callee. If so, its end calls `forget`."""
        overload = self._overload
        queued = any(queue.waiting > FEW for queue, _ in self._places)
        if queued and overload.watching and len(overload.abandoned) < ABANDONED_LIMIT:
            overload.abandoned[self] = forget
            return True
        self.end(served=False)
        return False

    def is_expected(self, now: float) -> bool:
        """Whether replies still come, but not yet those of much later calls."""
        return (len(self._places) == 1 and now - self._sent_at < SILENCE_S) or any(
            now - queue.replied_at < SILENCE_S and queue.front < self._sent_at + self._timeout_s
            for queue, _ in self._places
        )
