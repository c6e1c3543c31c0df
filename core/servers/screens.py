"""The hook by which the library withholds the answers of a server. A server without a screen pays nothing for it."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple, Protocol, cast

from quorate.core.errors import CallError, DecodeError, EncodeError, RemoteError, TooLarge
from quorate.core.processes.calls import Caller, Request, Ticket, ticket_of
from quorate.core.processes.kernel import Kernel
from quorate.core.values.pid import Pid

_IMMUTABLE = frozenset({type(None), bool, int, float, str, bytes})


class Answer(NamedTuple):
    """A reply, or some items of a stream. A screen calls one of the two functions, now or later."""

    send: Callable[[], object]
    fail: Callable[[Exception], object]


def is_answer(error: Exception) -> bool:
    """Whether the server itself tells its caller this error. The errors of the library acknowledge nothing."""
    return isinstance(error, RemoteError) or not isinstance(error, CallError)


def detached[T](kernel: Kernel, value: T) -> T:
    """A copy of a value that is sent later, because the server may change it meanwhile. One that cannot be encoded stays as it is."""
    if type(value) not in _IMMUTABLE:
        with suppress(EncodeError, DecodeError, TooLarge):
            return cast("T", kernel.codec.decode(kernel.codec.encode(value)))
    return value


class Screen(Protocol):
    """Decides when the answers of one server leave. See `ProcessControl.screen`."""

    def begins(self, request: Request) -> None:
        """The server begins a call or a cast. The screen may put a `ScreenedCaller` in place of its caller."""

    def give(self, answer: Answer) -> None:
        """Take over an answer. The answers to one caller have to keep their order."""


class ScreenedCaller:
    """Stands in for a caller, and passes its answers to a screen."""

    __slots__ = ("_caller", "_kernel", "screen")

    def __init__(self, kernel: Kernel, caller: Caller, screen: Screen) -> None:
        self.screen = screen
        self._kernel = kernel
        self._caller = caller

    def reply(self, value: object) -> None:
        if self._kernel.remote.origin(self._caller) is not None:
            value = detached(self._kernel, value)
        self.give(Answer(partial(self._caller.reply, value), self._caller.fail))

    def fail(self, error: Exception) -> None:
        if is_answer(error):
            self.give(Answer(partial(self._caller.fail, error), self._caller.fail))
        else:
            self._caller.fail(error)

    def give(self, answer: Answer) -> None:
        self.screen.give(answer)

    def ticket(self, here: Pid) -> Ticket | None:
        return ticket_of(self._caller, here)
