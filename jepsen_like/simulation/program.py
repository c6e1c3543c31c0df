"""What users' own code sees of a run: the clock of its node, random numbers from the seed, and threads.

`guard.py` leads the calls of the standard library here. The numbers come from generators of their own, so a draw in
users' code changes no choice of the simulation.
"""

import asyncio
import random
import threading
from collections import deque
from collections.abc import Callable, Mapping
from contextvars import Context, copy_context
from functools import partial
from queue import Empty
from typing import Any, TypeVar

from quorate.core.logs import log_fields

from .clock import EPOCH_S, SimClock
from .errors import NotSimulated
from .loop import TURN_S, Group, SimLoop, acting_for, current_group
from .tape import Stream
from .threads import CURRENT, WAKE_S, Over, SimThread

T = TypeVar("T")

POOL_THREADS = 32  # of one process; the most that asyncio's default executor has
THREAD_START_S = (WAKE_S, 0.001)
LOCK_LOOK_S = 0.005  # between two attempts to acquire a lock, or to get from a `SimpleQueue`
WALL_TICK_S = 2e-6  # shows in a `datetime`, although a float of the wall clock is rounded
MONOTONIC_TICK_S = 1e-8
_SEED = random.seed


class Ticking:
    """A clock as users' code reads it. If it has not advanced since the last reading, it gains `tick_s` for good.

    So a measured duration is never zero, and never shorter than a sleep in it.
    """

    def __init__(self, read: Callable[[], float], tick_s: float) -> None:
        self._read, self._tick_s = read, tick_s
        self._last_s: float | None = None
        self._ticks = 0

    def __call__(self) -> float:
        now_s = self._read()
        self._ticks += now_s == self._last_s
        self._last_s = now_s
        return now_s + self._ticks * self._tick_s


class Place:
    """Where code runs: in the process of a node, in a `child` of that process, or (without a `group`) in the test."""

    def __init__(
        self,
        loop: SimLoop,
        context: Context,
        group: Group | None,
        clock: SimClock | None,
        *,
        child: bool = False,
    ) -> None:
        self.context = context
        self.group = group
        self.clock = clock
        self.child = child
        self.signal: Callable[[int, Any], object] | None = None  # installs a handler, in a child
        self.pool: deque[SimThread] = deque()  # the calls that wait for a thread
        self.pool_threads = 0
        self.read_wall = Ticking(self.wall, WALL_TICK_S)
        self.read_monotonic = Ticking(self.monotonic, MONOTONIC_TICK_S)
        self._loop = loop

    @property
    def rate(self) -> float:
        return 1.0 if self.group is None else self.group.rate

    @property
    def stalled(self) -> bool:
        """Whether the code cannot continue, for now or forever. A child continues while its node is paused."""
        return self.group is not None and (self.group.ended or (self.group.paused and not self.child))

    def now(self) -> float:
        """Global time, including what the process has just computed."""
        return self._loop.now if self.group is None or self.child else self.group.moment(self._loop.now)

    def monotonic(self) -> float:
        return self._loop.now if self.clock is None else self.clock.monotonic() - self._ahead_s() * self.rate

    def wall(self) -> float:
        return EPOCH_S + self._loop.now if self.clock is None else self.clock.wall() - self._ahead_s()

    def _ahead_s(self) -> float:
        """The computing of a busy node is already on its clock, but a child does not wait for it."""
        return 0.0 if self.group is None else self.group.moment(self._loop.now) - self.now()


class _Running(threading.local):
    program: "Program | None" = None
    place: Place | None = None  # in a simulated thread


RUNNING = _Running()


