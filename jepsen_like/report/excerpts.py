"""The parts of a history that a report shows in detail: the checkers' windows, and the entries that other problems name."""

import re
from collections.abc import Sequence

from quorate.jepsen_like.record import RunRecord, Window
from quorate.jepsen_like.verdict import Verdict

from .marks import Mark
from .text import escape

NO_CULPRIT = -1  # in a window that was made from the text of a problem
_NAMED = re.compile(r"\bentry \d{1,12}\b|\bentries (?:\d{1,12}, )*\d{1,12} and \d{1,12}\b")
_NUMBER = re.compile(r"\d+")
_QUOTING = (
    "run",
    "nodes",
    "errors",
)  # these checkers quote exceptions, in which an entry is one of the Raft log


def shown_windows(record: RunRecord) -> list[Window]:
    """Return the windows of the record, and one for the first problem of each other invalid verdict that names entries."""
    windows = list(record.windows)
    for verdict in record.verdicts:
        if verdict.outcome != "invalid" or not verdict.problems or verdict.checker in _QUOTING:
            continue
        problem = verdict.problems[0]
        named = {int(number) for text in _NAMED.findall(problem) for number in _NUMBER.findall(text)}
        indices = tuple(sorted(index for index in named if index < len(record.history)))
        if indices and not any(window.why in problem for window in record.windows):
            key = record.history[indices[0]].key
            windows.append(Window(key, indices, NO_CULPRIT, f"{verdict.checker}: {problem}"))
    return windows


def span_of(members: Sequence[Mark]) -> tuple[int, int]:
    """Return the times of the first and the last entry of a window's operations."""
    times = [ns for mark in members for ns in (mark.from_ns, mark.until_ns) if ns is not None]
    return min(times, default=0), max(times, default=0)


def linked(text: str, verdict: Verdict | None = None) -> str:
    """Escape a text of a checker, and link each entry that it names to the timeline."""
    if verdict is not None and verdict.checker in _QUOTING:
        return escape(text)
    return _NAMED.sub(lambda named: _NUMBER.sub(r'<a href="#entry=\g<0>">\g<0></a>', named[0]), escape(text))
