"""The result of a `def` method that must not be replied yet. It keeps its message in progress, without a task."""

import asyncio
from collections.abc import Callable, Generator
from contextvars import Context
from typing import Any, Protocol

from .scheduler import Runnable, Scheduler
from .task_driver import TaskOwner

Watcher = Callable[[BaseException | None], BaseException | None]


class _Process(TaskOwner, Runnable, Protocol):
    """A server, as a `Withheld` sees it."""


class Withheld:
    """Returned by a `def` method in place of `value`. To its process, it is a coroutine that waits for `release`, and then returns that.

    The process uses it in place of a `TaskDriver`. A caller that is in a task anyway awaits it instead.
    With an `error`, it raises that instead of returning.
    """

    __slots__ = ("_error", "_over", "_process", "_scheduler", "_watchers", "_woken", "abandoned", "value")

    cr_code: Any = None
    cr_frame: Any = None

    def __init__(self, value: object, error: BaseException | None = None) -> None:
        self.abandoned = False
        self.value = value
        self._over = False  # it was released or cancelled
        self._error = error
        self._watchers: tuple[Watcher, ...] = ()
        self._process: _Process | None = None
        self._scheduler: Scheduler
        self._woken: asyncio.Future[None] | None = None

    def watch(self, watcher: Watcher) -> None:
        """At the end, call `watcher` with the error or None. It returns the error to raise in its place."""
        self._watchers += (watcher,)

    def release(self, error: BaseException | None) -> None:
        """End the message, as if the method returned now, or raised `error`. Call it outside the context of any process."""
        if self._over:
            return
        self._over, self._error = True, self._error if error is None else error
        if self._watchers:
            self._tell_watchers()
        if self._process is not None:
            self._end()
        elif self._woken is not None and not self._woken.done():
            self._woken.set_result(None)

    def _tell_watchers(self) -> None:
        watchers, self._watchers = self._watchers, ()
        for watcher in watchers:
            self._error = watcher(self._error)

    def __await__(self) -> Generator[Any, None, Any]:
        if not self._over:
            self._woken = asyncio.get_running_loop().create_future()
            yield from self._woken
        if self._error is not None:
            raise self._error
        return self.value

    # As the driver of a process

    def begin(self, process: _Process, scheduler: Scheduler) -> None:
        self._process, self._scheduler = process, scheduler
        if self._over:
            scheduler.loop.call_soon(self._end, context=Context())

    def cancel(self) -> None:
        if not self._over:
            self._over, self._error = True, asyncio.CancelledError()
            self._tell_watchers()
            self._scheduler.loop.call_soon(self._end, context=Context())

    def abandon(self) -> None:
        self.abandoned = True
        self.release(asyncio.CancelledError())

    def is_clean(self) -> bool:
        """There is no task for the next message."""
        return False

    def where(self) -> str:
        return "its reply waits for the state to be saved"

    def _end(self) -> None:
        process, self._process = self._process, None
        if process is None or self.abandoned:
            return
        try:
            if self._error is None or not process.check_gate():  # a closed gate decides the outcome
                process.context.run(process.returned, self.value)
            else:
                process.context.run(process.raised, self._error)
            process.become_idle()
        except BaseException as error:  # noqa: BLE001 -- it ends the process, not the caller of `release`
            self._scheduler.turn_failed(process, error)
