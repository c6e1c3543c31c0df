"""Keeps a store's work going on a loop whose turns are long.

Each wake-up of a task, and each reply, normally waits for the next turn. A renewal has several such steps, so with long turns it
outlasts the lease. When a store's timer fires late, its `Hurry` takes these steps itself, one after another, once in each turn.
While the session depends on a reply, it also waits a moment for that. It stops at the first short turn.

It only does earlier what the loop would do later, and only from a callback of that loop. So leases are counted as always, and a
loop that hangs renews nothing.
"""

import asyncio
from asyncio import _enter_task, _leave_task
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterable, Iterator
from contextlib import suppress
from contextvars import Context, ContextVar
from functools import partial
from math import inf
from typing import Any, TypeVar, cast
from weakref import WeakValueDictionary

from quorate.core.runtime.background import own_task
from quorate.core.runtime.ports import Clock, Timer
from quorate.core.runtime.timers import REPRIEVE_S, timeout

from .early_reads import check_loop, read_ready, readers_of, with_data

T = TypeVar("T")

LONG_S = 0.1  # a turn of this length makes the loop busy
SHARE, LIMIT_S = 1 / 4, 0.1  # a hurry takes at most this part of the last turn, and this long
FIRST_LIMIT_S = 0.3  # asyncio fires a timer up to two turns late, so the first hurry may be the last chance
SPARE_S = 0.01  # for work on which the session does not depend
LOOK_MS = 1  # between two looks for a reply
STEP_S, EXTRA_S = 0.02, 30.0  # see `Allowance`
RECENT_S = 4.0  # a loop is overloaded if several long turns have taken half of this time
ROUNDS = 300  # of one hurry, because a test's clock may stand still

_CURRENT: ContextVar["Hurry | None"] = ContextVar("quorate_hurry", default=None)
current_hurry = _CURRENT.get
"""The `Hurry` whose task or callback is running, or None."""


class Hurry:
    """Serves one store.

    `tick()` begins the work that is due. `push()` takes the engine's waiting steps, and returns the connections on which it gets
    replies. `urgent()` says whether the session depends on one.
    """

    def __init__(
        self,
        clock: Clock,
        *,
        tick: Callable[[], object],
        urgent: Callable[[], bool],
        push: Callable[[], Iterable[asyncio.BaseTransport]] = tuple,
    ) -> None:
        self._clock, self._tick, self._urgent, self._push = clock, tick, urgent, push
        self._loop = asyncio.get_running_loop()
        self.pace = pace_of(clock)
        self.awaited: list[asyncio.BaseTransport] = []  # on which its tasks expect replies
        self._tasks: dict[_Steps[Any], asyncio.Task[Any]] = {}
        self._held: set[object] = set()  # tasks, see `unhurried`
        self._ready: dict[Callable[[], object], None] = {}  # other threads add to it too
        self._threads = 0  # replies that they owe
        self._stopped = False

    @property
    def turns(self) -> int:
        """The number of long turns in a row."""
        return self.pace.turns

    def stop(self) -> None:
        """Leave everything to the loop from now on."""
        self._stopped = True
        self.pace.hurries.pop(self, None)

    def call_later(self, delay_s: float, callback: Callable[[], object]) -> Timer:
        """Set a timer that notices a busy loop. The store is hurried from its first timer on."""
        if not self._stopped:
            self.pace.hurries[self] = None
        return self._clock.call_later(delay_s, self._fired, self._clock.monotonic() + delay_s, callback)

    def call_soon(self, callback: Callable[..., object], *args: object) -> None:
        call = partial(callback, *args)
        self._ready[call] = None
        self._loop.call_soon(self._call, call)

    def call_soon_threadsafe(self, callback: Callable[..., object], *args: object) -> None:
        call = partial(callback, *args)
        self._ready[call] = None
        self._loop.call_soon_threadsafe(self._call, call)

    def expect(self, callback: Callable[..., object]) -> Callable[..., None]:
        """See `reply_to`."""

        def replied(*args: object) -> None:
            self._threads -= 1
            callback(*args)

        self._threads += 1
        return partial(self.call_soon_threadsafe, replied)

    def start(
        self, work: Coroutine[Any, Any, T], *, name: str | None = None, context: Context | None = None
    ) -> asyncio.Task[T]:
        """Start a task that a hurry can continue. After `sleep(0)`, an error or a cancellation, only the loop continues it.

        It may go on before callbacks that were scheduled earlier. What relies on those, as asyncio's `sock_connect` does, must be `unhurried`.
        """
        context = Context() if context is None else context
        context.run(_CURRENT.set, self)
        steps = _Steps(work, context, self._tasks.pop)
        task = self._tasks[steps] = own_task(steps, name=name, context=context, loop=self._loop)
        return task

    def _call(self, call: Callable[[], object]) -> None:
        if call in self._ready:
            del self._ready[call]
            call()

    def _fired(self, due: float, callback: Callable[[], object]) -> None:
        late_s = self._clock.monotonic() - due
        callback()
        if late_s >= LONG_S and not self._stopped:
            self.pace.begin(late_s)

    def _step(self) -> bool:
        """Run all that is ready. Returns whether there was anything."""
        calls = self._ready.copy()
        for call in calls:
            self._call(call)
        tasks = list(self._tasks.items())
        return sum(steps.advance(task) for steps, task in tasks if task not in self._held) + len(calls) > 0


