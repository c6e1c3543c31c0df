"""The last things that happened in the cluster, as this node saw them, for an operator who looks afterwards."""

from dataclasses import dataclass, field
from itertools import islice
from typing import Any

from quorate.consensus import Store
from quorate.consensus.engines.sql.store import SqlStore
from quorate.core import NodeLost, NodeUp, ProcessNode
from quorate.registry.records.keys import holds_singletons, is_partition
from quorate.registry.records.members import Member
from quorate.registry.records.timeline import Change, Reason
from quorate.registry.survey import Survey, shown

from .pools import is_runner

EVENTS_LIMIT = 50
NODES_LIMIT = 100  # lost nodes, and lost links, that are remembered
EXAMPLES = 3  # names in an event
QUIET_S = 5.0  # after which a change of the same kind begins a new event
BURST_S = 60.0  # after which it does so anyway
REPEAT_S = 900.0  # crashes and failed starts are one event, until there has been none for this long
LOST = "its session ended: it crashed, was cut off, or was closed without a drain"


@dataclass(slots=True, eq=False)
class Event:
    """Something that happened to `node`, or to `count` singletons or partitions that it had. They went to the nodes in `to`."""

    at: float
    kind: str
    node: str | None
    reason: str
    count: int = 0
    partitions: int = 0  # of `count`
    times: int = 0  # more than `count` if it has happened to a singleton repeatedly
    names: list[bytes] = field(default_factory=list)
    to: dict[str, None] = field(default_factory=dict)

    def described(self) -> dict[str, Any]:
        facts = {
            "at": self.at,
            "kind": self.kind,
            "node": self.node,
            "reason": self.reason,
            "count": self.count,
            "partitions": self.partitions,
            "times": self.times,
        }
        return facts | {"names": [shown(name) for name in self.names], "to": sorted(self.to)}


@dataclass(slots=True)
class _Burst:
    """An event to which similar changes are still added."""

    event: Event
    began_at: float
    ends_at: float


