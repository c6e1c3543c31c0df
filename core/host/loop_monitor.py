"""Detects when the event loop is blocked, and by which code.

The scheduler reports processes, with the stacks that the monitor has seen. `BlockReporter` reports all other tasks and callbacks.
"""

import asyncio
import sys
import threading
import time
import traceback
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass
from inspect import CO_COROUTINE
from itertools import dropwhile, takewhile
from operator import not_
from types import CodeType, FrameType
from typing import NamedTuple
from weakref import WeakKeyDictionary

from quorate.core.runtime.ports import Clock
from quorate.core.runtime.safe_logger import LimitedLogger

from .internals import expect
from .patches import Patches
from .untold_forks import FORKS

STACK_FRAMES_LIMIT = 30  # in a report
COLLECTIONS_LIMIT = 16
LATE_LIMIT = 16  # late checks that are remembered
TICK_LEAST_S = 0.005  # a thread cannot run more often while another one computes (`sys.getswitchinterval`)
STEPS = (
    "Scheduler._turn",
    "TaskDriver._step",
    "InlineServerCell.call_inline",
    "InlineServerCell.serve",
    "StatemCell.call_inline",
)
"""The functions that run a step of a process, and report it if it is slow."""

# Until when blocks were reported. Each node of a loop has a monitor, and all of them see the same block.
_REPORTED: WeakKeyDictionary[asyncio.AbstractEventLoop, float] = WeakKeyDictionary()


class Call(NamedTuple):
    """What is kept of a frame. The frame itself would keep the application's variables alive, and free them in the wrong thread."""

    address: int
    code: CodeType
    line: int
    module: str


def frames_of(thread: int) -> list[FrameType]:
    """The stack of a thread, innermost frame first. It is empty if reading it could crash the process."""
    if FORKS.untold() or not hasattr(sys, "_current_frames"):
        own = thread == threading.get_ident()
        return [frame for frame, _ in traceback.walk_stack(sys._getframe())] if own else []
    frames, frame = [], sys._current_frames().get(thread)
    while frame is not None:
        frames.append(frame)
        frame = frame.f_back
    return frames


def calls_of(frames: Sequence[FrameType]) -> list[Call]:
    """It does not read source files, because other threads would run in the meantime."""
    return [Call(id(one), one.f_code, one.f_lineno, str(one.f_globals.get("__name__"))) for one in frames]