class Pace:
    """Measures the turns of one loop, and hurries all its stores within one budget. They may be waiting for each other."""

    def __init__(self, clock: Clock) -> None:
        self._clock, self._loop = clock, asyncio.get_running_loop()
        self.hurries: dict[Hurry, None] = {}
        self.turns = 0  # long ones in a row
        self.blocked_s = 0.0  # the sum of the long turns
        self._since = -inf  # when the last hurry ended
        self._excused_s = 0.0
        self._checked = not getattr(clock, "is_real", False)
        self._recent = deque[tuple[float, float]](maxlen=int(RECENT_S / LONG_S))  # ends and lengths
        self.handshakes: dict[object, asyncio.BaseTransport] = {}  # are read early too

    @property
    def excused_s(self) -> float:
        """The time that an `Allowance` does not count, in all. A single stall is not excused."""
        if self.turns < 2:
            return self._excused_s
        return self._excused_s + max(0.0, self._clock.monotonic() - self._recent[-1][0] - STEP_S)

    def overload(self) -> str:
        """A clause for the message about a missed time limit, if many long turns explain that. Otherwise ""."""
        now = self._clock.monotonic()
        lengths = [turn_s for end, turn_s in self._recent.copy() if end > now - RECENT_S]
        if self.turns:
            lengths.append(now - self._since)
        if sum(lengths) < RECENT_S / 2 or max(lengths) > 2 / 3 * sum(lengths):
            return ""
        return "the event loop of this node is overloaded"  # with no figure, since a changed reason is logged again

    def begin(self, late_s: float) -> None:
        if not self.turns:
            self._since = max(self._since, self._clock.monotonic() - late_s)
            Context().run(self._turn)

    def _turn(self) -> None:
        now = self._clock.monotonic()
        turn_s, self._excused_s = now - self._since, self.excused_s
        if turn_s < LONG_S or not self.hurries or asyncio.current_task() is not None:
            self.turns = 0
            return
        self.turns += 1
        self.blocked_s += turn_s
        self._recent.append((now, turn_s))
        self._since = now
        if self.turns > 1 and not self._checked:
            self._checked = True
            check_loop(self._loop)
        try:
            self._work(now + min(SHARE * turn_s, LIMIT_S if self.turns > 1 else FIRST_LIMIT_S))
        finally:
            self._since = self._clock.monotonic()
            # A timer of asyncio would skip a turn. One of uvloop fires right after the sockets were read.
            if isinstance(self._loop, asyncio.BaseEventLoop):
                self._loop.call_soon(self._turn, context=Context())
            else:
                self._clock.call_later(LOOK_MS / 1000, self._turn)

    def _each(self) -> Iterator[Hurry]:
        for hurry in list(self.hurries):
            if hurry in self.hurries:
                _CURRENT.set(hurry)
                yield hurry

    def _work(self, until: float) -> None:
        soon = self._clock.monotonic() + SPARE_S
        for hurry in self._each():
            hurry._tick()
        for _ in range(ROUNDS):
            moved = False
            awaited: dict[Hurry, list[asyncio.BaseTransport]] = {}
            for hurry in self._each():
                moved |= hurry._step()
                awaited[hurry] = [*hurry._push(), *hurry.awaited]
            if self._clock.monotonic() > (until if any(one._urgent() for one in self._each()) else soon):
                return
            readers = readers_of(self._loop, self.handshakes.values() if self.turns > 1 else ())
            moved |= Context().run(read_ready, readers)
            waits = bool(readers)
            for hurry in self._each():
                own = readers_of(self._loop, awaited.get(hurry, ()))
                moved = read_ready(own) or moved or hurry._step()
                waits |= bool(own or hurry._threads) and hurry._urgent()
                readers |= own
            if not (moved or waits):
                return
            if not moved:
                with_data(readers, LOOK_MS)


