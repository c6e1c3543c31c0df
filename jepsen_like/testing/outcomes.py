"""What an error of an application's operation says about its outcome."""

from collections.abc import Awaitable
from typing import Any

from quorate.consensus import NoQuorum, Overloaded, SessionLost, StoreError, StoreStopped
from quorate.core import Busy, CallError, NoProcess, NotCallable, RemoteError
from quorate.jepsen_like.workloads import Outcome
from quorate.registry import ClaimLost, DoesNotStart, StaleFence, StateUnavailable

_NO_EFFECT = (NoQuorum, SessionLost, StoreStopped, Overloaded, NoProcess, Busy)
_UNKNOWN = (CallError, StoreError, ClaimLost, StaleFence, StateUnavailable, TimeoutError)


async def outcome_of(operation: Awaitable[Any]) -> Outcome:
    """Return "ok" with the result, or "fail" or "info" with the error. Raises errors that no fault explains."""
    try:
        return "ok", await operation
    except _NO_EFFECT as error:
        return "fail", {"error": type(error).__name__}
    except (NotCallable, DoesNotStart):
        raise
    except RemoteError as error:
        if not any(_has_subclass(kind, error.type_name) for kind in (*_NO_EFFECT, *_UNKNOWN)):
            if error.traceback_text:
                error.add_note(error.traceback_text.rstrip())
            raise
        # The method may have done a part of its work, whatever its error says.
        return "info", {"error": error.type_name.rpartition(".")[2]}
    except _UNKNOWN as error:
        return "info", {"error": type(error).__name__}


def _has_subclass(kind: type[object], name: str) -> bool:
    full = kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"
    return full == name or any(_has_subclass(below, name) for below in kind.__subclasses__())