class RealLoopMonitor:
    """The `LoopMonitor` of a real loop. A thread schedules callbacks on the loop, and samples its stack if one is late.

    Create it on the loop to be monitored. It costs that loop twenty empty turns a second, with a `slow_s` of 0.2 s, and seven
    while it is idle.
    """

    def __init__(self, clock: Clock, slow_s: float) -> None:
        self._clock = clock
        self._tick_s = min(max(slow_s / 4, TICK_LEAST_S), threading.TIMEOUT_MAX)
        self.tick = clock.monotonic()
        self._loop = asyncio.get_running_loop()
        self._watched = threading.get_ident()
        self._computed_s = _own_time_source(clock)
        self._computed = self._computed_s()  # at the last check
        # Late checks that the loop did not cause: the time of the check before, and their own.
        self._late: tuple[tuple[float, float], ...] = ()
        self._seen: tuple[float, list[Call]] | None = None
        self._debugged_at = float("-inf")  # the last check that found the loop in pdb
        self._alive = threading.Event()
        self._stopped = False
        self._running = threading.Lock()  # waiting for it costs less than waiting for an event
        self._running.acquire()
        self._collection_began = 0.0
        self._collections: tuple[tuple[float, float], ...] = ()  # start and end of the latest ones
        self._blocks = BlockReporter(clock, slow_s, self._tick_s, self.gc_time_s)
        expect(sys, "_current_frames", otherwise="the log cannot say which code blocks the event loop")
        self._patches = Patches()
        self._patches.on_collection(self._collecting)
        threading.Thread(target=self._watch, name="quorate-loop-watch", daemon=True).start()

    def blocked_since(self, tick: float) -> float:
        since = next((late for before, late in self._late if before == tick), tick + self._tick_s)
        return max(since, self._debugged_at)

    def stack_since(self, began: float) -> str | None:
        seen = self._seen
        if seen is None or seen[0] < began:
            return None
        return _format(seen[1])

    def gc_time_s(self, began: float) -> float:
        return sum(end - max(began, begin) for begin, end in self._collections if end > began)

    def stop(self) -> None:
        self._stopped = True
        with suppress(RuntimeError):  # it was stopped before
            self._running.release()
        self._patches.undo()

    def _collecting(self, phase: str, info: dict[str, int]) -> None:
        if info["generation"] < 2:  # younger generations take little time
            return
        now = self._clock.monotonic()
        if phase == "start":
            self._collection_began = now
        else:
            self._collections = (*self._collections[1 - COLLECTIONS_LIMIT :], (self._collection_began, now))

    def _watch(self) -> None:
        while not self._running.acquire(timeout=self._tick_s):
            # If this thread itself woke up late, the code that blocks the loop probably held the interpreter lock.
            late, now = self._is_late(), self._clock.monotonic()
            if not late and self._blocks.rests(len(frames_of(self._watched)), now):
                self._computed, self.tick = self._computed_s(), now
                continue
            self._look(at_stack=late)
            self._alive.clear()
            try:
                self._loop.call_soon_threadsafe(self._answer, context=Context())
            except RuntimeError:  # the loop was closed before its node
                self.stop()
                return
            while not self._alive.wait(self._tick_s) and not self._loop.is_closed():
                if self._stopped:
                    return
                self._look(at_stack=True)  # each time, as several processes may block the loop in one turn
            self._look()  # so that the next interval is one tick long

    def _answer(self) -> None:
        self._alive.set()
        if not self._stopped:
            self._blocks.loop_turned()

    def _is_late(self) -> bool:
        return self._clock.monotonic() - self.tick > 2 * self._tick_s

    def _look(self, *, at_stack: bool = False) -> None:
        late, computed = self._is_late(), self._computed_s()
        now = self._clock.monotonic()
        idle = late and computed - self._computed < (now - self.tick) / 10
        # Another thread had the interpreter lock, another program had the CPU, or this program was suspended.
        if idle:
            self._late = (*self._late[1 - LATE_LIMIT :], (self.tick, now))
        calls = [] if idle else calls_of(frames_of(self._watched))
        if any(one.module == "bdb" and one.code.co_name.startswith("dispatch_") for one in calls):
            self._debugged_at, calls = now, []
        if calls and at_stack:
            self._seen = (now, _own_calls(calls))
        self._blocks.sample(calls, self.tick, now, computed - self._computed if late else 0.0)
        self._computed = computed
        self.tick = now  # last, because code that sees a new tick then reads the stack


@dataclass(slots=True)
class _Block:
    """The time for which one step of a task, or one callback, was seen to run."""

    began: float
    waited_s: float  # see `_run_queue_s`
    who: str
    seconds: float = 0.0
    stack: Sequence[Call] = ()


