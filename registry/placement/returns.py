"""Keeps an outage of the store from moving singletons. Pure.

An outage ends all sessions without a grace, and the nodes become members again one after another. The first would get all singletons, and
pass most of them on later. So the leader plans nothing for a moment, while a node is missing that was a member when the leader's own
lease ended. Assignments stay in the store, so a node that returns starts its singletons without the leader.
The death of another node does not end the leader's lease, so that takeover never waits.

A change of the members or of the leader is followed by a review of the balance (`placement.py`). That is needless if the members are
those from before the outage, and nothing was still to move then.
"""

from collections.abc import Mapping
from dataclasses import replace
from math import inf

from quorate.registry.records.members import Member

WAIT_S = 5.0  # a node that could not close its last session returns only when that has expired


def _hosts(members: Mapping[str, Member]) -> dict[str, Member]:
    return {node: one for node, one in members.items() if one.weight > 0 and one.exports}


def _is_back(before: Member, present: Member | None) -> bool:
    """In a new era, a node offers a class only when it has recorded its names again (`identities.py`)."""
    return before.draining or (present is not None and before.exports <= present.exports)


class Returns:
    """Each node keeps one, because any may lead after an outage. `settle_s` is that of the planner."""

    def __init__(self, settle_s: float) -> None:
        self._settle_s = settle_s
        self._before: dict[str, Member] = {}  # the hosts when the lease ended
        self._until = -inf
        self._settled_at = -inf
        self._was_settled = False
        self.has_lost_session = False  # in the last outage

    def stirred(self, now: float) -> None:
        """The members have changed, or a shard has moved. So more moves may follow."""
        self._settled_at = now + 2 * self._settle_s

    def lease_ended(self, members: Mapping[str, Member], now: float, *, is_lost: bool) -> None:
        self._before, self._until, self.has_lost_session = _hosts(members), inf, is_lost
        self._was_settled = now >= self._settled_at

    def lease_began(self, now: float) -> None:
        self._until = min(self._until, now + WAIT_S)

    def awaits_any(self, members: Mapping[str, Member], now: float) -> bool:
        """Whether the leader should wait. It does so for at most `WAIT_S`, even if it gets no session."""
        if now >= self._until or all(_is_back(one, members.get(node)) for node, one in self._before.items()):
            return False
        self._until = min(self._until, now + WAIT_S)
        return True

    def is_as_before(self, members: Mapping[str, Member], now: float) -> bool:
        """Whether an outage has just ended, and has left nothing to review."""
        if now >= self._until or not self._was_settled or _hosts(members).keys() != self._before.keys():
            return False
        pairs = ((members[node], one) for node, one in self._before.items())
        return all(present.placed_like(replace(one, session=present.session)) for present, one in pairs)
