"""The replicas of a store: who votes, who only receives the log, and how a node becomes one of them.

A replica is a node *and* its data directory, never a name alone. A node that comes back with an empty directory has
forgotten what it voted for and which entries it had acknowledged. So it is a different replica, and has no vote until the
configuration in the log says so. There are three ways into the configuration:

* **A new cluster** is founded by the first of its founders (by name). It asks all of them whether their logs are empty.
  All are needed, this one time, because a missing one could be the one that has the log. A founder that is linked to a
  running cluster joins that one: its own directory may be lost, and others may vote by now. So founders wait a moment for
  nodes that dial them. Otherwise, the first one asks the others to join a cluster with a new id (`origin.py`). Each writes that
  id to disk before it agrees, and from then on accepts no Raft message of another cluster. So if a founder dies and its
  successor founds a cluster again, the two cannot both get a majority. A founder without a log forgets the id only for a
  cluster that has a majority of its voters. A node that only joins, or has set a log aside, takes no part in this.
  The only founder of a cluster that is to have several voters waits for the others. These *volunteers* are empty nodes that ask to join it.
* **A replaced directory** of a voter is admitted by the leader, in place of the one that was lost, with the agreement of
  a majority of all voters. The leader then sends it the log.
* **Any other node** becomes a learner as soon as the leader hears from it. `voter_policy.py` decides when it votes.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from math import inf

from quorate.consensus.engines.client.protocol import (
    ID_BYTES,
    AskLinked,
    AskVoters,
    KnownVoters,
    Leaving,
    Linked,
    MembershipMessage,
    name_of,
    voter_id,
)
from quorate.consensus.errors import StoreStopped
from quorate.consensus.raft import Configuration, NodeId, ProposalRefused
from quorate.consensus.storage import DataDir
from quorate.consensus.storage.set_aside import was_set_aside
from quorate.core.goals import reachable
from quorate.core.runtime.background import own_task

from .origin import founded_again, new_cluster_id
from .replica import Replica
from .voter_policy import VoterChange, VoterPlan, VoterPolicy

log = logging.getLogger("quorate.consensus")

WARNINGS = 1000  # that are remembered, so that they are not repeated
VOLUNTEER_INTERVALS = 3  # for which a node counts as a volunteer after it has asked
STRANGERS = 8  # linked nodes, apart from those that it knows, that a node asks in each round


class VoterAdmission:
    """Gets one node into the configuration, and changes the configuration while that node leads.

    `send(peer, message)` sends to another node's store, or drops the message. `linked()` returns the nodes that can be
    reached, and `elsewhere()` is that of the `Transport`. While no leader is known, this node asks others who the voters are,
    every `interval_s`. A founder that is alone waits for `alone_s` before it founds a cluster. Several wait for two
    intervals, because more nodes dial them.
    """

    def __init__(
        self,
        name: str,
        data_dir: DataDir,
        plan: VoterPlan,
        replica: Replica,
        send: Callable[[str, MembershipMessage], object],
        linked: Callable[[], Collection[str]],
        elsewhere: Callable[[], Mapping[str, bytes]],
        new_id: Callable[[], int],
        token: Callable[[int], bytes],
        interval_s: float,
        alone_s: float,
    ) -> None:
        self._name = name
        self._data_dir = data_dir
        self._dir_id = data_dir.dir_id
        self._plan = plan
        self.rejoins = bool(data_dir.cluster_id) and was_set_aside(data_dir.disk)
        """Whether this node has set a log aside. It then belongs to its cluster even before it has a new log."""
        self._founders = () if plan.join_only or self.rejoins else tuple(sorted(plan.founders))
        self._fellows = [founder for founder in self._founders if founder != name]
        self._replica = replica
        self._replicas: tuple[Configuration | None, frozenset[str]] = None, frozenset()  # with its nodes
        self._send = send
        self._linked = linked
        self._elsewhere = elsewhere
        self._new_id = new_id
        self._token = token
        self._interval_s = interval_s
        self._wait_s = alone_s if not self._fellows else 2 * interval_s
        self._found_at = inf
        self._next_at = 0.0
        self._question = 0  # id of the last round of requests
        self._round = 0
        self._proposal = b""  # id of the cluster that this node wants to found
        self._joining: asyncio.Task[None] | None = None
        self._answered: dict[str, KnownVoters] = {}  # in this round
        self._directories: dict[str, bytes] = {}  # by node, as last reported
        self._volunteers: dict[str, tuple[bytes, float]] = {}  # by node: its directory, and when it has asked
        self._known_voters: tuple[NodeId, ...] = ()  # as reported by the last answer
        self._replaced = False  # the cluster knows this node with another data directory
        self._policy: tuple[int, VoterPolicy] | None = None  # while this node leads, with the term
        self._requested: VoterChange | None = None  # by the policy, and not committed yet
        self._warned: dict[str, object] = {}

    def tick(self, now: float) -> None:
        """Ask who the voters are, if no leader is known and the last round is old enough. A leader checks who votes."""
        if self._replica.leader is not None:
            self._directories.clear()  # it admits them, and they may change
            if self._replaced and self._is_settled():
                self._replaced = False
                if self._has_vote():
                    log.warning("%s has its vote back: its new data directory was admitted", self._name)
            if now >= self._next_at and self._replica.leading():
                self._next_at = now + self._interval_s
                self._require_one_cluster()
                self._check_voters(now)
            return
        if self._found_at == inf:
            self._found_at = now + self._wait_s
        if now < self._next_at:
            return
        self._next_at = now + self._interval_s
        self._question = self._new_id()
        self._answered = {}
        question = AskVoters(
            self._question,
            self._dir_id,
            self._data_dir.cluster_id,
            self._proposal,
            self._founders if self._proposal else self._offered_to(),
            joins=not self._founders or bool(self._known_voters),
        )
        for peer in self._to_ask():
            self._send(peer, question)
        if not self._fellows:
            self._maybe_bootstrap(now)

    def _offered_to(self) -> tuple[str, ...]:
        """The nodes for which this one is a volunteer, if they found a cluster."""
        if self._founders or self._plan.join_only or self._data_dir.cluster_id or self._known_voters:
            return ()
        return tuple(sorted(self._plan.contacts))

    def _to_ask(self) -> list[str]:
        """The nodes that may know the voters: those that this node knows, and some other linked ones in each round."""
        members = {*self._replica.raft.configuration.members, *self._known_voters}
        known = {*map(name_of, members), *self._plan.founders, *self._plan.contacts} - {self._name}
        if not self._plan.founders and not self._data_dir.cluster_id:
            return sorted(known)  # it is to join the cluster of its contacts, and no other
        strangers = sorted(set(self._linked()) - known - {self._name})
        self._round += 1
        start = self._round * STRANGERS % max(1, len(strangers))
        return sorted(known) + (strangers[start:] + strangers[:start])[:STRANGERS]

    def accepts(self, peer: str, cluster_id: bytes) -> bool:
        """Whether to accept a Raft message of this cluster. A node without a cluster drops it, but joins that one."""
        if self._joining is not None:
            return False
        own = self._data_dir.cluster_id
        if not own:
            self._join(cluster_id, lambda: None)
        elif own != cluster_id:
            self._warn_of_cluster(peer, cluster_id)
        return own == cluster_id

    def stop(self) -> None:
        """Do not join any cluster from now on."""
        if self._joining is not None:
            self._joining.cancel()

    def _join(self, cluster_id: bytes, joined: Callable[[], object]) -> None:
        """Join a cluster, then call `joined`. No Raft message is accepted until the cluster's id is on disk."""

        async def join() -> None:
            try:
                await self._data_dir.join(cluster_id)
            except OSError as error:
                self._replica.fail(error)
                return
            finally:
                self._joining = None
            joined()

        if self._joining is None:
            self._joining = own_task(join())

    # Messages

    def receive(self, peer: str, message: MembershipMessage, now: float) -> None:
        """Process a message from another node's store."""
        match message:
            case AskVoters():
                self._note_volunteer(peer, message, now)
                self._answer(peer, message)
            case KnownVoters():
                self._answer_arrived(peer, message, now)
            case AskLinked(number, node):
                self._send(peer, Linked(number, node, node in self._linked()))
            case Leaving():
                if self._policy is not None and peer in self.replicas():
                    self._policy[1].leaving(peer, now)
            case Linked(_, node, linked):
                if self._policy is not None:
                    for member in self._replica.raft.configuration.members:
                        if name_of(member) == node:
                            self._policy[1].reported(peer, member, linked, now)

    def _answer(self, peer: str, question: AskVoters) -> None:
        """Answer another node's store. If this node leads, it makes the other one a replica if necessary."""
        proposal = question.proposal
        if proposal not in (b"", self._data_dir.cluster_id) and self._founders and not self._begun():
            if self._founders != question.founders:
                self._warn(
                    (peer, question.founders),
                    "%s wants to found a cluster with the voters %s, but %s was started with the voters %s. Start all "
                    "of them with the same list",
                    peer,
                    ", ".join(question.founders),
                    self._name,
                    ", ".join(self._founders),
                )
                return
            self._join(proposal, lambda: self._answer(peer, question))
            return
        if proposal and self._plan.founders and not self._founders and not self._begun():
            self._warn(
                peer,
                "%s wants to found a cluster, but %s only joins one that exists. If this is the first start of the "
                "cluster, start its founders with empty directories and without join_only (--join-only). That cluster "
                "has none of the names and states of an earlier one",
                peer,
                self._name,
            )
        if question.cluster_id in (b"", self._data_dir.cluster_id):
            self._maybe_admit(peer, question)
        voters = tuple(sorted(self._replica.raft.configuration.voters))
        self._send(peer, KnownVoters(question.id, self._dir_id, self._data_dir.cluster_id, voters))

    def _answer_arrived(self, peer: str, answer: KnownVoters, now: float) -> None:
        """Another node's store has reported the voters. Answers to earlier rounds do not count."""
        if answer.id != self._question or self._replica.leader is not None:
            return
        other = bool(answer.voters) and self._data_dir.cluster_id not in (b"", answer.cluster_id)
        if other and self._replica.raft.configuration.voters:
            if not self._founders or peer in self._fellows or self._name in map(name_of, answer.voters):
                self._warn_of_cluster(peer, answer.cluster_id)
            return
        self._answered[peer] = answer
        self._directories[peer] = answer.dir_id
        if other:
            self._maybe_leave(answer)
        elif answer.voters:
            self._check_own_vote(answer)
        elif self._fellows:
            self._maybe_bootstrap(now)

    def _maybe_leave(self, answer: KnownVoters) -> None:
        """This node has agreed to found a cluster, but has no log. Forget that if most voters of another one have answered."""
        voters = set(map(name_of, answer.voters))
        there = {peer for peer, known in self._answered.items() if known.cluster_id == answer.cluster_id}
        if 2 * len(voters & there) > len(voters) and not self.rejoins:
            self._join(b"", lambda: None)

    def _check_own_vote(self, answer: KnownVoters) -> None:
        self._known_voters = answer.voters
        own = voter_id(self._name, self._dir_id)
        if own not in answer.voters and self._name in map(name_of, answer.voters):
            self._replaced = True
            self._warn(
                own,
                "%s has a new data directory, but the cluster knows this node with another one. The node has no vote "
                "until a majority of the voters (%s) has admitted it. The leader then sends it the log",
                self._name,
                ", ".join(sorted(map(name_of, answer.voters))),
            )

    # What this node knows

    def votes(self) -> bool:
        """Whether this node certainly has a vote. It has none until its admission is committed."""
        return self._has_vote() and not self._replaced

    def may_pass_vote(self) -> bool:
        """Whether this node votes, and a learner is linked that the leader may choose in its place."""
        raft, only = self._replica.raft, self._plan.only
        members = raft.configuration
        if not raft.changes_voters or self._name in only:
            return False
        if raft.id not in members.voters:  # its vote is needed until the change is committed
            return raft.id in (raft.configuration_at(raft.commit_index) or members).electorate
        learners = set(map(name_of, members.learners)).intersection(self._linked())
        return bool(learners & only if only else learners)

    def _has_vote(self) -> bool:
        """According to its own log, which may be older than the admission of another directory in place of this one."""
        raft = self._replica.raft
        members = raft.configuration
        return raft.id in members.voters and (not members.outgoing or raft.id in members.outgoing)

    def _is_settled(self) -> bool:
        """Whether the cluster knows this data directory, and no other one of this node has a vote."""
        raft = self._replica.raft
        members = raft.configuration
        others = (members.voters | members.outgoing) - {raft.id}
        return raft.id in members.members and self._name not in map(name_of, others)

    def replicas(self) -> frozenset[str]:
        """The nodes that have the log, as far as this one knows, or will found the cluster."""
        configuration = self._replica.raft.configuration
        if configuration is not self._replicas[0]:
            self._replicas = configuration, frozenset(map(name_of, configuration.members))
        return self._replicas[1] or frozenset(map(name_of, self._known_voters)) or frozenset(self._founders)

    def names(self) -> list[str]:
        """The nodes that vote, or will found the cluster."""
        voters = self._replica.raft.configuration.voters or self._known_voters
        return sorted(map(name_of, voters)) or list(self._founders)

    def why_no_majority(self) -> str | None:
        """What the voters lack for a majority, apart from links, as a text for users; None if nothing is known."""
        members = self._replica.raft.configuration
        if self._replaced:
            return (
                "the cluster knows it with another data directory, and a majority of the voters has not admitted the "
                "new one yet"
            )
        if not members.voters and self._plan.founders and self._plan.join_only and not self._known_voters:
            return (
                "it has not found its cluster, and founds none because of join_only (--join-only). The first start of a "
                "cluster has to be without that"
            )
        if not members.voters and not self._founders:
            return "no node of the cluster that it is to join has admitted it yet"
        if not members.voters:
            return "the cluster has not started yet, and its first start needs all voters"
        if self._replica.leader is not None:
            return None
        if members.outgoing:
            changed = (members.outgoing | members.voters) - (members.outgoing & members.voters)
            names = ", ".join(sorted(set(map(name_of, changed))))
            return (
                f"the voters are being changed ({names}), and meanwhile every decision needs two majorities: one of the "
                "voters before the change, and one of those after it"
            )
        admitted = {*members.voters, *self._known_voters}
        ids = {peer: voter_id(peer, dir_id) for peer, dir_id in self._directories.items()}
        voting = set(map(name_of, admitted))
        new = sorted(peer for peer, one in ids.items() if one not in admitted and peer in voting)
        if new:
            return (
                f"the data directories of {', '.join(new)} are new, and have no vote until a majority of the voters "
                "has admitted them"
            )
        return None

    # Founding a cluster

    def _note_volunteer(self, peer: str, question: AskVoters, now: float) -> None:
        self._volunteers.pop(peer, None)
        if self._founders == (self._name,) and self._name in question.founders and not question.proposal:
            self._volunteers[peer] = question.dir_id, now

    def _first_voters(self, now: float) -> dict[str, bytes] | None:
        """The directories of the other voters of a new cluster, by node. None while one is missing. Further nodes become learners."""
        count = self._plan.size - 1
        if self._fellows:
            if not self._answered.keys() >= set(self._fellows):
                return None
            return {fellow: self._answered[fellow].dir_id for fellow in self._fellows[:count]}
        since = now - VOLUNTEER_INTERVALS * self._interval_s
        volunteers = sorted((peer, dir_id) for peer, (dir_id, at) in self._volunteers.items() if at >= since)
        return dict(volunteers[:count]) if len(volunteers) >= count else None

    def _maybe_bootstrap(self, now: float) -> None:
        """Found the cluster if this node is the first founder and no other has a log."""
        if self._founders[:1] != (self._name,) or self._begun():
            self._proposal = b""
            return
        answers = [self._answered.get(fellow) for fellow in self._fellows]
        if now < self._found_at or self._joining is not None or self._first_voters(now) is None:
            return
        if not self._proposal:
            self._proposal = new_cluster_id(self._name, self._data_dir.creation, self._token(ID_BYTES))
            self._next_at = 0.0  # ask again, now with the proposal
        elif all(answer is not None and answer.cluster_id == self._proposal for answer in answers):
            if self._data_dir.cluster_id == self._proposal:
                self._bootstrap(now)
            else:
                self._join(self._proposal, lambda: self._bootstrap(now))

    def _bootstrap(self, now: float) -> None:
        if self._begun() or (others := self._first_voters(now)) is None:
            return  # another round has begun meanwhile
        directories = {self._name: self._dir_id, **others}
        log.info("%s: no voter has a log yet, so this node founds a new cluster", self._name)
        if len(directories) % 2 == 0:
            log.warning(
                "the new cluster has %d voters, so it tolerates no more failures than with %d. Add a node, or start with "
                "one less",
                len(directories),
                len(directories) - 1,
            )
        self._replica.bootstrap(frozenset(voter_id(*voter) for voter in directories.items()))

    def _begun(self) -> bool:
        """Whether the cluster exists: this node, or one that has answered, has a log."""
        return bool(self._replica.raft.configuration.voters) or any(x.voters for x in self._answered.values())

    # As the leader

    def _maybe_admit(self, peer: str, question: AskVoters) -> None:
        """Make the node a replica: in place of its lost directory if that was a voter, or else as a learner."""
        members = self._replica.raft.configuration
        newcomer = voter_id(peer, question.dir_id)
        if not self._replica.leading() or newcomer in members.members or members.outgoing:
            return
        lost = frozenset(voter for voter in members.voters if name_of(voter) == peer)
        if lost:
            target = replace(members, voters=members.voters - lost | {newcomer})
        elif not question.joins and question.cluster_id != self._data_dir.cluster_id:
            return  # it will found a cluster of its own
        else:
            others = frozenset(learner for learner in members.learners if name_of(learner) != peer)
            target = replace(members, learners=others | {newcomer})
        if self._change(target, lost) and lost:
            reachable("voters: a voter with a new data directory is admitted")
            self._warn(
                newcomer,
                "%s has come back with another data directory, so what it had promised is lost. It votes again when a "
                "majority of the voters has agreed",
                peer,
            )

    def _require_one_cluster(self) -> None:
        """Stop this store if it votes alone, while nodes that it was told to join have a leader in another cluster.

        This happens if each of them was started alone before. They would have the same names, with different owners. A
        cluster with several voters only refuses links with such a node. So does one whose own node has founded the other
        cluster, because that is the one that has to end.
        """
        if len(self._replica.raft.configuration.voters) > 1:
            return
        clusters: dict[bytes, list[str]] = {}
        for name, cluster_id in sorted(self._elsewhere().items()):
            if not self._is_second(cluster_id):
                clusters.setdefault(cluster_id, []).append(name)
        if clusters:
            found = "; ".join([self._name, *map(", ".join, clusters.values())])
            self._replica.fail(
                StoreStopped(
                    f"the configured nodes run separate clusters, each with names of its own: {found}. Choose the cluster "
                    "whose names you need, and restart only the nodes of the others with new data directories. Keep the old "
                    "ones: the names and states in them are not carried over"
                )
            )

    def _is_second(self, cluster_id: bytes) -> bool:
        """Whether a node of this cluster has founded that one, later."""
        own, replicas = self._data_dir.cluster_id, self.replicas()
        return any(
            founded_again(name, cluster_id, own, replica=name in replicas)
            for name in replicas | self._plan.contacts
        )

    def _check_voters(self, now: float) -> None:
        raft = self._replica.raft
        if self._policy is None or self._policy[0] != raft.term:
            self._policy = raft.term, VoterPolicy(self._plan, raft.id, now, self._interval_s)
            self._requested = None
        policy, members, progress = self._policy[1], raft.configuration, raft.progress()
        requested, committed = self._requested, raft.configuration_index <= raft.commit_index
        if requested is not None and committed and requested.is_in(members):
            log.warning("%s", requested.done)
            self._requested = None
        silent = policy.silent(members, progress, now)
        for voter in sorted(members.voters - {raft.id}) if silent else ():
            for lost in silent:
                if lost != voter:
                    self._send(name_of(voter), AskLinked(self._new_id(), name_of(lost)))
        wanted = policy.look(members, progress, raft.commit_index, self._linked(), now)
        if wanted is not None and self._change(wanted.target, wanted.lost):
            self._requested = wanted

    def _change(self, target: Configuration, lost: frozenset[NodeId]) -> bool:
        """Returns False if this is not possible now. Then it is tried again later."""
        try:
            self._replica.change(target, lost)
        except ProposalRefused:
            return False
        return True

    def _warn_of_cluster(self, peer: str, other: bytes) -> None:
        self._warn(
            (peer, other),
            "the data directories of %s and %s belong to different clusters. If one of them is left from an earlier "
            "cluster, restart its node with a new directory. Keep the old one: its names and states are not carried over",
            self._name,
            peer,
        )

    def _warn(self, about: object, message: str, *args: object) -> None:
        """Log a warning, unless the last one with this text was about the same thing."""
        text = message % args
        if self._warned.get(text) != about:
            if len(self._warned) >= WARNINGS:
                self._warned.clear()
            self._warned[text] = about
            log.warning("%s", text)
