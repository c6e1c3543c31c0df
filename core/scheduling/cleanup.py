"""Stops a coroutine whose gate is closed, and lets libraries release what it holds.

Libraries clean up with `await`: a rollback, a connection that goes back to its pool. If no `await` returned behind a
closed gate, an open transaction would block the next owner for as long as this process lives. So the chain of
coroutines that await each other is inspected, and two kinds of code are told apart:

- *Library code* is in a package that `libraries.py` names, but not in the packages of the gated class.
- A *release* is a call of library code that only gives something back, as far as its name tells (`_RELEASES`), or an
  `__aexit__` that was given an exception. An `__aexit__` without one is no release, because it commits.

A release is resumed as usual, for at most `RELEASE_S`, while only library code runs inside it. Invariants:

- Outside of a release, every `await` raises.
- Once another process may act in place of this one, the program's own code gets nothing but `GeneratorExit`, even from a
  release that has succeeded. The tasks and processes that it starts then do not run.
"""

import asyncio
import gc
import sys
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from enum import Enum, auto
from types import AsyncGeneratorType, CoroutineType, FrameType, GeneratorType, coroutine
from typing import Any, NamedTuple

from quorate.core.host.libraries import is_library
from quorate.core.runtime.ports import Clock
from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.values.text import safe_repr

from .pause import Pause, Waiting
from .system_exit import arguments

log = SafeLogger("quorate.process")

RELEASE_S = 5.0  # then a release is cancelled too, and most libraries drop the connection
CLOSED_AWAITS = 200  # at most, in one coroutine and all that it awaits
CANCELLATIONS = 3  # of one call of a library. If it still goes on, it is closed like the program's own code
_RELEASES = frozenset({"aclose", "close", "disconnect", "release", "rollback"})
# These types have no public names.
_WRAPPERS = ("async_generator_asend", "async_generator_athrow", "coroutine_wrapper")
_NOTHING = sentinel("_NOTHING")

Waits = Generator["asyncio.Future[None] | None", None, None]


class Purpose(Enum):
    """Why a task was created."""

    WORK = auto()
    RELEASE = auto()
    EXIT = auto()  # by the `__aexit__` of a library, without an exception: it commits, and then releases


class Link(NamedTuple):
    """A suspended coroutine or generator. `steps` has its `send` and `throw`."""

    steps: Any
    frame: FrameType


class Program:
    """The program that a gated class is part of. It tells the program's own code from that of libraries."""

    __slots__ = ("_kind", "before_step", "clock", "closing")

    def __init__(self, kind: type, clock: Clock) -> None:
        self._kind = kind
        self.clock = clock
        self.closing = False  # code that is being closed runs now, so nothing that it starts may run
        # Called in each task of the process, before each step. Its result is called after that step.
        self.before_step: Callable[[], Callable[[], None] | None] | None = None

    def is_library(self, frame: FrameType) -> bool:
        return is_library(package := _package(frame), frame.f_code.co_filename) and not self._is_own(package)

    def is_unknown(self, frame: FrameType) -> bool:
        """Whether the code may be that of the program, or that of a library that is not listed."""
        package = _package(frame)
        return not self.is_library(frame) and package != "quorate" and not self._is_own(package)

    def _is_own(self, package: str) -> bool:
        return any(base.__module__.partition(".")[0] == package for base in self._kind.__mro__)

    def library_call(self, chain: list[Link]) -> list[Link]:
        """The end of a chain that is library code. Empty if the innermost coroutine is the program's own."""
        start = len(chain)
        while start and self.is_library(chain[start - 1].frame):
            start -= 1
        return chain[start:]

    def only_libraries(self, steps: Any) -> bool:
        """Whether a coroutine, and all that it awaits, is library code."""
        return all(self.is_library(link.frame) for link in _chain(steps))

    def purpose(self, steps: Any) -> Purpose:
        """The purpose of the task that is being created for `steps`, judged by its name and by who creates it."""
        frame = steps.cr_frame if type(steps) is CoroutineType else None
        if frame is None or not self.is_library(frame):
            return Purpose.WORK
        frames = [frame]
        creator: FrameType | None = sys._getframe(1)
        while creator is not None and _package(creator) == "quorate":  # the task factory
            creator = creator.f_back
        while creator is not None and self.is_library(creator):
            frames.append(creator)
            creator = creator.f_back
        if any(map(_is_release, frames)):
            return Purpose.RELEASE
        return Purpose.EXIT if any(one.f_code.co_name == "__aexit__" for one in frames) else Purpose.WORK


PROGRAM: ContextVar[Program | None] = ContextVar("quorate_program", default=None)
"""Set in the context of a gated process. Without it, no release is resumed."""


def may_not_go_on() -> asyncio.CancelledError:
    """The error that ends a coroutine whose gate is closed."""
    return asyncio.CancelledError("the node may no longer run this process")


