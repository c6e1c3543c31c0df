"""Applies a node's topology: answers the questions of its links, and keeps those links that the policy wants.

A peer describes itself in the handshake, and that decides on both sides. Before a dial, the table of members is asked, so
that a call fails immediately, also if a firewall would leave the dial unanswered.
"""

import logging
from collections.abc import Callable, Collection

from quorate.consensus import Watch
from quorate.core import ConfigError, DecodeError, Links, pack, unpack
from quorate.core.values.address import has_no_port
from quorate.members import LABELS_LIMIT, Member, Members

from .policy import NodeInfo, Rule, Topology

log = logging.getLogger("quorate.links")

DESCRIPTION_LIMIT_BYTES = 56 * 1024  # it has to fit into the handshake
_MESH = "topology"  # the user of the links that are kept


class TopologyKeeper:
    """Implements `LinkPolicy` and `Membership` for the node `here`, which finds its cluster through `contacts`. Raises `ConfigError`."""

    def __init__(self, topology: Topology, here: NodeInfo, contacts: Collection[str] = ()) -> None:
        if here.keeps_log and not topology.listed:
            raise ConfigError(
                f"{here.name} keeps the log, so other nodes have to know it, and it cannot be hidden: start it without a "
                "data directory, or with another topology"
            )
        self.here = here
        self.description = pack([sorted(here.roles), here.zone, dict(here.tags), here.keeps_log])
        if len(self.description) > DESCRIPTION_LIMIT_BYTES:
            raise ConfigError(
                f"the roles and tags have {len(self.description)} bytes together, over the limit of {DESCRIPTION_LIMIT_BYTES}"
            )
        self._topology = topology
        self._members: Members | None = None
        self._replicas: Callable[[], Collection[str]] = tuple
        self._watch: Watch | None = None
        self._raised = False
        self._contacts = set(contacts)  # without those that were warned of

    def start(self, links: Links, members: Members, replicas: Callable[[], Collection[str]]) -> None:
        """The store is open. `replicas()` are the nodes that keep its log."""
        self._members, self._replicas = members, replicas
        links.set_members(self)
        if self._topology.keeps is not None:
            self._watch = members.monitor(lambda before, now: self._member_changed(links, before, now))
            for member in members.now():
                self._member_changed(links, None, member)

    def stop(self) -> None:
        self._members = None
        if self._watch is not None:
            self._watch.cancel()

    def allows(self, name: str, description: bytes | None) -> bool:
        if self._topology.allows is None or self.here.keeps_log:
            return True
        if description is not None:
            there = _described(name, description)
            allowed = there is not None and self._allows(there)
            if not allowed and name in self._contacts:  # with the log, it would be allowed
                self._contacts.remove(name)
                log.warning(
                    "%s keeps its store in memory or is only a member, so %s cannot join it. Start it with a data directory",
                    name,
                    self.here.name,
                )
            return allowed
        member = None if self._members is None else self._members.get(name)
        return member is None or self._allows(self._listed(member))

    def names(self) -> list[str]:
        return [] if self._members is None else self._members.names()

    def creation(self, name: str) -> int | None:
        if (member := self._allowed(name)) is not None:
            return member.creation
        return 0 if self._members is not None and name in (self._replicas() or self._contacts) else None

    def may_relay(self, name: str) -> bool:
        return self._allowed(name) is not None

    def _allowed(self, name: str) -> Member | None:
        member = None if self._members is None or has_no_port(name) else self._members.get(name)
        return member if member is not None and self._allows(self._listed(member)) else None

    def _allows(self, there: NodeInfo) -> bool:
        rule = self._topology.allows
        return rule is None or self.here.keeps_log or there.keeps_log or self._ask(rule, there)

    def _member_changed(self, links: Links, before: Member | None, now: Member | None) -> None:
        if now is not None and now.node != self.here.name and self._keeps(self._listed(now)):
            try:
                links.connect(now.node, user=_MESH)
            except ConfigError as error:  # a record from a faulty peer
                log.error("cannot connect to a member of the cluster: %s", error)
        elif before is not None:
            links.relax(before.node, user=_MESH)

    def _keeps(self, there: NodeInfo) -> bool:
        rule = self._topology.keeps
        return rule is not None and self._allows(there) and self._ask(rule, there)

    def _listed(self, member: Member) -> NodeInfo:
        return NodeInfo(member.node, member.roles, member.zone, member.tags, member.node in self._replicas())

    def _ask(self, rule: Rule, there: NodeInfo) -> bool:
        try:
            return bool(rule(self.here, there))
        except Exception:
            if not self._raised:
                self._raised = True
                log.exception(
                    "%s: the topology raised an exception for %s, which counts as False. Further ones are not logged",
                    self.here.name,
                    there.name,
                )
            return False


def _described(name: str, description: bytes) -> NodeInfo | None:
    """Return what a peer has said about itself, or None if that is invalid. Later versions may add fields."""
    try:
        fields = unpack(description, keys_limit=LABELS_LIMIT)
    except DecodeError:
        return None
    match fields:
        case [list(roles), str(zone), dict(tags), bool(keeps_log), *_] if all(
            isinstance(text, str) for text in (*roles, *tags, *tags.values())
        ):
            return NodeInfo(name, frozenset(roles), zone, tags, keeps_log)
    return None
