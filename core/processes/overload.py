"""Refuses calls to overloaded callees before they are sent. The shell of `overload_machine.py`.

The caller's node decides, because it alone sees the whole delay of a call. So a refusal costs the callee nothing, has certainly had no
effect, and needs nothing of the protocol between nodes. A call that was sent is never refused.

A call waits in two queues: that of its callee, and that of its `Way`. The second shows an overload that is spread over many callees,
such as that of a loop, a link or a database.

It takes seconds to be sure of an overload. Meanwhile, calls that would only do harm are *held*: those that would make the turns of this
loop long (`call_pacer.py`), and those beyond a `WINDOW` to an object that has fallen behind, whose node would spend its time on receiving
them. Calls of processes are not held, because they must keep their place among the messages of their process.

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
from quorate.core.scheduling.call_context import CURRENT_PID

from .call_pacer import CallPacer
from .held_calls import HeldCalls
from .overload_machine import CALM_S, FEW, STEP, Queue

CROWD = 8
SLOW_S = 0.05
SPREAD = 8  # a way refuses only if its calls are spread at least as widely as over so many equal callees
ABANDONED_LIMIT = 50_000  # calls whose replies are still expected after their callers have given up
SILENCE_S = 10.0  # of a way, after which those replies are expected no more
SWEEP_S, SWEPT = 0.25, 1000
WINDOW = 256  # calls that are sent to a callee which has fallen behind
BEHIND_S = 0.1  # by which its delay has then risen, beyond one `STEP`

Way = tuple[str, str, str]
"""What the calls to many callees have in common: the node, the class if it is known, and the method."""

F = TypeVar("F", bound=Callable[..., object])


def never_refused(method: F) -> F:
    """Mark a method of one of the library's singletons that has a queue with rules of its own."""
    vars(method)["_quorate_never_refused"] = True
    return method


class _Listed(Queue):
    """A queue in the table. That of a way also has the number of calls for each callee."""

    __slots__ = (
        "_behind",
        "_least_s",
        "_serial",
        "_window",
        "callees",
        "front",
        "held",
        "key",
        "refusal",
        "squares",
    )

    def __init__(self, key: Hashable, now: float) -> None:
        Queue.__init__(self, now)
        self.key = key
        self.callees: dict[_Listed, int] = {}
        self.squares = 0  # the sum of the squares of those numbers
        self.front = now  # when the call with the latest reply was sent
        self.refusal = ""
        self.held: HeldCalls | None = None
        self._serial = True  # no reply has overtaken another
        self._behind = False
        self._window = WINDOW
        self._least_s = math.inf

    def advance(self, now: float, sent_at: float, place: int) -> None:
        """A call has its reply. A callee that works concurrently is never behind: it replies out of order, or with a steady delay."""
        if self.held is not None:
            self.held.policy.served(1)
        self._serial &= sent_at >= self.front
        self.front, self._least_s = sent_at, min(self._least_s, now - sent_at)
        holds = self.held is not None and (self.held.count > 0 or self.held.policy.sheds(now))
        self._behind = self._serial and (holds or now - sent_at > STEP * self._least_s + BEHIND_S)
        if self._behind and now > sent_at:  # add the calls that a round trip holds
            self._window = WINDOW + int(place * self._least_s / (now - sent_at))

    def is_full(self, now: float) -> bool:
        """Whether a new call to this callee has to be held."""
        return bool(self.held and self.held.count) or (self.waiting >= self._window and self._limits(now))

    def release(self, now: float, *, beginning: bool = False) -> None:
        if self.held is not None:
            self.held.release(
                (self._window - self.waiting if self._limits(now) else WINDOW)
                - self.held.released
                - beginning
            )

    def _limits(self, now: float) -> bool:
        """A silent callee may be waiting for a later call."""
        sheds = self.held is not None and self.held.policy.sheds(now)
        return self._behind and now - self.replied_at < (SILENCE_S if sheds else CALM_S)

    def count(self, callee: "_Listed", change: int) -> None:
        before = self.callees.pop(callee, 0)
        if after := before + change:
            self.callees[callee] = after
        self.squares += after * after - before * before

    def concerns(self, callee: "_Listed | None", timeout_s: float) -> bool:
        """Whether this way decides about a call. A few busy callees harm no others, and many harm no idle one that would be quick."""
        is_spread = self.waiting * self.waiting >= SPREAD * self.squares
        return is_spread and (callee in self.callees or self.is_standing(timeout_s))


