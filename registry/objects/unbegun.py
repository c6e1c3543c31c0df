"""Finds a checkpoint, a reminder or a retirement whose `await` was forgotten.

Such a call may do nothing, and Python only warns of it, so its message would be acknowledged without its effect. An object therefore keeps
these coroutines until they begin. One that has not begun, and that nobody else refers to, can never run: it is *dropped*. One that was
returned, or given to a task, is not.

A dropped coroutine stays here until its object has ended. So no later answer of that object leaves either.

The count of references never chooses what is stored. It can only fail a message whose effect is certainly lost, where a warning would leave that
message acknowledged. A count that is too high leaves the case to Python's own warning.
"""

import sys
from collections.abc import Callable, Coroutine
from inspect import CORO_CREATED, getcoroutinestate
from os.path import basename
from types import FrameType
from typing import Any, NamedTuple

from quorate.core import ProcessControl
from quorate.core.runtime.safe_logger import LOSS

Steps = Coroutine[Any, Any, None]


class _Call(NamedTuple):
    steps: Any
    method: str
    file: str
    line: int

    def references(self) -> int:
        return sys.getrefcount(self.steps)

    def has_begun(self) -> bool:
        """Also true if it was cancelled or closed."""
        return getcoroutinestate(self.steps) != CORO_CREATED

    def is_dropped(self) -> bool:
        return not self.has_begun() and self.references() == _OF_A_DROPPED_ONE

    def mistake(self, who: str) -> str:
        return (
            f"{who} has not awaited self.{self.method}() in {basename(self.file)}:{self.line}, so that call may not have worked. "
            f"Write `await self.{self.method}(...)`, in an `async def` method"
        )


_OF_A_DROPPED_ONE = _Call(object(), "", "", 0).references()


class Unbegun:
    """The coroutines of one object that may not have begun. Until `close`, its process calls `verify` at the end of each handler."""

    __slots__ = ("_calls", "_control", "_is_reported", "_who")

    def __init__(self, server: Any, verify: Callable[[], None]) -> None:
        self._who = f"{type(server).__qualname__} {server.name!r}"
        self._control: ProcessControl = server._quorate_cell.need_control()
        self._control.verify = verify
        self._calls: list[_Call] = []
        self._is_reported = False

    def __bool__(self) -> bool:
        return bool(self._calls)

    def add(self, steps: Steps, method: str, caller: FrameType) -> None:
        """Raises `RuntimeError` if the one before it was dropped, because a loop may never reach another check."""
        calls = self._calls
        while calls and calls[-1].has_begun():
            calls.pop()
        if calls and calls[-1].is_dropped():
            steps.close()
            self.verify()
        calls.append(_Call(steps, method, caller.f_code.co_filename, caller.f_lineno))

    def verify(self) -> None:
        """Raise `RuntimeError` if a coroutine was dropped."""
        self._calls = [one for one in self._calls if not one.has_begun()]
        for one in self._calls:
            if one.is_dropped():
                self._is_reported = True
                raise RuntimeError(one.mistake(self._who))

    def close(self) -> None:
        """Log a dropped coroutine that has failed nothing, as one of `terminate`."""
        self._control.verify = None
        dropped = [one for one in self._calls if one.is_dropped()]
        if dropped and not self._is_reported:
            self._control.cell.kernel.limited_log.warning("%s", dropped[0].mistake(self._who), extra=LOSS)
        for one in dropped:
            one.steps.close()  # or Python would warn too
