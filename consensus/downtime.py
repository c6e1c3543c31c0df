"""Keeps the store's own downtime from counting against sessions that have a grace. Pure.

It only postpones expiries, so the argument of `sessions.py` does not depend on it. A node that can end sessions takes its own renewals
for the proof that the store works. While they fail, it ends no session with a grace. Afterwards, the holders get as long again to return.
Each session states its grace, so this holds for nodes without a grace too.
"""

from math import inf

RETURN_S = 10.0  # the longest time that holders get to return
STALL = (
    2 / 3
)  # of a lifetime. A shorter gap between renewals, such as an election, costs no holder its session


class Downtime:
    """The outages that one node has seen since `now`."""

    def __init__(self, ttl_s: float, now: float) -> None:
        self._ttl_s = ttl_s
        self._renewed_at = now
        self._was_served = False
        self._back_at = -inf  # when the holders have had their time after the last outage
        self._began_at = now
        self._ended_at = -inf

    def renewed(self, now: float, ttl_s: float) -> None:
        """The store has opened or renewed this node's session, which has this lifetime."""
        self._ttl_s = ttl_s
        if self._is_down(now):
            self._began_at, self._ended_at = self.since(), now
            self._back_at = max(self._back_at, now + min(now - self._renewed_at, RETURN_S))
        self._renewed_at, self._was_served = now, True

    def started(self, now: float) -> None:
        """With Raft: another voter leads, or this one has founded the cluster. So the time since this node's start is no outage to make up for."""
        if not self._was_served:
            self._renewed_at, self._was_served = now, True

    def leads(self, now: float) -> None:
        """This node has become the leader of sessions with a grace. If no other has served it, the store was down at its start."""
        if not self._was_served:
            self._renewed_at = min(self._renewed_at, now - RETURN_S)

    def since(self) -> float:
        """When the present outage began, or the first of several that have left no time in between to find a dead holder."""
        return self._renewed_at if self._renewed_at > self._back_at + self._ttl_s else self._began_at

    def counts_from(self, renewed_at: float, grace_s: float, now: float) -> float:
        """From when the silence of a session counts. It is not excused beyond its grace, so outages in a row keep no dead one alive."""
        if not grace_s:
            return renewed_at
        if self._is_down(now):
            back_at = inf
        else:  # a holder that has returned needs no more time. Right after an outage, older renewals may still come to light
            back_at = -inf if renewed_at > self._ended_at + self._ttl_s / 3 else self._back_at
        return max(renewed_at, min(back_at, renewed_at + grace_s + RETURN_S))

    def _is_down(self, now: float) -> bool:
        return now - self._renewed_at > STALL * self._ttl_s
