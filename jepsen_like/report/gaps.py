"""Availability gaps: the times in which no client was served.

A client is a numbered process. It is served by an `ok`, and by a `fail` without an "error" in its value, such as a
compare-and-set that found another value. A gap is a time without service that is long for this run's rate, so that the
ordinary pauses between operations do not count. Neither does a time in which no client asked.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from statistics import fmean

from .marks import Mark

SHORTEST_NS = 500_000_000
SPACINGS = 10  # a gap is at least this many times the usual time between two served operations
RETRY_NS = 5_000_000_000  # for which a client that was not served may pause, and still count as asking
KEYS_LIMIT = 12  # a run with more keys has no gaps per key


@dataclass(frozen=True, slots=True)
class Gap:
    """A time without service for `key`, or for all keys (None). `tried` counts the operations that began in it."""

    key: str | None
    from_ns: int
    until_ns: int
    tried: int

    @property
    def ns(self) -> int:
        return self.until_ns - self.from_ns


def gaps_of(marks: Sequence[Mark]) -> list[Gap]:
    """Return the gaps of the whole run, then those of each key that was tried in vain while other keys were served."""
    operations = [mark for mark in marks if not mark.note and isinstance(mark.first.process, int)]
    gaps = _gaps(None, operations)
    by_key: dict[str, list[Mark]] = {}
    for mark in operations:
        if mark.first.key is not None:
            by_key.setdefault(mark.first.key, []).append(mark)
    if 1 < len(by_key) <= KEYS_LIMIT:
        gaps += [
            gap
            for key in sorted(by_key)
            for gap in _gaps(key, by_key[key])
            if gap.tried > 1 and gap.ns - sum(_overlap_ns(gap, whole) for whole in gaps) >= gap.ns / 2
        ]
    return gaps


def _gaps(key: str | None, operations: Sequence[Mark]) -> list[Gap]:
    if not operations:
        return []
    begun = sorted(mark.from_ns for mark in operations)
    served = sorted(mark.until_ns for mark in operations if mark.until_ns is not None and _served(mark))
    spacings = sorted(b - a for a, b in pairwise(served))
    spacing_ns = fmean(spacings[: len(spacings) * 9 // 10] or [0])  # the longest tenth may be gaps
    least_ns = max(SHORTEST_NS, SPACINGS * spacing_ns)
    last_ns = max(mark.until_ns or mark.from_ns for mark in operations)
    pauses = dict(_pauses(operations, least_ns, last_ns))  # each lies between two of the edges
    edges = sorted([begun[0], *served, last_ns, *pauses, *pauses.values()])
    return [
        Gap(key, a, b, bisect_left(begun, b) - bisect_left(begun, a))
        for a, b in pairwise(edges)
        if b - a >= least_ns and a not in pauses
    ]


def _pauses(operations: Sequence[Mark], least_ns: float, last_ns: int) -> Iterator[tuple[int, int]]:
    """The long times in which no operation was under way."""
    latest: Mark | None = None  # the one that ends last, of those that have begun
    ended_ns = 0
    for mark in sorted(operations, key=lambda mark: mark.from_ns):
        if latest is not None and mark.from_ns - ended_ns >= max(
            least_ns, 0 if _served(latest) else RETRY_NS
        ):
            yield ended_ns, mark.from_ns
        if (until_ns := last_ns if mark.until_ns is None else mark.until_ns) >= ended_ns:
            latest, ended_ns = mark, until_ns


def _served(mark: Mark) -> bool:
    value = None if mark.completed is None else mark.completed.value
    return mark.outcome == "ok" or (
        mark.outcome == "fail" and not (isinstance(value, dict) and "error" in value)
    )


def _overlap_ns(one: Gap, other: Gap) -> int:
    return max(0, min(one.until_ns, other.until_ns) - max(one.from_ns, other.from_ns))
