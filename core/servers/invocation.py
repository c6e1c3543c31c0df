"""What all kinds of servers need to call a method: the callbacks of a server, how to tell whether a
method started, and its span.

A method that has started never counts as called with the wrong arguments, because `NotCallable` promises the
caller that nothing happened.
"""

import inspect
from asyncio import CancelledError
from collections.abc import Awaitable, Callable, Coroutine, Generator, Mapping, Sequence
from functools import partial
from types import CoroutineType, coroutine
from typing import Any, ClassVar, Protocol

from quorate.core.errors import CallError, NotCallable
from quorate.core.processes.calls import Request
from quorate.core.processes.cell import Cell
from quorate.core.processes.refusals import no_method
from quorate.core.processes.status import ServerStatus
from quorate.core.scheduling.tracing import Handling
from quorate.core.scheduling.withheld import Withheld
from quorate.core.values.pid import Down, ExitSignal

from .replies import CallerError

STREAM = " (stream)"  # after the name of a generator method: the method that serves its streams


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


def no_such_method(cell: Cell, server: ServerCallbacks, request: Request) -> CallRejected:
    """The rejection of a call whose method the server does not have."""
    methods, name = server._quorate_methods, request.method.removesuffix(STREAM)
    shown, member = f"{cell.label}.{name}", inspect.getattr_static(type(server), name, None)
    if name + STREAM in methods:
        text = f"{shown} is a generator, so read it with `async for item in ref.stream({shown})`"
    elif name in methods:
        text = f"{shown} is not an async generator, so use `await ref.call({shown})`"
    elif inspect.isasyncgenfunction(member) and hasattr(server, "_quorate_machine"):
        text = f"{cell.label} has no public method {name!r:.100}, because a GenStatem has no streams"
    elif inspect.isgeneratorfunction(member) and not name.startswith("_"):
        text = f"{cell.label} has no public method {name!r:.100}: make that generator `async def`, and use ref.stream()"
    else:
        return CallRejected(no_method(cell.label, name))
    return CallRejected(NotCallable(f"{text}; nothing happened"))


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


def invoke_traced(
    cell: Cell, server: ServerCallbacks, request: Request, invoke: Callable[[Request], Any]
) -> Any:
    """`invoke(request)` in the context of the request's trace. If that returns a coroutine, the span lasts until its end."""
    assert cell.kernel.tracer is not None
    method = request.method if request.method in server._quorate_methods else "(unknown)"  # a peer chooses it
    handling = cell.kernel.tracer.handle(request.trace, cell.label, method, cell.subject())
    try:
        with handling.current():
            result = invoke(request)
    except BaseException as error:
        handling.end(_failure(error))
        raise
    if type(result) is Withheld:
        result.watch(partial(_end_span, handling))
        return result
    if type(result) is not CoroutineType:
        handling.end(None)
        return result
    steps = _await_traced(handling, result)
    steps.send(None)  # into its `try`, so that the span also ends if the method is cancelled before it starts
    return steps


def _end_span(handling: Handling, error: BaseException | None) -> BaseException | None:
    handling.end(None if error is None else _failure(error))
    return error


async def _await_traced(handling: Handling, steps: Coroutine[Any, Any, Any]) -> Any:
    try:
        await _pause()
        with handling.current():
            result = await steps
    except BaseException as error:
        steps.close()
        handling.end(_failure(error))
        raise
    handling.end(None)
    return result


@coroutine
def _pause() -> Generator[None, None, None]:
    yield


def _failure(error: BaseException) -> BaseException | None:
    """The error to record on a span. None if the exception only controls the server, as `Exit` does."""
    if isinstance(error, CallRejected):
        return error.answer
    if isinstance(error, CallerError):
        return error.error
    return error if isinstance(error, Exception | CancelledError) else None
