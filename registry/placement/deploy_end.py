"""Decides when the deploy of a node's version has ended, so that older nodes which start later mean a rollback. Pure.

It is not enough that no older node is a member, because those may be about to restart. One of these must hold too:

* All older nodes have drained, and none has come back for `AFTER_DRAIN_S`.
* There has been no older node for `ALONE_S`.
* Another node of this version has seen the end.
* The cluster has begun with this version: this node is its first, and has found no objects.
"""

from collections.abc import Mapping

from quorate.registry.records.members import Member

from .versions import version_order

AFTER_DRAIN_S = 60.0
ALONE_S = 600.0  # longer than supervisors usually delay a restart


class DeployEnd:
    """What one node has seen since its start."""

    def __init__(self, node: str, version: str) -> None:
        self.reached = False
        self._node = node
        self._order = version_order(version)
        self._saw_older = False
        self._undrained: set[str] = set()  # older nodes, also those that are gone
        self._alone_since: float | None = None

    def note(self, members: Mapping[str, Member]) -> None:
        """Call this at each change of the members, because a drain may be short."""
        if self.reached or not self._order:
            return
        for one in members.values():
            is_older = self._is_older(one)
            if is_older:
                self._saw_older, self._alone_since = True, None
            if is_older and not one.stopping:
                self._undrained.add(one.node)
            else:
                self._undrained.discard(one.node)

    def look(self, members: Mapping[str, Member], now: float, *, has_objects: bool) -> None:
        """Call this periodically, with members that are up to date."""
        if self.reached or not self._order:
            return
        own = members.get(self._node)  # if it is listed, so are all earlier members
        if own is None or any(map(self._is_older, members.values())):
            self._alone_since = None
            return
        if self._alone_since is None:
            self._alone_since = now
        peers = [one for one in members.values() if version_order(one.labels.version) == self._order]
        is_first = not self._saw_older and not has_objects and all(one.since >= own.since for one in peers)
        wait_s = AFTER_DRAIN_S if self._saw_older and not self._undrained else ALONE_S
        self.reached = (
            is_first or any(one.ran_without_older for one in peers) or now - self._alone_since >= wait_s
        )

    def _is_older(self, member: Member) -> bool:
        return (
            member.weight > 0 and bool(member.exports) and version_order(member.labels.version) < self._order
        )