class Overload:
    """The queues of one node's calls. `refused` counts the refusals."""

    def __init__(self, clock: Clock, log: LimitedLogger) -> None:
        self.clock = clock
        self.watching = False
        self.refused = 0
        self.pacer = CallPacer(clock)
        self.abandoned: OrderedDict[Passage, Callable[[], object] | None] = OrderedDict()
        self._log = log
        self._queues: dict[Hashable, _Listed] = {}
        self._empty: OrderedDict[Hashable, None] = OrderedDict()  # queues that are kept because they shed
        self._watch_until = 0.0
        self._refused_task: object = None
        self._loop = _Listed(None, 0.0)  # only for its `refusal`
        self._holding: dict[_Listed, HeldCalls] = {}
        self._timer: Timer | None = None

    def watch(self, now: float) -> None:
        """Measure calls for a while."""
        self._watch_until = now + CALM_S
        self.pacer.probe(now)
        if not self.watching:
            self.watching = True
            self._timer = Context().run(self.clock.call_later, SWEEP_S, self._sweep)

    async def hold(self, callee: Hashable, timeout_s: float | None, shown: object) -> float | None:
        """Wait until the loop and the callee have room for a call. Returns what is left of its timeout, or raises `CallRefused`.

        If `callee` is None, only the loop counts.
        """
        if CURRENT_PID.get() is not None:
            return timeout_s
        now, pacer, left_s = self.clock.monotonic(), self.pacer, timeout_s or math.inf
        own = self._queues.get(callee)
        if own is not None and own.held is not None and own.held.policy.refuses(now, own.held.count, left_s):
            left_s = 0.0
        elif pacer.active and not pacer.passes():
            refused = pacer.held.policy.refuses(now, pacer.held.count, left_s)
            left_s = 0.0 if refused else await pacer.held.wait(now, left_s)
            now, own = self.clock.monotonic(), self._queues.get(callee) if left_s else None
        if left_s and own is not None and own.is_full(now):
            own.held = self._holding[own] = own.held or HeldCalls(self.clock)
            left_s = await own.held.wait(now, left_s)
            own.release(self.clock.monotonic(), beginning=bool(left_s))  # perhaps no reply will
        if left_s:
            return timeout_s and left_s
        raise await self._refusal(own or self._loop, shown if own else "the event loop of this node")

    async def admit(
        self, callee: Hashable, way: Way, timeout_s: float | None, shown: object
    ) -> "Passage | None":
        """Return immediately what `Deadlines.wait_for` needs to measure a call, or raise `CallRefused`, which names `shown`."""
        if timeout_s is None or timeout_s == math.inf:
            return None
        now, queue, own = self.clock.monotonic(), self._queues.get(way), self._queues.get(callee)
        if queue is None or not queue.concerns(own, timeout_s) or not queue.refuses(now, timeout_s):
            queue = own
            if queue is None or not queue.refuses(now, timeout_s):
                return Passage(self, callee, way, now, timeout_s)
        self._watch_until = max(self._watch_until, queue.sheds_until)
        raise await self._refusal(queue, shown if queue is own else f"the method {way[2]} on {way[0]}")

    async def _refusal(self, queue: _Listed, shown: object) -> CallRefused:
        self.refused += 1
        if not queue.refusal:
            queue.refusal = f"{shown} is overloaded, so the call was refused; nothing happened. Call again later, or less often"
            self._log.warning("%s is overloaded. The calls that it cannot serve raise CallRefused", shown)
        task, self._refused_task = self._refused_task, asyncio.current_task()
        if task is self._refused_task:  # a caller that tries again in a loop must not block the replies
            await asyncio.sleep(0)
        return CallRefused(queue.refusal)

    def queue(self, key: Hashable, now: float) -> _Listed:
        queue = self._queues.get(key)
        if queue is None:
            queue = self._queues[key] = _Listed(key, now)
        return queue

    def emptied(self, queue: _Listed, now: float) -> None:
        if now < queue.sheds_until or queue in self._holding:
            self._empty[queue.key] = None
        else:
            del self._queues[queue.key]

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        for held in self._holding.values():
            held.release(held.count)

    def _sweep(self) -> None:
        now = self.clock.monotonic()
        for _ in range(min(SWEPT, len(self.abandoned))):
            passage = next(iter(self.abandoned))
            if passage.is_expected(now):
                self.abandoned.move_to_end(passage)
            else:
                passage.end(served=False)
        for _ in range(min(SWEPT, len(self._empty))):
            queue = self._queues.get(self._empty.popitem(last=False)[0])
            if queue is not None and not queue.waiting:
                self.emptied(queue, now)
        self._refused_task = None
        self.pacer.rest(now)
        if not self.pacer.active:
            self._loop.refusal = ""
        for queue, held in list(self._holding.items()):
            queue.release(now)
            if not held.count:
                del self._holding[queue]
        self.watching = bool(
            now < self._watch_until or self.pacer.active or self._holding or self.abandoned or self._empty
        )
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
        self._places: tuple[tuple[_Listed, int], ...] = ()

    def begin(self) -> None:
        own = self._overload.queue(self._callee, self._sent_at)
        way = self._overload.queue(self._way, self._sent_at)
        way.count(own, 1)
        self._places = (own, own.enter()), (way, way.enter())

    def end(self, *, served: bool) -> None:
        """Only the first end counts. `served` says that the callee has handled the call."""
        overload, places, self._places = self._overload, self._places, ()
        if not places:
            return
        now, ((own, _), (way, _)) = overload.clock.monotonic(), places
        way.count(own, -1)
        for queue, place in places:
            if served:
                queue.replied(now, place, now - self._sent_at, self._timeout_s)
                queue.advance(now, self._sent_at, place)
            else:
                queue.leave()
            if not queue.waiting:
                overload.emptied(queue, now)
        own.release(now)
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
        (own, _), (way, _) = self._places
        return any(
            now - queue.replied_at < SILENCE_S and queue.front < self._sent_at + self._timeout_s
            for queue in (own, way)
        )
