"""Counts the failed merges of one parked state, and says when to offer it again, or to give it up."""

from dataclasses import dataclass

NOT_REFUSED = "the merge was interrupted"  # other nodes compare this text

# With so many states that it cannot merge yet, an object handles no further message, or there would be ever more.
CROWDED = 8
# For so long, a state is offered again after `reconcile` has first raised.
REFUSED_S = 600.0


@dataclass(slots=True)
class Tries:
    """The merges of one state that have failed."""

    refused: int = 0
    interrupted: int = 0
    refused_since: float = 0.0
    not_before: float = 0.0  # the earliest time for the next offer
    is_given_up: bool = False

    def failed(self, now: float, *, is_refused: bool) -> int:
        """Count a failure. Returns the step of the backoff before the next try, or 0 for no delay."""
        if not is_refused:
            self.interrupted += 1
            return self.interrupted - 1
        if not self.refused:
            self.refused_since = now
        self.refused += 1
        self.is_given_up = now >= self.refused_since + REFUSED_S
        return self.refused
