"""Decides whether this node is isolated: it has its session, but no other node can reach it. Pure.

`singletons/isolation.py` has the protocol. The rules, with the store's `patience_s`:

* A node becomes isolated when a complaint about it has stood for `patience_s`, while it has tried in vain to link with any node.
  The count begins again if its loop was blocked, or if it has no session.
* The last node that could take objects does not. Of the last two, the older one waits longer, so that the other one goes first. If all
  have become isolated together, the oldest takes that back.
* It is isolated until it has had links for `STEADY` times `patience_s`. That time doubles if it is soon isolated again.
"""

from dataclasses import dataclass
from math import inf

from quorate.core import backoff_s

STEADY = 2
LONGEST_STEADY_S = 300.0
FORGET_S = 600.0  # without an isolation, before the next one counts as the first
SENIOR_PATIENCE = 2  # times as long


@dataclass(frozen=True, slots=True)
class Situation:
    """What a node knows at one moment.

    `rivals` counts the other members that take objects, and are not isolated. It is `senior` if no member that could take objects
    has an older session. It `can_link` if its topology allows a link with any member.
    """

    accused: bool
    linked: bool
    can_link: bool
    rivals: int
    senior: bool


class IsolationMachine:
    """Call `look` several times within `patience_s`, while the node has a session, and is accused or `isolated`."""

    def __init__(self, patience_s: float) -> None:
        self.isolated = False
        self._patience_s = patience_s
        self._looked_at = -inf
        self._alone_since = inf  # and accused
        self._linked_since = inf
        self._ended_at = -inf  # the last isolation
        self._relapses = 0

    def look(self, found: Situation, now: float) -> None:
        if now - self._looked_at > self._patience_s / 2:
            self._alone_since = inf
        self._looked_at = now
        if self.isolated:
            self._maybe_end(found, now)
        else:
            self._maybe_begin(found, now)

    def _maybe_begin(self, found: Situation, now: float) -> None:
        if found.linked or not (found.accused and found.can_link and found.rivals):
            self._alone_since = inf
            return
        self._alone_since = min(self._alone_since, now)
        patience_s = self._patience_s * (SENIOR_PATIENCE if found.senior and found.rivals == 1 else 1)
        if now - self._alone_since >= patience_s:
            self.isolated, self._linked_since = True, inf
            self._relapses = self._relapses + 1 if now - self._ended_at < FORGET_S else 0

    def _maybe_end(self, found: Situation, now: float) -> None:
        self._linked_since = min(self._linked_since, now) if found.linked else inf
        steady_s = backoff_s(self._relapses, STEADY * self._patience_s, LONGEST_STEADY_S)
        is_steady = now - self._linked_since >= steady_s
        if is_steady or not found.can_link or (found.senior and not found.rivals):
            self.isolated, self._alone_since, self._ended_at = False, inf, now
