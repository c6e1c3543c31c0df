"""The last things that happened in the cluster, as this node saw them, for an operator who looks afterwards."""

from collections import deque
from dataclasses import dataclass, field
from itertools import islice
from typing import Any

from quorate.consensus import Store
from quorate.core import NodeLost, NodeUp, ProcessNode
from quorate.registry.records.members import Member
from quorate.registry.records.timeline import Change, Reason
from quorate.registry.survey import Survey, shown

EVENTS_LIMIT = 50
NODES_LIMIT = 100  # lost nodes, and lost links, that are remembered
EXAMPLES = 3  # names in an event
QUIET_S = 5.0  # after which a change of the same kind begins a new event
LOST = "its session ended: it crashed, was cut off, or was closed without a drain"


@dataclass(slots=True)
class Event:
    """Something that happened to `node`, or to `count` singletons that it had. They went to the nodes in `to`."""

    at: float
    kind: str
    node: str | None
    reason: str
    count: int = 0
    names: list[bytes] = field(default_factory=list)
    to: dict[str, None] = field(default_factory=dict)

    def described(self) -> dict[str, Any]:
        facts = {
            "at": self.at,
            "kind": self.kind,
            "node": self.node,
            "reason": self.reason,
            "count": self.count,
        }
        return facts | {"names": [shown(name) for name in self.names], "to": sorted(self.to)}


@dataclass(slots=True)
class _Burst:
    """An event to which similar changes are still added."""

    event: Event
    last_at: float
    names: set[bytes] = field(default_factory=set)


class Journal:
    """Records events until `close`. A thousand singletons that move for the same reason are one event."""

    def __init__(self, node: ProcessNode, store: Store, survey: Survey) -> None:
        self.events: deque[Event] = deque(maxlen=EVENTS_LIMIT)
        self.lost: dict[
            str, dict[str, Any]
        ] = {}  # nodes that have not come back: when, and how many singletons moved
        self.lost_links: dict[str, tuple[float, str]] = {}  # when and why the last link to each node ended
        self.version = 0  # rises with each event
        self._clock = node.runtime.clock
        self._store = store
        self._survey = survey
        self._leader: str | None = None
        self._bursts: dict[tuple[str, Reason, str | None], _Burst] = {}
        timeline = survey.directory.timeline
        timeline.on_change, timeline.on_member = self._owner_changed, self._member_changed
        self._watches = store.subscribe_leader(self._leader_changed), node.on_nodes(self._link_changed)

    def close(self) -> None:
        for watch in self._watches:
            watch.cancel()

    def _add(self, kind: str, node: str | None, reason: str) -> Event:
        self.version += 1
        self.events.append(event := Event(self._clock.wall(), kind, node, reason))
        return event

    def _owner_changed(self, name: bytes, change: Change) -> None:
        inside = self._survey.inside(name)
        if not inside:
            return
        kind = (
            "stopped"
            if change.node is None
            else "started"
            if change.before in (None, change.node)
            else "moved"
        )
        key = kind, change.reason, change.before
        burst = self._bursts.get(key)
        if burst is None or abs(change.at - burst.last_at) > QUIET_S:
            self._bursts = {
                key: one for key, one in self._bursts.items() if change.at - one.last_at <= QUIET_S
            }
            event = self._add(kind, change.before, change.reason.format(change.before))
            burst = self._bursts[key] = _Burst(event, change.at)
        burst.last_at, event = change.at, burst.event
        if change.node is not None:
            event.to[change.node] = None
        if name not in burst.names:
            burst.names.add(name)
            event.count += len(inside)
            event.names += islice(inside, EXAMPLES - len(event.names))
            if kind == "moved" and change.reason is Reason.LOST and change.before in self.lost:
                self.lost[change.before]["moved"] += len(inside)

    def _member_changed(self, node: str, before: Member | None, now: Member | None) -> None:
        if before is not None and (now is None or now.session != before.session):
            if before.stopping:
                self._add("left", node, "it was drained")
            else:
                _remember(self.lost, node, {"at": self._add("lost", node, LOST).at, "moved": 0})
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
        elif now.cordoned != before.cordoned:
            kind = "cordoned" if now.cordoned else "uncordoned"
            self._add(kind, node, "an operator or its program asked for that")

    def _leader_changed(self, leader: str | None) -> None:
        if leader is not None:
            self._add("leads", leader, f"it was elected in term {self._store.status().term}")
        elif self._leader is not None:
            self._add("deposed", self._leader, "it fell silent or stepped down")
        self._leader = leader

    def _link_changed(self, event: NodeUp | NodeLost) -> None:
        if isinstance(event, NodeLost):
            _remember(self.lost_links, event.node, (self._clock.monotonic(), event.reason))
        else:
            self.lost_links.pop(event.node, None)


def _remember(table: dict[str, Any], node: str, value: object) -> None:
    table.pop(node, None)
    table[node] = value
    if len(table) > NODES_LIMIT:
        del table[next(iter(table))]
