"""Goals: statements in application code about what a test must never see, and what it must see at least once.

    quorate.always(balance >= 0, "no account is overdrawn")
    quorate.sometimes(payment in self.seen, "a payment arrives twice")
    quorate.reachable("the bank continues from a checkpoint")

They never raise, and do nothing unless a test listens (`jepsen_like/goals.py`). The arguments are evaluated in production,
too, so keep them cheap. A goal is identified by its kind and its name. (The assertions of the Antithesis SDK.)

In the library's own code, `reachable` marks a branch that recovers from a fault. That is no goal: see `jepsen_like/marks.py`.
"""

from collections.abc import Callable

Listener = Callable[[str, str, bool], None]
"""Receives the kind of a goal, its name, and whether its condition held."""

_listener: Listener | None = None  # global, because application code has no handle on the test


def always(condition: object, name: str) -> None:
    """State that `condition` is true whenever this line runs. In a test, a false one makes the run invalid.

    If the line never runs, the test is unknown. Outside of a test, this does nothing.
    """
    if _listener is not None:
        _listener("always", name, bool(condition))


def sometimes(condition: object, name: str) -> None:
    """State that `condition` is true at least once, in any seed of a test. Otherwise the test is unknown.

    Outside of a test, this does nothing.
    """
    if _listener is not None:
        _listener("sometimes", name, bool(condition))


def reachable(name: str) -> None:
    """State that this line runs at least once, in any seed of a test. Otherwise the test is unknown.

    Outside of a test, this does nothing.
    """
    if _listener is not None:
        _listener("reachable", name, True)


def set_listener(listener: Listener | None) -> Listener | None:
    """Send all goals of this process to `listener`. Returns the previous one."""
    global _listener
    previous, _listener = _listener, listener
    return previous