_PACES = WeakValueDictionary[tuple[int, int], Pace]()


def pace_of(clock: Clock) -> Pace:
    """That of the running loop. A simulated node has a clock of its own, and stands for a process with its own loop."""
    key = id(asyncio.get_running_loop()), 0 if getattr(clock, "is_real", False) else id(clock)
    return _PACES.get(key) or _PACES.setdefault(key, Pace(clock))


class Allowance:
    """A time limit for a handshake or a login, which takes a turn for each step. It begins now.

    On a loop that stays busy, a turn counts as `STEP_S`. That adds at most `EXTRA_S`.
    """

    def __init__(self, clock: Clock, limit_s: float) -> None:
        self._clock, self._pace = clock, pace_of(clock)
        self._until, self._before_s = clock.monotonic() + limit_s, self._pace.excused_s

    def left_s(self) -> float:
        return self._until + min(EXTRA_S, self._pace.excused_s - self._before_s) - self._clock.monotonic()

    def extended(self) -> bool:
        """Whether it goes on after its usual time."""
        return self._pace.excused_s > self._before_s and self.left_s() > 0


def patient_timeout(clock: Clock, limit_s: float, grace_s: Callable[[], float] = float) -> timeout:
    """A `timeout` with an `Allowance`, and `grace_s()` seconds more."""
    allowance = Allowance(clock, limit_s)
    return timeout(
        clock, limit_s, lambda: allowance.extended() or allowance.left_s() + grace_s() > REPRIEVE_S
    )


class PatientTimer:
    """Calls back at the end of an `Allowance`."""

    def __init__(self, clock: Clock, limit_s: float, callback: Callable[..., object], *args: object) -> None:
        self._clock, self._allowance = clock, Allowance(clock, limit_s)
        self._timer = clock.call_later(limit_s, self._expire, callback, *args)

    def cancel(self) -> None:
        self._timer.cancel()

    def _expire(self, callback: Callable[..., object], *args: object) -> None:
        if self._allowance.extended():
            self._timer = self._clock.call_later(REPRIEVE_S, self._expire, callback, *args)
        else:
            self.cancel()  # which ends a cycle of references
            callback(*args)


def subtask(
    work: Coroutine[Any, Any, T], *, name: str | None = None, context: Context | None = None
) -> asyncio.Task[T]:
    """`own_task` that has the `Hurry` of its caller, if there is one."""
    hurry = current_hurry()
    return (own_task if hurry is None else hurry.start)(work, name=name, context=context)


