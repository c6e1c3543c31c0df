"""Tells the failures of the cluster from the bugs of an object.

A bug may have spoiled the object's memory, so a crash drops that. But in a network partition, a correct method fails too, because its
call or its checkpoint does. That is an *interruption*: the memory has acknowledged changes, and goes to `reconcile`.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from quorate.consensus import StoreError
from quorate.core import Busy, CalleeExited, CallTimeout, LinkError, NodeDown, NoProcess, RemoteError
from quorate.core.values.pid import NOCONNECTION
from quorate.registry.errors import ClaimLost, DoesNotStart, IncompleteListing, StaleFence, StateUnavailable

INTERRUPTED = "interrupted"  # the exit reason after a message was cut off

# With so many states that it cannot merge yet, an object handles no further message, or there would be ever more.
CROWDED = 8
# For so long, a state is offered again after `reconcile` has first raised an error of its own.
REFUSED_S = 600.0

_FAILURES = (
    Busy,
    CalleeExited,
    CallTimeout,
    ClaimLost,
    DoesNotStart,
    IncompleteListing,
    LinkError,
    NodeDown,
    NoProcess,
    StaleFence,
    StateUnavailable,
    StoreError,
)
# A callee's group does not show its members, so the caller keeps its state. Pools are in a higher layer.
_OTHER_NAMES = ("ExceptionGroup", "quorate.pools.errors.PoolTimeout", "quorate.pools.errors.BootFailed")


@dataclass(slots=True)
class Tries:
    """The merges of one state that have failed."""

    refused: int = 0
    interrupted: int = 0
    refused_since: float = 0.0
    not_before: float = 0.0  # the earliest time for the next offer
    is_given_up: bool = False

    def failed(self, now: float, *, is_refused: bool) -> int:
        """Count a failure. Returns the step of the backoff before the next try, or 0 for no delay."""
        if not is_refused:
            self.interrupted += 1
            return self.interrupted - 1
        if not self.refused:
            self.refused_since = now
        self.refused += 1
        self.is_given_up = now >= self.refused_since + REFUSED_S
        return self.refused


def is_interruption(reason: object) -> bool:
    """Whether a failure of the cluster explains this exception or exit reason, here or in a callee."""
    if isinstance(reason, BaseExceptionGroup):
        return all(map(is_interruption, reason.exceptions))
    if isinstance(reason, str):
        return reason in (INTERRUPTED, NOCONNECTION)
    name = reason.type_name if isinstance(reason, RemoteError) else _name_of(type(reason))
    return name in _OTHER_NAMES or any(name in _names_below(kind) for kind in _FAILURES)


def _name_of(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


def _names_below(kind: type[Exception]) -> Iterator[str]:
    yield _name_of(kind)
    for subclass in kind.__subclasses__():
        yield from _names_below(subclass)