class BlockReporter:
    """Reports a task or callback that blocks the loop and is no process. Create it on the loop.

    Only the time between two samples counts that show the same call, with no turn of the loop in between. So a loop that is busy
    with many short tasks blames none. (Calls of one plain callback that follow each other cannot always be told apart.) Neither does time count in which the program was paused, waited for a CPU (on Linux),
    collected garbage, or ran a slow step of a process.
    """

    def __init__(
        self, clock: Clock, slow_s: float, tick_s: float, gc_time_s: Callable[[float], float]
    ) -> None:
        self._clock = clock
        self._slow_s = slow_s
        self._tick_s = tick_s
        self._gc_time_s = gc_time_s
        self._log = LimitedLogger("quorate.process", clock)
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_native_id()
        self._lock = threading.Lock()
        self._depth = _depth_of_task()  # the number of frames that run the loop, below each callback
        self._last: tuple[object, object] | None = None  # what identifies the callback, and the step in it
        self._block: _Block | None = None  # that of `_last`
        self._longest: _Block | None = None
        self._rested_at = float("-inf")
        # A timer that ends only if the loop turns while no check comes.
        self._marker: asyncio.TimerHandle | None = self._loop.call_later(2 * tick_s, self._unmark)

    def rests(self, depth: int, now: float) -> bool:
        """Whether the loop runs no callback and has nothing to report, so that a check need not wake it."""
        if self._marker is None or self._last is not None or self._longest is not None:
            return False
        if not 0 < depth <= self._depth < sys.maxsize or self._loop.is_closed():
            return False
        self._rested_at = now
        return True

    def sample(self, calls: list[Call], before: float, now: float, unseen_s: float) -> None:
        """Called by the monitor's thread, with the loop's stack, which is empty if the program was paused since `before`.

        If this check is late, `unseen_s` is the CPU time of the loop since then.
        """
        who = _running_task(self._loop)
        with self._lock:
            calls = calls[: max(0, len(calls) - self._depth)]
            step = next((one.address for one in calls if one.code.co_qualname in STEPS), None)
            callback = next(
                ((who, *one[:2]) for one in reversed(calls) if one.module != "asyncio.events"), None
            )
            last, self._last = self._last, (callback, step) if callback else None
            if last is not None and last[0] == callback:
                seconds = now - before if step is None or step != last[1] else 0.0
            else:
                self._block = None
                # Code that holds the interpreter lock is seen only once, at its end.
                held = calls and step is None and self._marker is not None
                seconds = unseen_s - self._tick_s if held else 0.0
            if seconds > 0:
                self._count(who, calls[:STACK_FRAMES_LIMIT], now, seconds)

    def _count(self, who: str, stack: list[Call], now: float, seconds: float) -> None:
        if self._block is None:
            self._block = _Block(now - seconds, _run_queue_s(self._thread), who)
        self._block.seconds += seconds
        if seconds >= self._tick_s / 2 or not self._block.stack:
            self._block.stack = stack
        if self._longest is None or self._block.seconds > self._longest.seconds:
            self._longest = self._block

    def loop_turned(self) -> None:
        """Called by the callback with which the loop answers a check."""
        with self._lock:
            block, self._longest, self._block, self._last = self._longest, None, None, None
            self._depth = sum(1 for _ in traceback.walk_stack(sys._getframe(2)))
        if self._marker is not None:
            self._marker.cancel()
        self._marker = self._loop.call_later(2 * self._tick_s, self._unmark)
        if block is not None and block.began >= _REPORTED.get(self._loop, 0.0):
            excused_s = self._gc_time_s(block.began) + _run_queue_s(self._thread) - block.waited_s
            if block.seconds - excused_s > self._slow_s:
                _REPORTED[self._loop] = self._clock.monotonic()
                self._report(block, block.seconds - excused_s)

    def _unmark(self) -> None:
        checked = self._clock.monotonic() - self._rested_at < 1.5 * self._tick_s
        self._marker = self._loop.call_later(3 * self._tick_s, self._unmark) if checked else None

    def _report(self, block: _Block, seconds: float) -> None:
        who, stack = block.who, _format(block.stack)
        self._log.warning(
            "%s blocked the event loop for at least %.3f s. Use `await asyncio.to_thread(...)` for blocking work. Stack:\n%s",
            who,
            seconds,
            stack,
            extra={"quorate": {"event": "slow", "who": who, "seconds": seconds, "stack": stack}},
        )


def _running_task(loop: asyncio.AbstractEventLoop) -> str:
    task = asyncio.current_task(loop)
    return "one or more callbacks" if task is None else f"the task {task.get_name()!r}"


def _depth_of_task() -> int:
    """The number of frames below the coroutines of the running task."""
    flags = [bool(one.f_code.co_flags & CO_COROUTINE) for one, _ in traceback.walk_stack(sys._getframe())]
    return len(list(dropwhile(bool, dropwhile(not_, flags)))) or sys.maxsize


def _run_queue_s(thread: int) -> float:
    """For how long a thread has waited for a CPU in all. 0 where the system does not say."""
    try:
        with open(f"/proc/self/task/{thread}/schedstat", "rb") as file:
            return int(file.read().split()[1]) / 1e9
    except OSError, IndexError, ValueError:
        return 0.0


def _format(calls: Sequence[Call]) -> str:
    places = [
        traceback.FrameSummary(one.code.co_filename, one.line, one.code.co_name) for one in reversed(calls)
    ]
    return "".join(traceback.StackSummary.from_list(places).format())


def _own_time_source(clock: Clock) -> Callable[[], float]:
    """A function that returns the CPU time of the calling thread, and that any thread may call.

    Where the system does not measure it, the function returns the time of `clock`.
    """
    clock_of = getattr(time, "pthread_getcpuclockid", None)
    if clock_of is None:
        return clock.monotonic
    clock_id = clock_of(threading.get_ident())

    def had_s() -> float:
        try:
            return time.clock_gettime(clock_id)
        except OSError:  # the thread has ended
            return clock.monotonic()

    return had_s


def _own_calls(calls: list[Call]) -> list[Call]:
    """The innermost calls, down to where this library called the user's code."""
    outer = takewhile(lambda call: not call.module.startswith("quorate.core."), calls[1:STACK_FRAMES_LIMIT])
    return [calls[0], *outer]
