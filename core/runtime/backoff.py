"""Exponential back-off: how long to wait before the next attempt. Pure: the random number is an argument."""


def backoff_s(doublings: int, first_s: float, max_s: float) -> float:
    """Returns `first_s`, doubled so many times, but at most `max_s`."""
    return min(max_s, first_s * 2.0 ** min(doublings, 64))  # a higher power could overflow


class Backoff:
    """The delays of one loop of retries: `backoff_s`, with the count of the attempts."""

    __slots__ = ("_attempts", "first_s", "max_s")

    def __init__(self, first_s: float, max_s: float) -> None:
        if not 0 < first_s <= max_s:
            raise ValueError(f"need 0 < first_s <= max_s, not {first_s} and {max_s}")
        self.first_s = first_s
        self.max_s = max_s
        self._attempts = 0

    def next_s(self, chance: float = 1.0) -> float:
        """Return the next delay in seconds. `chance`, a random number from 0 to 1, shortens it by up to half.

        Without that jitter, two nodes that lost each other at the same moment could keep dialling at the same moment.
        """
        self._attempts += 1
        return backoff_s(self._attempts - 1, self.first_s, self.max_s) * (0.5 + 0.5 * chance)

    def reset(self) -> None:
        """Start again at `first_s`."""
        self._attempts = 0
