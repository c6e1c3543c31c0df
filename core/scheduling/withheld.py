"""The result of a `def` method that must not be replied yet. It keeps its message in progress, without a task."""

import asyncio
from collections.abc import Generator
from contextvars import Context
from typing import Any, Protocol

from .scheduler import Runnable, Scheduler
from .task_driver import TaskOwner


class _Process(TaskOwner, Runnable, Protocol):
    """A server, as a `Withheld` sees it."""


class Withheld:
    """Returned by a `def` method in place of `value`. To its process, it is a coroutine that waits for `release`, and then returns that.

    The process uses it in place of a `TaskDriver`. A caller that is in a task anyway awaits it instead.
    """

    __slots__ = ("_error", "_over", "_process", "_scheduler", "_value", "_woken", "abandoned")

    cr_code: Any = None
    cr_frame: Any = None

    def __init__(self, value: object) -> None:
        self.abandoned = False
        self._value = value
        self._over = False  # it was released or cancelled
        self._error: BaseException | None = None
        self._process: _Process | None = None
        self._scheduler: Scheduler
        self._woken: asyncio.Future[None] | None = None

    def release(self, error: BaseException | None) -> None:
        """End the message, as if the method returned now, or raised `error`. Call it outside the context of any process."""
        if self._over:
            return
        self._over, self._error = True, error
        if self._process is not None:
            self._end()
        elif self._woken is not None and not self._woken.done():
            self._woken.set_result(None)

    def __await__(self) -> Generator[Any, None, Any]:
        if not self._over:
            self._woken = asyncio.get_running_loop().create_future()
            yield from self._woken
        if self._error is not None:
            raise self._error
        return self._value

    # As the driver of a process

    def begin(self, process: _Process, scheduler: Scheduler) -> None:
        self._process, self._scheduler = process, scheduler

    def cancel(self) -> None:
        if not self._over:
            self._over, self._error = True, asyncio.CancelledError()
            self._scheduler.loop.call_soon(self._end, context=Context())

    def abandon(self) -> None:
        self.abandoned = True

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
            if self._error is None or not process.gate_open():  # a closed gate decides the outcome
                process.context.run(process.returned, self._value)
            else:
                process.context.run(process.raised, self._error)
            process.become_idle()
        except BaseException as error:  # noqa: BLE001 -- it ends the process, not the caller of `release`
            self._scheduler.turn_failed(process, error)
