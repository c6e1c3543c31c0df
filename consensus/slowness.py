"""Tells a holder that is too slow for a steady lease from one that waits for the store. Pure.

With a grace, a holder keeps renewing a session whose lease has ended. If its renewals reach the store, but their confirmations come
too late, the session lives and its objects hardly run, so nobody serves. Late confirmations show that the store works.

A stall of the store delays confirmations too, but they arrive together, and quick ones follow. So only round trips count that are
made one after another, and a quick one or a steady lease starts the count again.

This only makes a holder give its session up earlier, so the argument of `sessions.py` does not depend on it.
"""

from math import inf

SLOW = 1 / 4  # a renewal is slow if its response takes more than this part of the session's lifetime
QUICK = 1 / 10
STEADY = 3  # lifetimes without a late confirmation
LATE_LIMIT = 3


class Slowness:
    """The confirmations of one session's renewals. One is *late* if it is slow, and arrives when the lease has ended."""

    def __init__(self) -> None:
        self._late = 0
        self._late_at = -inf  # when the last one arrived

    @property
    def is_hopeless(self) -> bool:
        return self._late >= LATE_LIMIT

    def confirmed(self, sent_at: float, now: float, lifetime_s: float, *, has_lease: bool) -> None:
        """`has_lease`: before this confirmation has any effect."""
        took_s = now - sent_at
        is_steady = has_lease and now > self._late_at + STEADY * lifetime_s
        if is_steady or took_s < QUICK * lifetime_s:
            self._late = 0
        elif not has_lease and took_s > SLOW * lifetime_s and sent_at >= self._late_at:
            self._late += 1
            self._late_at = now
