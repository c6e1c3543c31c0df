"""Goals: statements in application code about what a test must never see, and what it must see at least once.

    quorate.always(balance >= 0, "no account is overdrawn")
    quorate.sometimes(payment in self.seen, "a payment arrives twice")
    quorate.reachable("the bank continues from a checkpoint")

They never raise, and do nothing unless a test listens (`jepsen_like/goals.py`). The arguments are evaluated in production,
too, so keep them cheap. A goal is identified by its kind and its name. (The assertions of the Antithesis SDK.)

In the library's own code, `reachable` marks a branch that recovers from a fault. That is no goal: see `jepsen_like/marks.py`.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

Listener = Callable[[str, str, bool], None]
"""Receives the kind of a goal, its name, and whether its condition held."""

Watcher = Callable[[str, bool], object]
"""Receives the name of each `reachable` that runs, and whether it is one of the library's marks."""

_listener: Listener | None = None  # global, because application code has no handle on the test
_watchers: list[Watcher] = []

APPLICATIONS = ("jepsen_like", "demo")  # parts of this package in which `reachable` is a goal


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
    if _listener is None and not _watchers:
        return
    is_mark = is_library(sys._getframe(1).f_globals.get("__name__", ""))
    for watcher in _watchers:
        watcher(name, is_mark)
    if _listener is not None and not is_mark:
        _listener("reachable", name, True)


def is_library(module: str) -> bool:
    """Whether `reachable` is a mark in the module with this name."""
    package, _, rest = module.partition(".")
    return package == "quorate" and rest.partition(".")[0] not in APPLICATIONS


@contextmanager
def watching(watcher: Watcher) -> Iterator[None]:
    """Until the end of the block, call `watcher` for each `reachable` in this process."""
    _watchers.append(watcher)
    try:
        yield
    finally:
        _watchers.remove(watcher)


def set_listener(listener: Listener | None) -> Listener | None:
    """Send all goals of this process to `listener`. Returns the previous one."""
    global _listener
    previous, _listener = _listener, listener
    return previous