class Cleanup:
    """Steps one coroutine, from the first time that its gate is found closed.

    While a library cleans up, the task waits for a future of this class in place of the library's. So further
    cancellations of the task do not interrupt the library.
    """

    __slots__ = ("_awaited", "_program", "_steps", "_until", "_warned")

    def __init__(self, steps: Any, program: Program | None = None) -> None:
        self._steps = steps
        self._program = program = program or PROGRAM.get()
        self._until = 0.0 if program is None else program.clock.monotonic() + RELEASE_S
        self._awaited: Any = _NOTHING  # by the library that cleans up
        self._warned = False

    @property
    def waiting(self) -> bool:
        """Whether a library cleans up. Then the next step must be `interrupt`, even if the gate is open again."""
        return self._awaited is not _NOTHING

    def interrupt(self, error: BaseException | None) -> Any:
        """Take a step while no other process can act yet: resume a release, or else throw `CancelledError`.

        That replaces `error`, the result of the await, because the code might catch it and go on. Returns the object for
        the task to wait for. Raises what the coroutine raises.
        """
        if self._is_pending():
            return self._stand_in()
        before = self._library_call(_chain(self._steps))
        if self._resumes(before):
            awaited = self._steps.send(None)
        else:
            self._warn_of_unknown(_chain(self._steps))
            try:
                awaited = self._steps.throw(
                    error if isinstance(error, asyncio.CancelledError) else may_not_go_on()
                )
            finally:
                del error  # its traceback refers to this frame
        if not self._cleans_up(self._library_call(_chain(self._steps)), before):
            return awaited
        self._awaited = awaited
        return self._stand_in()

    def close(self, who: str) -> Waits:
        """End the coroutine for good. Yields what the task has to wait for; resuming it early does no harm.

        The chain is ended from the inside out, one link at a time, so that no link sees how the one before has ended.
        `who` names the coroutine in the log.
        """
        chain = _chain(self._steps)
        cancelled: Counter[FrameType] = Counter()
        closed: set[tuple[FrameType, int]] = set()  # the awaits that have raised `GeneratorExit`
        call = self._library_call(chain)
        while chain:
            while self._is_pending():
                yield self._stand_in()
            start = len(chain) - (len(call) or 1)
            steps, frame = chain[start]
            error: type[BaseException] | None
            if self._resumes(call):
                error = None
            elif call and cancelled[frame] < CANCELLATIONS:
                cancelled[frame] += 1
                error = asyncio.CancelledError
            elif (frame, frame.f_lasti) not in closed and len(closed) < CLOSED_AWAITS:
                closed.add((frame, frame.f_lasti))
                error = GeneratorExit
                self._warn_of_unknown(chain[start:])
            else:  # a loop or a recursion that catches everything
                chain[start:], call = [], []
                continue
            with self._closing():
                chain[start:] = self._advance(Link(steps, frame), error, who)
            before, call = call, self._library_call(chain) if len(chain) > start else []
            if not call:
                self._awaited = _NOTHING
            elif self._awaited is not None:
                if not self._cleans_up(call, before):
                    self._cancel()
                yield self._stand_in()  # also after a cancellation, which the library handles in a callback
        try:
            with self._closing():
                self._steps.close()
        except BaseException as refusal:  # noqa: BLE001 -- the garbage collector has to finish it
            _report(who, refusal)

    @contextmanager
    def _closing(self) -> Iterator[None]:
        """A `finally` block that has waited for a release may run when its process is allowed to start tasks again."""
        program = self._program
        if program is None or program.closing:
            yield
            return
        program.closing = True
        try:
            yield
        finally:
            program.closing = False

    def _advance(self, link: Link, error: type[BaseException] | None, who: str) -> list[Link]:
        """Resume one link of the chain. Returns the links that take its place."""
        entered = arguments(link.frame)[:1] if link.frame.f_code.co_name == "__aenter__" else []
        try:
            self._awaited = link.steps.send(None) if error is None else link.steps.throw(error())
        except StopIteration:
            if entered and hasattr(entered[0], "__aexit__"):  # its block never begins
                self._awaited = None
                return _chain(entered[0].__aexit__(GeneratorExit, GeneratorExit(), None))
        except Exception as refusal:  # noqa: BLE001 -- the outer links still have to be ended
            if error is GeneratorExit and not isinstance(refusal, StopAsyncIteration):
                _report(who, refusal)
        except BaseException:  # noqa: BLE001, S110 -- how it was meant to end
            pass
        else:
            return _chain(link.steps)
        return []

    def _warn_of_unknown(self, interrupted: list[Link]) -> None:
        for _, frame in interrupted:
            if not self._warned and self._program and self._program.is_unknown(frame) and _is_release(frame):
                self._warned = True
                log.warning(
                    "%s of %s was interrupted, because its owner had to stop, and Quorate does not know that package as a "
                    "library. If the call has to give a connection back, write `await asyncio.shield(asyncio.create_task(call, "
                    "context=contextvars.Context()))`. It then goes on beside the next owner",
                    frame.f_code.co_qualname,
                    frame.f_globals.get("__name__"),
                )

    def _library_call(self, chain: list[Link]) -> list[Link]:
        return [] if self._program is None else self._program.library_call(chain)

    def _left_s(self) -> float:
        return 0.0 if self._program is None else self._until - self._program.clock.monotonic()

    def _cleans_up(self, call: list[Link], before: list[Link]) -> bool:
        """Whether the library's call is worth waiting for: it releases, or still handles its cancellation."""
        same = bool(call and before) and call[0].frame is before[0].frame
        return (same or _releases(call)) and self._left_s() > 0

    def _is_pending(self) -> bool:
        return asyncio.isfuture(self._awaited) and not self._awaited.done() and self._left_s() > 0

    def _resumes(self, call: list[Link]) -> bool:
        """End the wait. Returns whether the library's call goes on; if not, what it has awaited is cancelled."""
        resumes = self.waiting and _releases(call) and self._left_s() > 0
        if not resumes:
            self._cancel()
        self._awaited = _NOTHING
        return resumes

    def _cancel(self) -> None:
        if asyncio.isfuture(self._awaited):
            self._awaited.cancel()

    def _stand_in(self) -> "asyncio.Future[None] | None":
        """A future that is resolved when the library's is, or when the time is over. None: wait for one turn."""
        awaited = self._awaited
        if not asyncio.isfuture(awaited) or self._program is None:
            return None
        stand_in: asyncio.Future[None] = awaited.get_loop().create_future()

        def wake(_: object = None) -> None:
            if not stand_in.done():
                stand_in.set_result(None)

        def forget(_: object) -> None:
            timer.cancel()
            awaited.remove_done_callback(wake)

        timer = self._program.clock.call_later(max(0.0, self._left_s()), wake)
        awaited.add_done_callback(wake)
        stand_in.add_done_callback(forget)
        awaited._asyncio_future_blocking = False  # as a task resets it
        stand_in._asyncio_future_blocking = True  # as `await` sets it
        return stand_in


