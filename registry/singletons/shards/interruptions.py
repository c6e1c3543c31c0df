"""Tells the failures of the cluster from the bugs of an object.

A bug may have spoiled the object's memory, so a crash drops that. But in a network partition, a correct method fails too, because its
call or its checkpoint does. That is an *interruption*: the memory has acknowledged changes, and goes to `reconcile`.

The type of an error cannot always tell which it is. So the list below stays as it is, and a class can choose otherwise: `keep_memory_on`.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from quorate.consensus import StoreError
from quorate.core import Busy, CalleeExited, CallTimeout, LinkError, NodeDown, NoProcess
from quorate.core.values.pid import CANCELLED, NOCONNECTION
from quorate.core.values.text import type_name, type_names
from quorate.registry.errors import ClaimLost, DoesNotStart, IncompleteListing, StaleFence, StateUnavailable

INTERRUPTED = "interrupted"  # the exit reason after a message was cut off

NOT_REFUSED = "the merge was interrupted"  # other nodes compare this text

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
# The group of a callee of 0.6.0 does not show its members, so the caller keeps its state. Pools are in a higher layer.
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
    if isinstance(reason, str):
        return reason in (INTERRUPTED, NOCONNECTION)
    if not isinstance(reason, BaseException):
        return False
    failures = {*_OTHER_NAMES, *[name for kind in _FAILURES for name in _names_below(kind)]}
    return failures.issuperset(type_names(reason))


def keeps_memory(setting: str, reason: object) -> bool:
    """Whether an object hands over when it exits for this reason. `setting` is its `keep_memory_on`."""
    text = reason if isinstance(reason, str) else None
    if text == INTERRUPTED:  # a message was cut off, which is no error
        return True
    if setting == "any_error" and (isinstance(reason, BaseException) or text == CANCELLED):
        return True
    return setting != "no_error" and is_interruption(reason)


def _names_below(kind: type[Exception]) -> Iterator[str]:
    yield type_name(kind)
    for subclass in kind.__subclasses__():
        yield from _names_below(subclass)
