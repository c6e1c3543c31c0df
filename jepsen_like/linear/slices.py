"""Slices: short parts of a long history that have no order, whatever happened before them.

An *anchor* is a completed operation that leaves a known state, such as a write, or a read of a register. In any order of the
history, the part after the anchor begins in that state. It has none of the operations that completed before the anchor began,
may have any that overlap it, and has all later ones. So if that slice has no order, the history has none either, and
the search need not try every order of all that came before. Pure.
"""

from bisect import bisect_right
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass, replace

from .budget import Budget
from .models import ABSENT
from .operations import Operation
from .search import Frontier

NEAR = 8  # anchors that are all tried; beyond them, the distance doubles
ALIKE = 2  # earlier operations without a completion that are kept apart, of those with the same effect


@dataclass(frozen=True, slots=True)
class Slice:
    """The operations that may follow `anchor`, in the order of invocation. They begin in `anchor.effect.leaves`."""

    anchor: Operation
    operations: Sequence[Operation]


def cut_at(operations: Sequence[Operation], until: int) -> list[Operation]:
    """Return what was invoked before entry `until`. Operations that complete later may take effect or not."""
    cut: list[Operation] = []
    for operation in operations:
        if operation.invoked > until:
            break
        if operation.completed is None or operation.completed <= until:
            cut.append(operation)
        elif not operation.effect.reads:
            cut.append(replace(operation, completed=None, excused=False))
    return cut


def impossible_slice(operations: Sequence[Operation], frontier: Frontier, budget: Budget) -> Slice | None:
    """Return a short slice that ends at the frontier and has no order, or None if the budget finds none."""
    cut = cut_at(operations, frontier.latest)
    done = sorted((operation for operation in cut if operation.completed is not None), key=_end)
    pending = [operation for operation in cut if operation.completed is None]
    stuck = done[bisect_right(done, frontier.earliest - 1, key=_end) :]
    begun = min(operation.invoked for operation in stuck)
    for anchor in _anchors(done[: bisect_right(done, begun, key=_end)]):
        later = done[bisect_right(done, anchor.invoked, key=_end) :]
        if len(later) > budget.left:
            return None
        found = _slice(anchor, later, pending)
        outcome = budget.search(found.operations, anchor.effect.leaves, greedy=True).outcome
        if outcome != "valid":
            return found if outcome == "invalid" else None
    return None


def _end(operation: Operation) -> int:
    assert operation.completed is not None
    return operation.completed


def _anchors(done: Sequence[Operation]) -> Iterator[Operation]:
    """Yield anchors from the end backwards. Among the nearest, writes come first, because they explain more."""
    anchors = [one for one in reversed(done) if one.effect.leaves is not ABSENT and not one.excused]
    yield from sorted(anchors[:NEAR], key=lambda one: (one.effect.reads, one.effect.frees))
    distance = NEAR
    while distance < len(anchors):
        distance = min(2 * distance, len(anchors))
        yield anchors[distance - 1]


def _slice(anchor: Operation, later: Sequence[Operation], pending: Sequence[Operation]) -> Slice:
    operations = _merged(pending, _end(anchor))
    for operation in later:
        if operation.invoked >= _end(anchor):
            operations.append(operation)
        elif operation is not anchor and not operation.effect.reads:
            operations.append(replace(operation, excused=True))
    return Slice(anchor, sorted(operations, key=lambda operation: operation.invoked))


def _merged(pending: Sequence[Operation], before: int) -> list[Operation]:
    """Replace many earlier operations with the same effect by one that repeats. That only allows more orders."""
    alike: dict[Hashable, list[Operation]] = {}
    merged: list[Operation] = []
    for operation in pending:
        if operation.invoked < before and operation.effect.leaves is not ABSENT:
            alike.setdefault(operation.effect.name, []).append(operation)
        else:
            merged.append(operation)
    for name, group in alike.items():
        if len(group) <= ALIKE:
            merged += group
        else:
            effect = replace(group[0].effect, name=("repeated", name), repeats=True)
            merged.append(replace(group[0], effect=effect))
    return merged