@coroutine
def gated(
    steps: Any, check_gate: Callable[[], bool | Pause], replaceable: Callable[[], bool]
) -> Generator[Any, Any, Any]:
    """Await the coroutine `steps` in a task that has no gate, and call `check_gate` before each resumption.

    Raises `CancelledError` once the gate is closed and `replaceable()` says that another process may act.
    """
    cleanup: Cleanup | None = None
    waiting: Waiting | None = None
    error: BaseException | None = None
    try:
        while True:
            answer = check_gate()
            if type(answer) is Pause:
                waiting = waiting or Waiting()
                try:
                    yield waiting.wait(answer, error)
                    error = None
                except asyncio.CancelledError as cancelled:
                    error = cancelled
                continue
            if waiting is not None:
                error, waiting = waiting.due(error), None
            closed = not answer
            if closed:
                cleanup = cleanup or Cleanup(steps)
                if replaceable():
                    break
            try:
                if cleanup is not None and (closed or cleanup.waiting):
                    awaited = cleanup.interrupt(error)
                else:
                    awaited = steps.send(None) if error is None else steps.throw(error)
            except StopIteration as stop:
                return stop.value
            finally:
                error = None
            try:
                yield awaited
            except GeneratorExit:
                raise
            except BaseException as raised:  # noqa: BLE001 -- it is thrown into `steps`, whatever it is
                error = raised
        assert cleanup is not None
        for awaited in cleanup.close(getattr(steps, "__qualname__", "a coroutine")):
            with suppress(asyncio.CancelledError):
                yield awaited
    except GeneratorExit:
        steps.close()
        raise
    raise may_not_go_on()


def _chain(steps: Any) -> list[Link]:
    """A coroutine and those that it awaits, outermost first. It ends at a future or at compiled code."""
    chain: list[Link] = []
    while True:
        code = steps
        if type(steps).__name__ in _WRAPPERS:  # they have no attribute for what they wrap
            code = next(
                (one for one in gc.get_referents(steps) if type(one) in (CoroutineType, AsyncGeneratorType)),
                None,
            )
        frame: FrameType | None
        if isinstance(code, CoroutineType):
            frame, awaited = code.cr_frame, code.cr_await
        elif isinstance(code, AsyncGeneratorType):
            frame, awaited = code.ag_frame, code.ag_await
        elif isinstance(code, GeneratorType):
            frame, awaited = code.gi_frame, code.gi_yieldfrom
        else:
            return chain
        if frame is None:
            return chain
        chain.append(Link(steps, frame))
        steps = awaited


def _releases(call: Iterable[Link]) -> bool:
    return any(_is_release(link.frame) for link in call)


def _is_release(frame: FrameType) -> bool:
    name = frame.f_code.co_name
    if name == "__aexit__":
        return any(isinstance(one, type) and issubclass(one, BaseException) for one in arguments(frame))
    if name.startswith("_"):  # the program does not call these, so a wider rule lets it do nothing more
        return name == "_cancel" or name.rpartition("_")[2] in _RELEASES
    return name in _RELEASES


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _report(who: str, error: BaseException) -> None:
    log.warning("%s raised while its code was being closed: %s", who, safe_repr(error))
