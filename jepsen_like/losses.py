"""Lost ends of the log. A failover of a database can lose acknowledged writes, and no library can prevent that.

The nemesis records each as a note of f "log lost" with {"since_s": float, "rows": int}, before the new server accepts a write.
What was committed until `since_s` is kept. With "exact": true, all that came later is lost; otherwise, an unknown end of it.
The rows are those of the log and of the states beside it.
A loss never excuses two owners, a fence that falls or repeats, or a cluster that does not recover.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from quorate.jepsen_like.history import History, HistoryError, Op, Pair

LOG_LOST = "log lost"
SHOWN = 10  # of what a verdict excuses


@dataclass(frozen=True, slots=True)
class LostEnd:
    """The rows that were written between `since_s` and the entry `note`."""

    since_s: float
    note: Op
    rows: int
    exact: bool

    def overlaps(self, first: Op, last: Op) -> bool:
        """Whether a write between these two entries can be among the lost ones."""
        return first.index < self.note.index and last.time_s >= self.since_s

    def may_hold(self, pair: Pair) -> bool:
        """Whether an operation was in progress in the lost time."""
        return self.overlaps(pair.invoked, pair.completed or self.note)

    def __str__(self) -> str:
        return f"{self.rows:,} rows from {self.since_s:.3f} to {self.note.time_s:.3f} s"


def lost_ends(history: History) -> list[LostEnd]:
    """Return the losses of at least one row, in order. Raises `HistoryError`."""
    found: list[LostEnd] = []
    for note in history.notes(LOG_LOST):
        match note.value:
            case {"since_s": int() | float() as since_s, "rows": int(rows)}:
                for earlier in reversed(found):  # no server can return to a moment that is lost already
                    if earlier.since_s < since_s < earlier.note.time_s:
                        since_s = earlier.since_s
                if rows and note.index:  # before the first entry, nothing was acknowledged
                    found.append(LostEnd(since_s, note, rows, bool(note.value.get("exact"))))
            case _:
                raise HistoryError(f"entry {note.index}: {LOG_LOST!r} needs a value with since_s and rows")
    return found


def excusing(losses: Sequence[LostEnd], excused: Sequence[str]) -> str:
    """Return the end of a verdict's summary, which says what the checker has let pass. Without losses, it is empty."""
    if not losses:
        return ""
    shown = ", ".join(excused[:SHOWN]) or "nothing"
    more = f", and {len(excused) - SHOWN} more" if len(excused) > SHOWN else ""
    return f"; the database lost {' and '.join(map(str, losses))}, which excuses {shown}{more}"