class Program:
    """The state of users' code in one call of `simulate`. `failure` is the error that has ended the run early.

    `entropy` stands in for the randomness of the operating system, and `delays` decides how long threads, processes and
    stand-ins take. `stand_ins` has the state of each stand-in, such as a `FencedTable`, that this run has used.
    """

    def __init__(self, loop: SimLoop) -> None:
        self.loop = loop
        self.failure: BaseException | None = None
        self.stand_ins: dict[object, Any] = {}
        with acting_for(None):
            self.outside = copy_context()
        self._places: dict[Group | None, Place] = {None: Place(loop, self.outside, None, None)}
        self._threads: dict[SimThread, None] = {}
        self._holders: dict[object, tuple[Place, SimThread | None]] = {}  # the last of each lock

    @property
    def has_threads(self) -> bool:
        return bool(self._threads)

    def seed(self, seed: int) -> None:
        """Start all random numbers again, also those of the module `random`."""
        self.entropy = Stream(seed, "program/entropy")
        self.delays = Stream(seed, "program/delays")
        _SEED(f"{seed}/program/random")

    def add(self, group: Group, clock: SimClock) -> Place:
        """Make the process of a node known."""
        place = self._places[group] = Place(self.loop, group.bare_context, group, clock)
        return place

    def place(self) -> Place:
        """Return where the calling code runs."""
        if RUNNING.place is not None:
            return RUNNING.place
        group = current_group()
        if group is not None and group not in self._places:
            self.add(group, SimClock(self.loop, group))
        return self._places[group]

    def fail(self, error: BaseException) -> None:
        """End the run with this error, unless an earlier one has."""
        self.failure = self.failure or error
        self.loop.stop()

    def close(self) -> None:
        """End all threads. One that is stuck comes last, because it may wait for a lock that another holds."""
        for thread in sorted(self._threads, key=lambda thread: thread.running):
            thread.end()

    # -- blocking ------------------------------------------------------------------------------------------

    def sleep(self, seconds: float) -> None:
        """Block a thread, or else the whole node, for `seconds` of its clock."""
        if not seconds >= 0:
            raise ValueError("sleep length must be non-negative")
        place, thread = self.place(), CURRENT.thread
        if thread is not None:
            thread.wait(lambda: False, seconds / place.rate)
        elif seconds and place.group is None:
            raise NotSimulated("time.sleep() outside of a node")
        elif seconds and place.group is not None:  # a shorter block would not show on the clock
            self.loop.spend(max(seconds / place.rate, 1.01 * TURN_S) / place.group.slowness)

    def acquire(
        self, lock: object, real: Callable[..., bool], blocking: bool = True, timeout: float = -1
    ) -> bool:
        """Acquire a `Lock` or an `RLock`. If simulated code holds it, that has to run meanwhile."""
        place, thread = self.place(), CURRENT.thread
        until_s = place.now() + timeout / place.rate if timeout >= 0 else float("inf")
        while not real(lock, False):
            if not blocking or place.now() >= until_s:
                return False
            if lock not in self._holders:
                return real(lock, True, timeout)
            where, holder = self._holders[lock]
            if (holder is not None and holder.killed) or (where.group is not None and where.group.ended):
                raise NotSimulated("a lock that a killed process holds")
            if thread is None:
                raise NotSimulated("a wait for a thread that blocks the event loop")
            self.sleep(LOCK_LOOK_S)
        self._holders[lock] = place, thread
        return True

    def get(self, real: Callable[..., T], queue: Any, block: bool = True, timeout: float | None = None) -> T:
        """Get an item from a `SimpleQueue`, which would wait in C."""
        if not block or not queue.empty() or (timeout is not None and timeout <= 0):
            return real(queue, block, timeout)
        place = self.place()
        if CURRENT.thread is None:
            if place.group is None and not self.has_threads:  # the test waits for a real thread of its own
                return real(queue, block, timeout)
            if timeout is None or place.group is None:
                raise NotSimulated("a wait for a thread that blocks the event loop")
            self.sleep(timeout)
            raise Empty
        until_s = float("inf") if timeout is None else place.now() + timeout / place.rate
        while queue.empty() and place.now() < until_s:
            self.sleep(min(LOCK_LOOK_S, (until_s - place.now()) * place.rate))
        return real(queue, False)

    def thread(self, place: Place, function: Callable[[], object], fields: Mapping[str, object]) -> SimThread:
        """Return a thread that calls `function` after its first `wake`."""

        def run() -> None:
            RUNNING.program, RUNNING.place = self, place
            function()
            if self.loop.is_running():
                del self._threads[thread]

        thread = SimThread(self.loop, place.context, run, fields, now=place.now, failed=self.fail)
        self._threads[thread] = None
        return thread

    def in_thread(self, function: Callable[..., T], *args: Any) -> "asyncio.Future[T]":
        """Call a function as the default executor does. It goes on if the future is cancelled, unless it is still queued."""
        place = self.place()
        future: asyncio.Future[T] = self.loop.create_future()
        queued = place.pool_threads >= POOL_THREADS

        def work() -> None:
            if not (queued and future.cancelled()):
                _settle(future, partial(function, *args), thread)
            place.pool_threads -= 1
            self._start_next(place)

        thread = self.thread(place, work, log_fields())
        place.pool.append(thread)
        self._start_next(place)
        return future

    def _start_next(self, place: Place) -> None:
        if place.pool and place.pool_threads < POOL_THREADS:
            place.pool_threads += 1
            place.pool.popleft().wake(self.delays.uniform(*THREAD_START_S))


def _settle(future: "asyncio.Future[T]", function: Callable[[], T], thread: SimThread) -> None:
    try:
        settle = partial(future.set_result, function())
    except Over:
        raise
    except StopIteration as error:  # a future refuses it
        settle = partial(future.set_exception, RuntimeError(f"the function has raised {error!r}"))
    except BaseException as error:  # noqa: BLE001 -- the caller gets it
        settle = partial(future.set_exception, error)
    thread.require_run()
    if not future.done():
        settle()


class Waiter:
    """The lock on which `threading.Condition.wait` blocks. So events, queues, semaphores and futures wait in simulated time."""

    def __init__(self, program: Program) -> None:
        self._program = program
        self._thread = CURRENT.thread
        self._locked = False

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        if self._locked and blocking:
            if self._thread is not None:
                rate = self._program.place().rate
                self._thread.wait(lambda: not self._locked, None if timeout is None else timeout / rate)
            elif timeout is None or self._program.place().group is None:
                raise NotSimulated("a wait for a thread that blocks the event loop")
            else:
                self._program.sleep(timeout)
        free, self._locked = not self._locked, True
        return free

    def release(self) -> None:
        self._locked = False
        if self._thread is not None:
            self._thread.wake()
