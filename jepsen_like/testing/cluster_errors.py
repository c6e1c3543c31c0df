"""Tells the errors that injected faults explain from the bugs of an application."""

from collections.abc import Iterator

from quorate.consensus import StoreError
from quorate.core import Busy, CalleeExited, CallTimeout, LinkError, NodeDown, NoProcess
from quorate.core.values.text import type_name, type_names
from quorate.registry.errors import ClaimLost, DoesNotStart, IncompleteListing, StaleFence, StateUnavailable

_KINDS = (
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
_OF_POOLS = ("quorate.pools.errors.PoolTimeout", "quorate.pools.errors.BootFailed")  # loaded only on demand


def is_cluster_error(error: BaseException) -> bool:
    """Whether a failure of the cluster explains this error, here or in a callee."""
    names = {*_OF_POOLS, *[name for kind in _KINDS for name in _names_below(kind)]}
    return names.issuperset(type_names(error))


def _names_below(kind: type[Exception]) -> Iterator[str]:
    yield type_name(kind)
    for subclass in kind.__subclasses__():
        yield from _names_below(subclass)
