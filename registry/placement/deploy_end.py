"""Decides when the deploy of a node's version has ended, and follows what `versions.py` needs to tell a rollback afterwards. Pure.

Each class has its own deploy, among the nodes that export it. It is not enough that none of these is older, because older ones
may be about to restart. One of these must hold too:

* All older nodes have drained, and none has come back for `AFTER_DRAIN_S`.
* There has been no older node for `ALONE_S`.
* The cluster has begun with this version: this node is its first, and has found no objects.

A node also takes the end, and what has happened since, from another node of its version. So a restart loses nothing.
"""

from collections.abc import Mapping, Sequence

from quorate.registry.records.members import EndedDeploy, Member

from .versions import ROLLBACK_FROM, is_retreat, version_order

AFTER_DRAIN_S = 60.0
ALONE_S = 600.0  # longer than supervisors usually delay a restart


class DeployEnds:
    """What one node has seen since its start."""

    def __init__(self, node: str, version: str) -> None:
        self._node = node
        self._order = version_order(version)
        self._deploys: dict[str, _Deploy] = {}  # by class
        self._is_first = False

    def ended(self) -> frozenset[EndedDeploy]:
        """For the member record."""
        return frozenset(one.summary() for one in self._deploys.values() if one.has_ended)

    def note(self, members: Mapping[str, Member]) -> None:
        """Call this at each change of the members, because a drain may be short."""
        if not self._order:
            return
        if (own := members.get(self._node)) is not None:
            for kind in own.exports - self._deploys.keys():
                self._deploys[kind] = _Deploy(kind)
        hosts = [one for one in members.values() if one.weight > 0]
        peers = [one for one in hosts if version_order(one.labels.version) == self._order]
        older = [one for one in hosts if version_order(one.labels.version) < self._order]
        for kind, deploy in self._deploys.items():
            deploy.note(
                [one for one in peers if kind in one.exports], [one for one in older if kind in one.exports]
            )

    def look(self, members: Mapping[str, Member], now: float, *, has_objects: bool) -> None:
        """Call this periodically, with members that are up to date."""
        own = members.get(self._node)  # if it is listed, so are all earlier members
        if own is not None and self._order and not has_objects and not self._is_first:
            peers = [one for one in members.values() if version_order(one.labels.version) == self._order]
            self._is_first = all(one.since >= own.since for one in peers)
        for deploy in self._deploys.values():
            deploy.look(now, is_listed=own is not None, is_first=self._is_first)


class _Deploy:
    """That of one class. The *peers* are its nodes of this version."""

    def __init__(self, kind: str) -> None:
        self.has_ended = False
        self._kind = kind
        self._has_older = False
        self._saw_older = False
        self._undrained: set[str] = set()  # older nodes, also those that are gone
        self._alone_since: float | None = None
        self._peers = 0  # that do not drain
        self._most_peers = 0
        self._smaller_since: float | None = None  # alone, and with fewer than the most peers
        self._draining: list[str] = []  # peers
        self._retreats = False
        self._lone_since: float | None = None  # it retreats, but by too few nodes for a rollback
        self._lone_drain = ""

    def summary(self) -> EndedDeploy:
        """Without older nodes it is constant, so that a change of the members does not make all nodes write their records."""
        if not self._has_older:
            return EndedDeploy(self._kind)
        return EndedDeploy(self._kind, self._most_peers, self._retreats, self._lone_drain)

    def note(self, peers: Sequence[Member], older: Sequence[Member]) -> None:
        self._has_older = bool(older)
        if older:
            self._saw_older = True
            self._alone_since = self._smaller_since = None
        self._undrained -= {one.node for one in (*peers, *older)}
        self._undrained |= {one.node for one in older if not one.stopping}
        if not self.has_ended:
            self._learn_from(peers)
        self._peers = sum(not one.draining for one in peers)
        self._most_peers = max(self._most_peers, self._peers)
        self._draining = [one.node for one in peers if one.draining]
        if self._lone_drain not in self._draining:
            self._lone_drain = ""
        others = [one for one in peers if one.node != self._lone_drain]
        self._retreats = (
            self.has_ended
            and self._has_older
            and self._peers < self._most_peers
            and is_retreat(others, older, was_retreat=self._retreats)
        )

    def _learn_from(self, peers: Sequence[Member]) -> None:
        for peer in peers:
            if (ended := peer.ended_deploy(self._kind)) is not None:
                self.has_ended = True
                self._most_peers = max(self._most_peers, ended.nodes)
                self._retreats = self._retreats or ended.retreats
                self._lone_drain = self._lone_drain or ended.lone_drain

    def look(self, now: float, *, is_listed: bool, is_first: bool) -> None:
        self._forget_lone_drain(now)
        if self._has_older or not is_listed:
            self._alone_since = self._smaller_since = None
            return
        if self._alone_since is None:
            self._alone_since = now
        wait_s = AFTER_DRAIN_S if self._saw_older and not self._undrained else ALONE_S
        if (is_first and not self._saw_older) or now - self._alone_since >= wait_s:
            self.has_ended = True
        self._accept_size(now)

    def _forget_lone_drain(self, now: float) -> None:
        """If no other peer leaves soon after a drain, that was maintenance, and a later crash is no rollback."""
        if not self._retreats or self._most_peers - self._peers >= ROLLBACK_FROM:
            self._lone_since = None
        elif self._lone_since is None:
            self._lone_since = now
        elif now - self._lone_since >= AFTER_DRAIN_S:
            self._retreats = False
            self._lone_drain = min(self._draining, default="")

    def _accept_size(self, now: float) -> None:
        """If no older nodes follow those that have left, the cluster was only made smaller."""
        if self._peers == self._most_peers:
            self._smaller_since = None
        elif self._smaller_since is None:
            self._smaller_since = now
        elif now - self._smaller_since >= ALONE_S:
            self._most_peers = self._peers