class Journal:
    """Records events until `close`. A thousand singletons that move for the same reason are one event."""

    def __init__(self, node: ProcessNode, store: Store, survey: Survey) -> None:
        self.events: list[Event] = []
        self.lost: dict[
            str, dict[str, Any]
        ] = {}  # nodes that have not come back: when, how many moved, and how many of these are partitions
        self.lost_links: dict[str, tuple[float, str]] = {}  # when and why the last link to each node ended
        self.version = 0  # rises with each event
        self._clock = node.lowlevel.runtime.clock
        self._store = store
        self._survey = survey
        self._leader: tuple[str | None, int] = None, 0  # the last one that was known, and its term
        self._bursts: dict[tuple[str, Reason, str | None], _Burst] = {}
        timeline = survey.directory.timeline
        timeline.on_change, timeline.on_member = self._owner_changed, self._member_changed
        timeline.on_referral = self._referred
        self._watches = store.subscribe_leader(self._leader_changed), node.on_nodes(self._link_changed)

    def close(self) -> None:
        for watch in self._watches:
            watch.cancel()

    def _add(self, kind: str, node: str | None, reason: str) -> Event:
        self.version += 1
        self.events.append(event := Event(self._clock.wall(), kind, node, reason))
        if len(self.events) > EVENTS_LIMIT:  # busy singletons do not push out what has happened to the nodes
            of_singletons = [one for one in self.events if one.times]
            self.events.remove(of_singletons[0] if 2 * len(of_singletons) > EVENTS_LIMIT else self.events[0])
        return event

    def _owner_changed(self, name: bytes, change: Change) -> None:
        inside = self._survey.inside(name)
        if change.reason is Reason.FAILED:
            kind = "failed" if change.node is None else None  # another attempt is no news
        elif change.node is None:
            kind = "stopped"
        else:
            kind = "started" if change.before in (None, change.node) else "moved"
        if kind is None or not inside:
            return
        burst = self._burst(kind, change)
        event = burst.event
        event.times += len(inside)
        if change.node is not None:
            event.to[change.node] = None
        earlier = self._survey.directory.timeline.changes.get(name, ())[:-1]
        if not (earlier and any(one.at >= burst.began_at and _alike(one, change) for one in earlier)):
            partitions = is_partition(name) and not holds_singletons(name)
            event.count += len(inside)
            event.partitions += partitions
            event.names += islice(inside, EXAMPLES - len(event.names))
            if kind == "moved" and change.before in self.lost:
                self.lost[change.before]["moved"] += len(inside)
                self.lost[change.before]["partitions"] += partitions

    def _referred(self, change: Change) -> None:
        """The start is counted already, but takes place on another node."""
        burst = self._bursts.get(("started", change.reason, change.before))
        if burst is not None and change.node is not None:
            burst.event.to[change.node] = None

    def _burst(self, kind: str, change: Change) -> _Burst:
        key, now = (kind, change.reason, change.before), change.at
        burst = self._bursts.get(key)
        if burst is None or not burst.began_at <= now <= burst.ends_at or burst.event not in self.events:
            self._bursts = {key: one for key, one in self._bursts.items() if one.event in self.events}
            burst = self._bursts[key] = _Burst(
                self._add(kind, change.before, change.reason.format(change.before)), now, now
            )
        if change.reason in (Reason.EXITED, Reason.FAILED):
            burst.ends_at, burst.event.at = now + REPEAT_S, now
            self.events.remove(burst.event)
            self.events.append(burst.event)
        else:
            burst.ends_at = min(now + QUIET_S, burst.began_at + BURST_S)
        return burst

    def _member_changed(self, node: str, before: Member | None, now: Member | None) -> None:
        if is_runner(before):
            before = None
        if is_runner(now):
            now = None
        if before is not None and (now is None or now.session != before.session):
            event = (
                self._add("left", node, "it was drained")
                if before.stopping
                else self._add("lost", node, LOST)
            )
            _remember(self.lost, node, {"at": event.at, "kind": event.kind, "moved": 0, "partitions": 0})
            before = None
        if now is None:
            return
        if before is None:
            back = self.lost.pop(node, None) is not None
            self._add("joined", node, "it has a session again" if back else "it has opened a session")
            self._bursts = {key: burst for key, burst in self._bursts.items() if key[2] != node}
        elif now.draining and not before.draining:
            self._add(
                "draining", node, "it was told to stop" if now.stopping else "its program has set `draining`"
            )
        elif now.isolated and not before.isolated:
            self._add("isolated", node, "it has a session, but the nodes that serve cannot reach it")
        elif before.isolated and not now.isolated:
            self._add("rejoined", node, "it has links again, or no other node could be called instead")
        elif now.cordoned != before.cordoned:
            kind = "cordoned" if now.cordoned else "uncordoned"
            self._add(kind, node, "an operator or its program asked for that")

    def _leader_changed(self, leader: str | None) -> None:
        """If this node only loses contact with the leader, nothing has happened to the cluster."""
        before, term = self._leader[0], self._store.status().term
        if isinstance(self._store, SqlStore):
            return  # there are no elections: the oldest node leads
        if leader is not None and (leader, term) != self._leader:
            self._leader = leader, term
            after = "" if before in (None, leader) else f", after {before}"
            self._add("leads", leader, f"it was elected in term {term}{after}")

    def _link_changed(self, event: NodeUp | NodeLost) -> None:
        if isinstance(event, NodeLost):
            _remember(self.lost_links, event.node, (self._clock.monotonic(), event.reason))
        else:
            self.lost_links.pop(event.node, None)


def _alike(one: Change, other: Change) -> bool:
    return (one.reason, one.before, one.node is None) == (other.reason, other.before, other.node is None)


def _remember(table: dict[str, Any], node: str, value: object) -> None:
    table.pop(node, None)
    table[node] = value
    if len(table) > NODES_LIMIT:
        del table[next(iter(table))]
