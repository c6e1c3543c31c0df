"""Goals: statements in application code about what a test must never see, and what it must see at least once.

    quorate.always(balance >= 0, "no account is overdrawn")
    quorate.sometimes(payment in self.seen, "a payment arrives twice")
    quorate.reachable("the bank continues from a checkpoint")

They never raise, and do nothing unless a test listens (`jepsen_like/goals.py`). The arguments are evaluated in production,
too, so keep them cheap. A goal is identified by its kind and its name. (The assertions of the Antithesis SDK.)

In the library's own code, `reachable` marks a branch that recovers from a fault. That is no goal: see `jepsen_like/marks.py`.
"""

import json
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from .host.real import append_line

GoalEvent = dict[str, Any]

Listener = Callable[[str, str, bool], None]
"""Receives the kind of a goal, its name, and whether its condition held."""

Watcher = Callable[[str, bool], object]
"""Receives the name of each `reachable` that runs, and whether it is one of the library's marks."""

_listener: Listener | None = None  # global, because application code has no handle on the test
_watchers: list[Watcher] = []

FILE_VARIABLE = "QUORATE_JEPSEN_GOALS"  # a real run sets it for the program that it tests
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


def report_to_harness() -> None:
    """If a real run has started this program, append each new event of a goal to that run's file, as a line of JSON."""
    path = os.environ.get(FILE_VARIABLE, "")
    if not path or _listener is not None:
        return

    def append(event: GoalEvent) -> None:
        with suppress(OSError):  # a goal never raises
            append_line(path, json.dumps([event]))

    set_listener(listener_for(append))


def listener_for(callback: Callable[[GoalEvent], object]) -> Listener:
    """Return a listener that calls `callback` once with each new event."""
    seen: set[tuple[str, str, bool]] = set()

    def listen(kind: str, name: str, held: bool) -> None:
        if (kind, name, held) in seen:
            return
        seen.add((kind, name, held))
        caller = sys._getframe(2)
        callback(goal_event(kind, name, held, caller.f_code.co_filename, caller.f_lineno))

    return listen


def goal_event(kind: str, name: str, held: bool | None, path: str, line: int) -> GoalEvent:
    return {"kind": kind, "name": name, "held": held, "where": f"{os.path.basename(path)}:{line}"}
