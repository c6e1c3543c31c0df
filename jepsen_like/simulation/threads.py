"""Threads for blocking functions: real ones, that run only in lockstep with the simulated loop.

A callback of the loop lets one thread run, and waits until it blocks again: in `time.sleep`, in a wait for an event or a
queue, or in a call of the simulation. So only one thread runs at any moment, in an order that the seed decides.

A thread whose process was killed never continues, so its `finally` blocks have no effect on the run. When the run is over,
`Over` unwinds all threads that are left.
"""

import sys
import threading
from _thread import allocate_lock
from collections.abc import Callable, Mapping
from contextlib import suppress
from contextvars import Context
from typing import Any

from .errors import Hang, caller, frame_of_caller, frames_of_program, package_of
from .loop import SimLoop
from .native import raise_in

STUCK_S = 10.0  # of real time that a thread may run without blocking
END_S = 2.0  # of real time for a thread to unwind
WAKE_S = 50e-6  # from an event until the thread that waits for it runs; also the shortest sleep
CAUGHT = (
    10,
    100,
)  # if a thread catches `Over` this often, it is raised in the handler; and the thread is given up
LOOKS = 100  # at the stack of a running thread, for a whole one
_DEBUGGERS = ("bdb", "pdb", "pydevd", "_pydevd_bundle", "debugpy")
_START = threading.Thread.start


class Over(BaseException):
    """The run is over, so the thread has to end."""


class _Current(threading.local):
    thread: "SimThread | None" = None
    starts = False  # whether it is starting a simulated thread, for which it waits in real time


CURRENT = _Current()


class SimThread:
    """Runs `function` after its first `wake`. Its turns are callbacks in `context`, so they wait and end with that process.

    `now()` is its global time. `fields` are those of `quorate.log_fields`, for the code that has started it. `failed` gets
    the error that has to end the run.
    """

    def __init__(
        self,
        loop: SimLoop,
        context: Context,
        function: Callable[[], object],
        fields: Mapping[str, object],
        *,
        now: Callable[[], float],
        failed: Callable[[BaseException], None],
    ) -> None:
        self.fields = fields
        self.done = False
        self.killed = False
        self.running = False
        self.around: Callable[[Callable[[], None]], None] = lambda turn: turn()  # runs each turn, on the loop
        self.on_wake: Callable[[], None] = lambda: None  # runs in the thread, before and during a wait
        self._loop, self._context, self._now, self._failed = loop, context.copy(), now, failed
        self._thread = threading.Thread(
            target=context.copy().run, args=(self._run, function), name="quorate-simulated", daemon=True
        )
        self._go, self._back = allocate_lock(), allocate_lock()
        self._go.acquire()
        self._back.acquire()
        self._over = False
        self._raised = 0

    def wake(self, delay_s: float = WAKE_S) -> None:
        """Start the thread after `delay_s` of global time, or let it check what it waits for."""
        if not self._over:
            self._loop.call_at_world(self._now() + delay_s, self._resume, (), self._context)

    def wait(self, done: Callable[[], object], timeout_s: float | None = None) -> bool:
        """In the thread: block until `done()` after a `wake`, and return True; or for `timeout_s` of global time."""
        self.require_run()
        until_s = float("inf") if timeout_s is None else self._now() + max(timeout_s, WAKE_S)
        timer = None
        if timeout_s is not None:
            timer = self._loop.call_at_world(until_s, self._resume, (), self._context)
        try:
            while True:
                self.on_wake()
                if done():
                    return True
                if self._loop.now >= until_s:
                    timer = None
                    return False
                self._back.release()
                self._go.acquire()
                self.require_run()
        finally:
            if timer is not None and not self._over:
                timer.cancel()

    def require_run(self) -> None:
        """In the thread: raise `Over` if the run is over."""
        if not self._over:
            return
        self._raised += 1
        if self._raised > CAUGHT[1]:
            self._go.acquire()
        if self._raised > CAUGHT[0]:  # a loop with a bare `except`
            sys.settrace(lambda *_: None)
            for frame in frames_of_program(sys._getframe()):
                frame.f_trace = _raise_in_next_line
        raise Over

    def end(self) -> None:
        """When the run is over: unwind the thread, and wait for it."""
        self._over = True
        if self._thread.ident is None or self.done:
            return
        if self.running:
            raise_in(self._thread.ident, Over)
        else:
            self._go.release()
        self._thread.join(END_S)
        if self._thread.is_alive():
            self._failed(
                Hang(
                    f"a blocking function did not end with the run ({caller(self._frame())}). "
                    "Catch `Exception` there, not `BaseException`."
                )
            )

    def _resume(self) -> None:
        if not (self.done or self.killed or self.running):
            self.around(self._turn)

    def _turn(self) -> None:
        self.running = True
        if self._thread.ident is None:
            CURRENT.starts = True
            try:
                _START(self._thread)
            finally:
                CURRENT.starts = False
        self._go.release()
        while not self._back.acquire(timeout=STUCK_S):
            if not any(package_of(one) in _DEBUGGERS for one in frames_of_program(self._frame())):
                self._failed(
                    Hang(
                        f"a blocking function has run for {STUCK_S:g} real seconds without sleeping "
                        f"({caller(self._frame())}). Simulated time passes only while it waits, so call time.sleep() in "
                        "each round of a loop."
                    )
                )
                return
        self.running = False
        if self.done:
            self._thread.join()

    def _run(self, function: Callable[[], object]) -> None:
        self._go.acquire()
        CURRENT.thread = self
        try:
            with suppress(Over):
                function()
        finally:
            CURRENT.thread = None
            self.done = True
            if not self._over:
                self._back.release()

    def _frame(self) -> Any:
        """Return where the thread is. It may be running, and a generator that has yielded meanwhile has no caller."""
        frame = None
        for _ in range(LOOKS):
            frame = frame_of_caller(sys._current_frames().get(self._thread.ident or 0) or sys._getframe())
            if frame.f_back is not None:
                break
        return frame


def _raise_in_next_line(frame: Any, event: str, argument: object) -> Any:
    if event == "line":
        raise Over
    return _raise_in_next_line