async def unhurried(work: Awaitable[T]) -> T:
    """Only the loop continues the current task until `work` has ended."""
    held = hurry._held if (hurry := current_hurry()) else set[object]()
    held.add(task := asyncio.current_task())
    try:
        return await work
    finally:
        held.discard(task)


def busy_hurry() -> Hurry | None:
    """`current_hurry`, while the loop is busy."""
    hurry = current_hurry()
    return hurry if hurry is not None and hurry.turns else None


def patience(clock: Clock, limit_s: float) -> Callable[[], bool] | None:
    """A `reprieve` for a `timeout` that begins now. Long turns count only in part, because a reply may be waiting unread."""
    hurry = current_hurry()
    if hurry is None:
        return None
    pace = hurry.pace
    until, before_s = clock.monotonic() + limit_s, pace.blocked_s
    return lambda: hurry.turns > 0 and clock.monotonic() < until + (1 - SHARE) * (pace.blocked_s - before_s)


def reply_to(callback: Callable[..., object]) -> Callable[..., object]:
    """Returns a function that another thread must call once. `callback` then runs on this loop, with its arguments."""
    hurry = current_hurry()
    if hurry is None:
        return partial(asyncio.get_running_loop().call_soon_threadsafe, callback)
    return hurry.expect(callback)


async def result_of(work: Any) -> Any:
    """`asyncio.wrap_future` that a hurry can wait for. It also takes a future of gRPC."""
    done = asyncio.Event()
    reply = reply_to(done.set)

    def ended(_: object) -> None:
        with suppress(RuntimeError):  # the loop was closed
            reply()

    work.add_done_callback(ended)
    try:
        await done.wait()
    except asyncio.CancelledError:
        work.cancel()
        raise
    return work.result()


_START = sentinel("_START")


class _Steps(Coroutine[Any, Any, T]):
    """A task's coroutine that can run ahead of the task, once that is about to wake. The task then finds where it has got to."""

    def __init__(self, work: Coroutine[Any, Any, T], context: Context, forget: Callable[..., object]) -> None:
        self._work, self._context, self._forget = work, context, forget
        self._awaited: Any = _START
        self._ahead = False
        self._end: BaseException | None = None  # what it has raised ahead

    def advance(self, task: asyncio.Task[T]) -> bool:
        """Take the next step if that is due. Returns whether it was."""
        awaited = self._awaited
        if awaited is None or task.cancelling():
            return False
        if awaited is not _START and (not awaited.done() or awaited.cancelled() or awaited.exception()):
            return False
        self._ahead, self._awaited = True, None
        _enter_task(task.get_loop(), task)
        try:
            self._awaited = self._context.run(self._work.send, None)
        except BaseException as end:  # noqa: BLE001 -- the task raises it
            self._end = end
        finally:
            _leave_task(task.get_loop(), task)
        return True

    def send(self, value: None = None, /) -> Any:
        try:
            if not self._ahead:
                self._awaited = self._work.send(None)
            elif self._end is not None:
                raise self._end
            elif self._awaited is not None:
                self._awaited._asyncio_future_blocking = True  # another waiter may have reset it
        except BaseException:
            self._end = None
            self._forget(self, None)
            raise
        self._ahead = False
        return self._awaited

    def throw(self, error: Any, *_: Any) -> Any:
        if self._ahead and (self._end is not None or (self._awaited is not None and self._awaited.cancel())):
            return self.send()  # as if the task had been cancelled there
        self._ahead = False
        try:
            self._awaited = self._work.throw(error)
        except BaseException:
            self._forget(self, None)
            raise
        return self._awaited

    def close(self) -> None:
        self._forget(self, None)
        self._work.close()

    __next__ = send

    def __await__(self) -> Generator[Any, None, T]:
        return cast("Generator[Any, None, T]", self)

    def __getattr__(self, name: str) -> Any:
        """Its name and frame, for stacks."""
        return getattr(self._work, name)
