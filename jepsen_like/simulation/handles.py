"""asyncio's handles, as the simulated loop makes them: without the stack traces of the debug mode.

A run makes tens of thousands of them, and asyncio's constructors cost more than most callbacks. So these classes have no
constructor, and the loop sets their fields.
"""

from asyncio import Handle, TimerHandle
from collections.abc import Callable
from contextvars import Context
from typing import TYPE_CHECKING, Any


class _Fields:
    """The fields of `Handle`, under the names that its `repr` reads."""

    __slots__ = ()
    _source_traceback = _repr = None

    if TYPE_CHECKING:
        _callback: Any
        _args: Any
        _context: Context
        _cancelled: bool
        _loop: Any

        def __init__(self) -> None: ...

    else:
        __init__ = object.__init__


class SimHandle(_Fields, Handle):
    """A callback that is ready."""

    __slots__ = ()

    def cancel(self) -> None:
        self._cancelled = True
        self._callback = self._args = None


class SimTimer(_Fields, TimerHandle):
    """A callback that waits for its time. While the loop has it among its timers, `on_cancel` is set."""

    __slots__ = ("on_cancel",)
    on_cancel: Callable[[], None] | None
    _when: float

    def cancel(self) -> None:
        if not self._cancelled:
            self._cancelled = True
            self._callback = self._args = None
            if self.on_cancel is not None:
                self.on_cancel()
