"""A budget of steps for the small searches that refute or explain a part of a history. Pure."""

from collections.abc import Sequence

from .models import State
from .operations import Operation
from .search import Search

SHARES = 8
LEAST_SHARE = 1_000


class Budget:
    """`used` counts the steps of all searches, and one step for each operation that a search is set up with."""

    def __init__(self, steps: int) -> None:
        self.used = 0
        self._steps = steps

    @property
    def left(self) -> int:
        return max(0, self._steps - self.used)

    def search(self, operations: Sequence[Operation], initial: State, *, greedy: bool = False) -> Search:
        """Return a search that has advanced as far as the budget allows.

        Unless it is `greedy`, a search gets only a part of the steps, so that a hard one leaves some for the others.
        """
        search = Search(operations, initial)
        share = self.left if greedy else min(self.left, LEAST_SHARE + self.left // SHARES)
        search.advance(share, states=share)
        self.used += len(operations) + search.steps
        return search

    def impossible(self, operations: Sequence[Operation], initial: State) -> bool | None:
        """Whether these operations have no order, or None if the budget was too small to decide."""
        outcome = self.search(operations, initial).outcome if self.left else None
        return None if outcome is None else outcome == "invalid"
