"""Decides whether a node is live and ready, for the checks of process managers and load balancers."""

from collections.abc import Callable
from dataclasses import dataclass

from quorate.consensus import Store
from quorate.registry import StateStore
from quorate.registry.states.voters import VoterStates


@dataclass(frozen=True, slots=True)
class Health:
    """The health of a node. If it is not `live`, it cannot recover: restart its process.

    It is `ready` while names and singletons are available on it, whichever node leads. Otherwise, `why` says what is
    missing. With `states="voters"`, a node that keeps the log also needs a current replica of the states.
    """

    live: bool
    ready: bool
    why: str = ""


def health_of(
    failure: Exception | None,
    store: Store | None,
    states: StateStore | None,
    why_no_session: Callable[[], str],
) -> Health:
    """Judge a node by its parts. A part is None until the node has opened it."""
    if failure is not None:
        return Health(live=False, ready=False, why=str(failure))
    if store is None:
        return Health(live=True, ready=False, why="the node is not open")
    if store.session.valid():
        why = states.why_not_current() if isinstance(states, VoterStates) else ""
        return Health(live=True, ready=not why, why=why)
    return Health(live=True, ready=False, why=why_no_session())
