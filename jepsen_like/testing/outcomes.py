"""What an error of an application's operation says about its outcome."""

from collections.abc import Awaitable, Callable
from typing import Any

from quorate.consensus import NoQuorum, Overloaded, SessionLost, StoreError, StoreStopped
from quorate.core import Busy, CallError, NoProcess, NotCallable, RemoteError
from quorate.jepsen_like.workloads import Outcome
from quorate.registry import ClaimLost, DoesNotStart, StaleFence, StateUnavailable

_NO_EFFECT = (NoQuorum, SessionLost, StoreStopped, Overloaded, NoProcess, Busy)
_UNKNOWN = (CallError, StoreError, ClaimLost, StaleFence, StateUnavailable, TimeoutError)


Explain = Callable[[Exception], Outcome | None]
"""Returns the outcome of an operation that has raised this error, or None if no fault explains the error."""


def explain_error(error: Exception) -> Outcome | None:
    """`Explain` for Quorate's errors."""
    if isinstance(error, _NO_EFFECT):
        return "fail", {"error": type(error).__name__}
    if isinstance(error, NotCallable | DoesNotStart):
        return None
    if isinstance(error, RemoteError):
        if not any(_has_subclass(kind, error.type_name) for kind in (*_NO_EFFECT, *_UNKNOWN)):
            if error.traceback_text:
                error.add_note(error.traceback_text.rstrip())
            return None
        # The method may have done a part of its work, whatever its error says.
        return "info", {"error": error.type_name.rpartition(".")[2]}
    return ("info", {"error": type(error).__name__}) if isinstance(error, _UNKNOWN) else None


async def outcome_of(operation: Awaitable[Any], explain: Explain = explain_error) -> Outcome:
    """Return "ok" with the result, or "fail" or "info" with the error. Raises errors that no fault explains."""
    try:
        return "ok", await operation
    except Exception as error:
        if (outcome := _explained(error, explain)) is None:
            raise
        return outcome


def _explained(error: Exception, explain: Explain) -> Outcome | None:
    """A task group never counts as "fail", because its other tasks may have had their effects."""
    if not isinstance(error, ExceptionGroup):
        return explain(error)
    first, *others = [_explained(one, explain) for one in error.exceptions]
    return None if first is None or None in others else ("info", first[1])


def _has_subclass(kind: type[object], name: str) -> bool:
    full = kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"
    return full == name or any(_has_subclass(below, name) for below in kind.__subclasses__())
