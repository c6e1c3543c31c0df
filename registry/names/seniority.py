"""Which of two claims to a name is the later one. Pure.

A replacement is later than every claim that its node had seen when it began, and than every plain registration. Against any other
replacement, the wall clocks at their beginnings decide. A time that still lies ahead shows a wrong clock, and protects no owner. So a
wrong clock never keeps a name from later calls, and no time is passed on from claim to claim.

A process that regains a name keeps the place of its *first fence*, that of the registration. That needs no clock.

This only chooses who asks whom to give a name up. That a name has one owner does not depend on it.
"""

from collections.abc import Mapping
from typing import NamedTuple

SKEW_NS = 250_000_000  # by which a clock may be ahead of another without counting as wrong


class Rank(NamedTuple):
    """What the record of a strong name says about its claim. A plain registration, and any of a node of 0.7.0, has zeros."""

    began_ns: int = 0  # of a replacement
    first_fence: int = 0  # of a claim that was regained


PLAIN = Rank()


class Start(NamedTuple):
    """When a replacement began, and what its node had seen by then."""

    began_ns: int
    revision: int  # of the store
    rows: Mapping[tuple[str, int], int]  # of available names: the last revision of each node and creation


class Beginnings:
    """The times at which the replacements of one node begin. They differ even if its clock has not moved on."""

    def __init__(self) -> None:
        self._last_ns = 0

    def next(self, wall_s: float) -> int:
        now_ns = max(1, _ns(wall_s))
        self._last_ns = self._last_ns + 1 if now_ns <= self._last_ns < now_ns + SKEW_NS else now_ns
        return self._last_ns


def began_later(other_ns: int, start: Start, wall_s: float) -> bool:
    """Whether a replacement yields to another that its node had not seen at the `start`. `wall_s` is that node's time now."""
    return start.began_ns < other_ns <= _ns(wall_s) + SKEW_NS


def keeps_name(owner: Rank, fence: int, rival: Rank, start: Start | None, wall_s: float) -> bool:
    """Whether the owner of a strong name is later than a rival: a replacer with its `start`, or else a process that regains the name."""
    first_fence = owner.first_fence or fence
    if start is None:
        return first_fence > rival.first_fence
    return first_fence > start.revision and began_later(owner.began_ns, start, wall_s)


def _ns(wall_s: float) -> int:
    return int(wall_s * 1e9)
