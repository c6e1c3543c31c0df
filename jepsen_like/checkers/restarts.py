"""Restarts: a merge never ends a healthy object, and no object keeps restarting.

An object that stops drops its mailbox and leaves its groups, and a second `take_over` doubles what the first one has acquired.
No count of changes shows that, so this checker looks at the hooks. It judges only stops for which the object has seen no cause.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise

from quorate.jepsen_like.history import History, Op
from quorate.jepsen_like.verdict import Verdict, judge

from .entries import key_of

RESTARTS_LIMIT = (
    3  # in a row; a move that is called off, or a parked state for an unused object, may cause one
)


@dataclass(slots=True)
class _Run:
    """The notes of an object from one `take_over` until the next."""

    start: Op
    notes: list[Op] = field(default_factory=list)

    def first(self, *whats: str) -> Op | None:
        return next((note for note in self.notes if note.value["what"] in whats), None)

    def is_followed_in_place(self, later: "_Run") -> bool:
        return all(self.start.value[fact] == later.start.value[fact] for fact in ("node", "session"))

    def has_cause_to_stop(self) -> bool:
        return any(note.value["what"] == "failed" or note.value.get("cause") for note in self.notes)


def check_restarts(history: History) -> Verdict:
    """Check that no merge restarts an object, that no state which it cannot read ends it, and that no object restarts again and again.

    Expects the notes of f "tally" that `workloads/tallies.py` makes. A restart is a `take_over` on the node and in the session of the
    one before. Its causes are an error of the object, and a stop that names one, such as a write that has failed.
    """
    runs: defaultdict[str, list[_Run]] = defaultdict(list)
    for note in history.notes("tally"):
        own = runs[key_of(note)]
        if note.value["what"] == "taken over":
            own.append(_Run(note))
        elif own and own[-1].start.value["fence"] == note.value["fence"]:
            own[-1].notes.append(note)
    problems: list[str] = []
    for key, own in runs.items():
        problems += [
            f"{key}: {text}" for text in (*_disturbed_merges(own), *_ends_by_reading(own), *_loops(own))
        ]
    starts = sum(map(len, runs.values()))
    return judge("restarts", problems, starts, f"{starts:,} starts")


def _restarts(runs: Sequence[_Run]) -> Iterator[tuple[_Run, _Run]]:
    """Yield the two sides of each restart without a cause."""
    for run, later in pairwise(runs):
        if run.is_followed_in_place(later) and not run.has_cause_to_stop():
            yield run, later


def _disturbed_merges(runs: Sequence[_Run]) -> Iterator[str]:
    for run, later in _restarts(runs):
        handed = run.first("handed over")
        if handed is not None and _is_beside_merge(handed, run, later):
            yield f"a merge has restarted the object (entries {handed.index} and {later.start.index})"


def _is_beside_merge(handed: Op, run: _Run, later: _Run) -> bool:
    """An unused object may restart with one parked state, and then merge another."""
    if not run.first("added", "merged"):
        return False
    steps = [note for note in (*run.notes, *later.notes) if note.value["what"] != "saved"]
    whats, place = [note.value["what"] for note in steps], steps.index(handed)
    return whats[place - 1] == "merged" or whats[place + 1 : place + 2] == ["offered"]


def _ends_by_reading(runs: Sequence[_Run]) -> Iterator[str]:
    """A state with a later version has to wait for a node that can read it."""
    for run in runs:
        end = run.first("failed", "handed over")
        if end is not None and end.value.get("is_unreadable"):
            yield f"a state that {end.value['node']} cannot read has ended the object (entry {end.index})"


def _loops(runs: Sequence[_Run]) -> Iterator[str]:
    """The restarts around a call of `reconcile` are no loop."""
    row: list[_Run] = []
    for run, later in _restarts(runs):
        if run.first("offered") or later.first("offered"):
            continue
        row = [*row, later] if row and row[-1] is run else [later]
        if len(row) == RESTARTS_LIMIT + 1:
            entries = ", ".join(str(one.start.index) for one in row)
            yield f"it keeps restarting on {later.start.value['node']} without a cause (entries {entries})"
