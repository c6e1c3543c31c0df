"""Decides who should vote. Pure.

Every running node with a data directory receives the log. Those that do not vote are learners. As long as the cluster
has fewer voters than planned, learners that have the whole log become voters. A voter that nobody has reached for a long
time is replaced by a learner, and so is one whose node is being drained. The number of voters never falls, and it stays odd, because an even number tolerates no
more failures than the odd one below it.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from math import inf
from typing import TYPE_CHECKING

from quorate.consensus.engines.client.protocol import name_of
from quorate.consensus.raft import Configuration, NodeId
from quorate.core.goals import reachable

if TYPE_CHECKING:
    from quorate.consensus.raft import PeerProgress

REPLACE_AFTER_S = 600.0
LEAVING_INTERVALS = 3  # for which a node counts as leaving after it has said so


@dataclass(frozen=True, slots=True)
class VoterPlan:
    """Who should vote, as configured on one node. The plan of the leader counts.

    * `founders`: these nodes found a new cluster together, unless one of them already belongs to one. If it is empty, this
      node joins the cluster of its `contacts`.
    * `size`: how many voters the cluster should have. If it has more, it keeps them.
    * `only`: no other nodes become voters by themselves. Empty: any may.
    * `replace_after_s`: a voter that nobody has reached for this long is replaced. A voter in `only` never is.
    * `join_only`: this node takes no part in founding a cluster, even if it is among the `founders`.
    """

    founders: frozenset[str] = frozenset()
    size: int = 0
    only: frozenset[str] = frozenset()
    replace_after_s: float = REPLACE_AFTER_S
    contacts: frozenset[str] = frozenset()
    join_only: bool = False

    @classmethod
    def listed(cls, names: Iterable[str]) -> "VoterPlan":
        """Exactly these nodes."""
        voters = frozenset(names)
        return cls(founders=voters, size=len(voters), only=voters)


@dataclass(frozen=True, slots=True)
class VoterChange:
    """A change from one configuration to another. `lost` are voters that will not reply.

    `done` says what has changed, and is for users. It is not true until the change `is_in` a committed configuration.
    """

    before: Configuration
    target: Configuration
    done: str
    lost: frozenset[NodeId] = frozenset()

    def is_in(self, members: Configuration) -> bool:
        """Whether the nodes of this change have their new roles, whatever else has changed.

        A node that has to leave has not left if it is there with another data directory.
        """
        before, target = self.before, self.target
        return (
            not members.outgoing
            and members.voters >= target.voters - before.voters
            and _have_left(before.voters, target.voters, members.voters)
            and _have_left(before.members, target.members, members.members)
        )

    def is_under_way(self, members: Configuration) -> bool:
        """Whether it `is_in` this configuration, or will be when a joint one is left."""
        return self.is_in(replace(members, outgoing=frozenset()))


def _have_left(before: frozenset[NodeId], target: frozenset[NodeId], now: frozenset[NodeId]) -> bool:
    leaving = set(map(name_of, before)).difference(map(name_of, target))
    return now.isdisjoint(before - target) and leaving.isdisjoint(map(name_of, now))


class VoterPolicy:
    """For one leadership of the replica `own`, which begins at `now`. `interval_s` is the time between two looks."""

    def __init__(self, plan: VoterPlan, own: NodeId, now: float, interval_s: float = 1.0) -> None:
        self._plan = plan
        self._own = own
        self._begun_at = now
        self._interval_s = interval_s
        self._leaving: dict[str, float] = {}  # by node: when it last said that it is being drained
        self._committed = inf  # as of the last `look`
        self._reached_at: dict[NodeId, float] = {}  # when another voter last reported a link to this one
        self._denied: dict[NodeId, dict[str, float]] = {}  # when which voter last reported that there is none

    def silent(
        self, members: Configuration, progress: "Mapping[NodeId, PeerProgress]", now: float
    ) -> list[NodeId]:
        """The members that have not replied to this leader for half of the time. Ask the other voters about them."""
        return [
            peer
            for peer in sorted(members.members - {self._own})
            if now - max(progress[peer].contact if peer in progress else 0.0, self._begun_at)
            >= self._plan.replace_after_s / 2
        ]

    def reported(self, by: str, peer: NodeId, linked: bool, now: float) -> None:
        """The voter on the node `by` has said whether it is linked to the node of this member."""
        if linked:
            self._reached_at[peer] = now
            self._denied.pop(peer, None)
        else:
            self._denied.setdefault(peer, {})[by] = now

    def leaving(self, node: str, now: float) -> None:
        """This node has said that it is being drained."""
        self._leaving[node] = now

    def look(
        self,
        members: Configuration,
        progress: "Mapping[NodeId, PeerProgress]",
        commit_index: int,
        linked: Collection[str],
        now: float,
    ) -> VoterChange | None:
        """The next change to make. Must be called regularly, and leave time for replies between two calls.

        `linked` are the nodes that this leader is linked to. If one of them does not reply, its node runs without the log.
        """
        if members.outgoing:
            return None
        since = now - LEAVING_INTERVALS * self._interval_s
        self._leaving = {node: at for node, at in self._leaving.items() if at >= since}
        ready = [one for one in sorted(members.learners) if self._ready(one, members, progress, now)]
        self._committed = commit_index
        lost = [
            one
            for one in self.silent(members, progress, now)
            if self._lost(one, members, progress, now) or self._bereft(one, progress, linked, now)
        ]
        replying = [one for one in ready if now - progress[one].contact < self._interval_s]
        return (
            self._grow(members, ready)
            or self._replace(members, ready, lost)
            or self._relieve(members, replying)
            or self._forget(members, lost)
        )

    def _grow(self, members: Configuration, ready: list[NodeId]) -> VoterChange | None:
        count = min(self._plan.size - len(members.voters), len(ready))
        if (len(members.voters) + count) % 2 == 0:
            count -= 1
        if count <= 0:
            return None
        new = frozenset(ready[:count])
        target = Configuration(members.voters | new, learners=members.learners - new)
        return VoterChange(members, target, f"new voters, as planned: {_names(new)}")

    def _replace(self, members: Configuration, ready: list[NodeId], lost: list[NodeId]) -> VoterChange | None:
        replaceable = [one for one in lost if one in members.voters and name_of(one) not in self._plan.only]
        if not ready or not replaceable:
            return None
        old, new = replaceable[0], ready[0]
        target = Configuration(members.voters - {old} | {new}, learners=members.learners - {new})
        done = (
            f"{name_of(new)} now votes in place of {name_of(old)}, which no node has reached for a long time"
        )
        return VoterChange(members, target, done, frozenset({old}))

    def _relieve(self, members: Configuration, ready: list[NodeId]) -> VoterChange | None:
        """Pass on the vote of a node that is being drained. It stays a learner, because it may only be restarting."""
        names = self._leaving.keys() - self._plan.only
        leaving = [one for one in sorted(members.voters) if name_of(one) in names]
        if not ready or not leaving:
            return None
        old, new = leaving[0], ready[0]
        target = Configuration(members.voters - {old} | {new}, learners=members.learners - {new} | {old})
        reachable("voters: a node that is drained passes its vote on")
        done = f"{name_of(new)} now votes in place of {name_of(old)}, which is being drained"
        return VoterChange(members, target, done)

    def _forget(self, members: Configuration, lost: list[NodeId]) -> VoterChange | None:
        gone = members.learners.intersection(lost)
        if not gone:
            return None
        target = replace(members, learners=members.learners - gone)
        return VoterChange(members, target, f"{_names(gone)} no longer receives the log")

    def _ready(
        self, learner: NodeId, members: Configuration, progress: "Mapping[NodeId, PeerProgress]", now: float
    ) -> bool:
        """Whether it has everything that was committed at the last `look`, and may vote."""
        from quorate.consensus.raft import PeerState

        peer = progress.get(learner)
        name = name_of(learner)
        return (
            peer is not None
            and peer.state is PeerState.REPLICATE
            and peer.match_index >= self._committed
            and (not self._plan.only or name in self._plan.only)
            and name not in map(name_of, members.voters)
            and name not in self._leaving
        )

    def _lost(
        self, peer: NodeId, members: Configuration, progress: "Mapping[NodeId, PeerProgress]", now: float
    ) -> bool:
        """Whether nobody has reached it for long enough. All voters that this leader reaches must have said so."""
        limit_s = self._plan.replace_after_s
        if self._silent_s(peer, progress, now) < limit_s:
            return False
        denied = self._denied.get(peer, {})
        return all(
            now - denied.get(name_of(voter), -inf) < limit_s / 4
            for voter in members.voters - {self._own, peer}
            if self._silent_s(voter, progress, now) < limit_s / 2
        )

    def _bereft(
        self, peer: NodeId, progress: "Mapping[NodeId, PeerProgress]", linked: Collection[str], now: float
    ) -> bool:
        """Whether its node runs, but has not replied as a replica for long enough."""
        replied_at = max(progress[peer].contact if peer in progress else 0.0, self._begun_at)
        return name_of(peer) in linked and now - replied_at >= self._plan.replace_after_s

    def _silent_s(self, peer: NodeId, progress: "Mapping[NodeId, PeerProgress]", now: float) -> float:
        contact = progress[peer].contact if peer in progress else self._begun_at
        return now - max(contact, self._begun_at, self._reached_at.get(peer, -inf))


def _names(voters: Iterable[NodeId]) -> str:
    return ", ".join(sorted(map(name_of, voters)))
