"""What all kinds of servers need to call a method: the callbacks of a server, and how to tell whether a
method started.

A method that has started never counts as called with the wrong arguments, because `NotCallable` promises the
caller that nothing happened.
"""

from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from typing import Any, ClassVar, Protocol

from quorate.core.errors import CallError, NotCallable
from quorate.core.processes.status import ServerStatus
from quorate.core.values.pid import Down, ExitSignal


class ServerCallbacks(Protocol):
    """The part of `GenServer` that its cell uses."""

    _quorate_methods: ClassVar[dict[str, Callable[..., Any]]]
    _quorate_plain: ClassVar[dict[str, Callable[..., Any]]]
    _quorate_reentrant: ClassVar[frozenset[str]]
    _quorate_terminates: ClassVar[bool]

    def handle_continue(self, info: Any) -> Awaitable[object] | None: ...

    def handle_timeout(self) -> Awaitable[object] | None: ...

    def handle_info(self, message: Any) -> Awaitable[object] | None: ...

    def handle_down(self, down: Down) -> Awaitable[object] | None: ...

    def handle_exit(self, signal: ExitSignal) -> Awaitable[object] | None: ...

    def terminate(self, reason: object) -> Awaitable[object] | None: ...

    def format_status(self, status: ServerStatus) -> ServerStatus: ...

    def _quorate_state(self) -> dict[str, Any]: ...


class CallRejected(Exception):
    """Raises `answer` in the caller and does not affect the server."""

    def __init__(self, answer: CallError) -> None:
        self.answer = answer


def is_signature_error(error: BaseException, frames: int) -> bool:
    """Whether a call failed because the arguments do not match the method's signature, so that none of its code ran.

    The traceback has `frames` frames of this library, and one more if the method started.
    """
    trace = error.__traceback__
    for _ in range(frames - 1):
        trace = trace.tb_next if trace is not None else None
    return isinstance(error, TypeError) and trace is not None and trace.tb_next is None


def call_method(
    method: Callable[..., Any], server: object, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> Any:
    """Call a method from a wrapper around it. Raises `CallRejected` if the arguments do not match its signature."""
    try:
        return method(server, *args, **kwargs)
    except TypeError as error:
        if is_signature_error(error, 1):
            raise CallRejected(NotCallable(f"{error}; nothing happened")) from None
        raise


def run_init(thing: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
    """Run `__init__` as `type(thing)(*args, **kwargs)` would after `__new__`. Raises `TypeError` if it is `async`."""
    result = type(thing).__init__(thing, *args, **kwargs)
    if result is not None:
        if isinstance(result, Coroutine):
            result.close()
        raise TypeError(f"{type(thing).__qualname__}.__init__ must be a `def` and return None")
