"""Keeps an outage of the store from moving singletons. Pure.

An outage ends all sessions without a grace, and the nodes become members again one after another. The first would get all singletons, and
pass most of them on later. So the leader plans nothing for a moment, while a node is missing that was a member when the leader's own
lease ended. Assignments stay in the store, so a node that returns starts its singletons without the leader.
The death of another node does not end the leader's lease, so that takeover never waits.
"""

from collections.abc import Mapping
from math import inf

from quorate.registry.records.members import Member

WAIT_S = 5.0  # a node that could not close its last session returns only when that has expired


def _hosts(members: Mapping[str, Member]) -> dict[str, Member]:
    return {node: one for node, one in members.items() if one.weight > 0 and one.exports}


def _is_back(before: Member, present: Member | None) -> bool:
    """In a new era, a node offers a class only when it has recorded its names again (`identities.py`)."""
    return before.draining or (present is not None and before.exports <= present.exports)


class Returns:
    """Each node keeps one, because any may lead after an outage."""

    def __init__(self) -> None:
        self._before: dict[str, Member] = {}  # the hosts when the lease ended
        self._until = -inf

    def lease_ended(self, members: Mapping[str, Member]) -> None:
        self._before, self._until = _hosts(members), inf

    def lease_began(self, now: float) -> None:
        self._until = min(self._until, now + WAIT_S)

    def awaits_any(self, members: Mapping[str, Member], now: float) -> bool:
        """Whether the leader should wait. It does so for at most `WAIT_S`, even if it gets no session."""
        if now >= self._until or all(_is_back(one, members.get(node)) for node, one in self._before.items()):
            return False
        self._until = min(self._until, now + WAIT_S)
        return True
