"""`drop_late_calls`: a class does not begin a call whose caller has given up.

Each method of such a class has a variant that takes the deadline as its first argument. So the deadline takes every way that a call
takes, and other calls pay nothing. It is a time of the wall clock, because a call may wait anywhere: in a socket, for an owner, or in a
mailbox. Clocks that differ do no harm: a caller that still waits when its call is dropped sends it again, without a deadline.
"""

from collections.abc import Callable, Mapping
from functools import update_wrapper, wraps
from inspect import iscoroutinefunction
from types import FunctionType
from typing import Any, Protocol

from quorate.core.errors import CallTimeout, NotCallable
from quorate.core.processes.kernel import Kernel
from quorate.core.processes.refusals import LATE

from .invocation import CallRejected, call_method
from .repeats import name_whole_timeout

UNTIL = " (with a deadline)"

Methods = dict[str, Callable[..., Any]]


class Target(Protocol):
    """What the callers of variants need of a `Ref`."""

    _kernel: Kernel
    _timeout_s: float | None

    @property
    def call(self) -> Any: ...

    def within(self, timeout_s: float | None) -> "Target": ...


class Variant:
    """Stands for a method in `Ref.call`, which reads only its name and these marks."""

    __slots__ = ("__name__", "_quorate_drops_late", "_quorate_idempotent")

    def __init__(self, name: str, *, idempotent: bool = False, drops_late: bool = False) -> None:
        self.__name__ = name
        self._quorate_idempotent = idempotent
        self._quorate_drops_late = drops_late


def mark_methods(cls: type, methods: Methods) -> None:
    """Tell callers to send their deadlines. The class gets copies of the methods, because other classes may share them.

    The library's own hooks are left alone: whether a class overrides one is told by their identity.
    """
    for name, method in methods.items():
        is_hook = method.__module__.startswith(("quorate.core.", "quorate.registry.", "quorate.durable."))
        if isinstance(method, FunctionType) and not (is_hook or hasattr(method, "_quorate_drops_late")):
            copy = FunctionType(
                method.__code__, method.__globals__, name, method.__defaults__, method.__closure__
            )
            copy.__kwdefaults__ = method.__kwdefaults__
            vars(update_wrapper(copy, method))["_quorate_drops_late"] = True
            setattr(cls, name, copy)


def with_variants(methods: Methods) -> Methods:
    """These methods, and for each one that a caller can name, the variant with a deadline."""
    plain = {name: method for name, method in methods.items() if not name.endswith(UNTIL)}
    return plain | {name + UNTIL: _timed(method) for name, method in plain.items() if name[0] != "("}


def _timed(method: Callable[..., Any]) -> Callable[..., Any]:
    def timed(server: Any, deadline: float, /, *args: Any, **kwargs: Any) -> Any:
        if server.drop_late_calls and server._quorate_cell.kernel.clock.wall() >= deadline:
            raise CallRejected(NotCallable(LATE, reason="late"))
        return call_method(method, server, args, kwargs)

    async def awaited(server: Any, deadline: float, /, *args: Any, **kwargs: Any) -> Any:
        return await timed(server, deadline, *args, **kwargs)

    return wraps(method)(awaited if iscoroutinefunction(method) else timed)


async def call_until(ref: Target, method: Any, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Any:
    """`ref.call` for a method of a class that drops late calls."""
    kernel, timeout_s, name = ref._kernel, ref._timeout_s, method.__name__
    idempotent = getattr(method, "_quorate_idempotent", False)
    call, left_s = ref.call, timeout_s
    if timeout_s is not None:
        began, deadline = kernel.clock.monotonic(), kernel.clock.wall() + timeout_s
        try:
            return await call(Variant(name + UNTIL, idempotent=idempotent), deadline, *args, **kwargs)
        except NotCallable as error:  # also from a version of the class that drops nothing
            left_s = began + timeout_s - kernel.clock.monotonic()
            if left_s <= 0:
                raise CallTimeout(f"no reply to {name} from {ref} within {timeout_s:g} s") from error
            if error.reason == "late" and left_s > timeout_s / 10:
                kernel.limited_log.warning(
                    "a call of %s to %s was dropped as late, %.1f s before its deadline, and is sent again. Check the clocks of "
                    "both nodes",
                    *(name, ref, left_s),
                )
        call = ref.within(left_s).call
    try:
        return await call(Variant(name, idempotent=idempotent), *args, **kwargs)
    except CallTimeout as error:
        name_whole_timeout(error, left_s, timeout_s)
        raise
