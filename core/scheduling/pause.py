"""The third answer of a gate's check, besides True and False: the code must wait, and may go on later.

During a pause, no message or system task starts, and no coroutine resumes. A step that began before it ends as usual, but the
outcome of a coroutine waits. A system task goes on, because no gate stops it. An exit never waits: to a process that exits, a pause is a closed gate.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextvars import Context
from itertools import islice
from typing import Protocol

from quorate.core.runtime.slices import AT_ONCE


class Pause:
    """It is true, because nothing has ended. After `end`, those that have waited must check their gates again."""

    __slots__ = ("_wakers",)

    def __init__(self) -> None:
        self._wakers: dict[Callable[[], object], None] = {}

    def then(self, wake: Callable[[], object]) -> None:
        """Have `wake` called once, after the next `end`."""
        self._wakers[wake] = None

    def end(self) -> None:
        """Wake all that wait, in their order: a slice now, and one in each of the following turns of the loop."""
        wakers, self._wakers = self._wakers, {}
        _wake_slice(iter(wakers))


def _wake_slice(wakers: Iterator[Callable[[], object]]) -> None:
    some = list(islice(wakers, AT_ONCE))
    for wake in some:
        wake()
    if len(some) == AT_ONCE:
        asyncio.get_running_loop().call_soon(_wake_slice, wakers, context=Context())


class Ungated(Protocol):
    """Work that no gate stops. Whoever begins a pause has to tell it."""

    def meet_pause(self) -> None: ...


class Waiting:
    """Makes a task wait for the end of a pause, and keeps the error that its coroutine is due.

    To the coroutine, this is one long turn of the loop. As in such a turn, a cancellation replaces the outcome of its `await`, and
    several arrive as one. The task still counts each, and timeouts and task groups rely on that count.
    """

    __slots__ = ("_error", "_woken")

    def __init__(self) -> None:
        self._error: BaseException | None = None
        self._woken: asyncio.Future[None] | None = None

    def wait(self, pause: Pause, error: BaseException | None) -> "asyncio.Future[None]":
        """Put off a step that would have thrown `error`. Returns the future to yield to the task."""
        self._error = self.due(error)
        self._woken = woken = asyncio.get_running_loop().create_future()
        woken._asyncio_future_blocking = True  # as `await` sets it
        pause.then(self.wake)
        return woken

    def wake(self) -> None:
        if self._woken is not None and not self._woken.done():
            self._woken.set_result(None)

    def due(self, error: BaseException | None) -> BaseException | None:
        """Take the error for the next step, in which the task throws `error`."""
        kept, self._error = self._error, None
        return kept if error is None or isinstance(kept, asyncio.CancelledError) else error
