"""What the answers of the nodes say about their cluster: which nodes are well, and the sentence that sums it up. Pure."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cached_property, lru_cache
from typing import Any

from quorate.cluster_store import REPLICATED
from quorate.operations.engines import IN_DATABASE

from .peers import TOO_OLD

RECENT_S = 3600.0  # for which a lost node is mentioned, unless it is a voter
STALLED_S = 3.0  # without a commit, while writes wait
LISTED = 3  # nodes in a sentence

OK, WARNING, CRITICAL = "ok", "warning", "critical"

Pulse = Mapping[str, Any]


def best_informed(pulses: Iterable[Pulse]) -> Pulse:
    """The node with the oldest live session, because it has seen the most. Without any, that with the latest copy of the store."""
    return min(pulses, key=lambda one: (not one["session"], one["session"] or -one["revision"], one["node"]))


@dataclass(frozen=True)
class Cluster:
    """`pulses` are those of the nodes that answer, and `problems` say why others do not. `facts` are those of `source`."""

    source: Pulse
    facts: Mapping[str, Any]
    pulses: Mapping[str, Pulse]
    problems: Mapping[str, str]
    now: float

    @property
    def in_database(self) -> bool:
        """Nodes of such a store need not be reachable, so a session is the only sign of their life."""
        return self.source["engine"] in IN_DATABASE

    @cached_property
    def voters(self) -> list[str]:
        return list(self.source["voters"]) if self.source["engine"] in REPLICATED else []

    @cached_property
    def nodes(self) -> list[str]:
        """The voters, the other members, and then nodes that were lost recently."""
        lost = [
            node
            for node, loss in self.facts["lost"].items()
            if loss["kind"] == "lost" and self.now - loss["at"] < RECENT_S
        ]
        members = sorted({*self.facts["members"], *self.pulses})
        return list(dict.fromkeys([*self.voters, *members, *reversed(lost)]))

    @cached_property
    def short_names(self) -> dict[str, str]:
        """For each node, the first part of its name that no other node has."""
        parts = {node: _parts(node) for node in self.nodes}
        uses = Counter(part for some in parts.values() for part in set(some))
        return {node: next((part for part in some if uses[part] == 1), node) for node, some in parts.items()}

    def short(self, node: str) -> str:
        return self.short_names.get(node, node)

    def shortened(self, text: str) -> str:
        """A reason, with the short names of its nodes."""
        return " ".join(map(self.short, text.split(" ")))

    def state(self, node: str) -> str:
        """One of member, cordoned, draining, suspect (it has a session, but does not work or answer) and lost."""
        member, pulse = self.facts["members"].get(node), self.pulses.get(node)
        if member is None and (pulse is None or not pulse["session"]):
            return "lost"
        silent = not self.in_database and self.problems.get(node, TOO_OLD) != TOO_OLD
        if silent or (pulse is not None and not pulse["session"]):
            return "suspect"
        return next((state for state in ("draining", "cordoned") if member and member[state]), "member")

    def unreached(self, node: str) -> str | None:
        """Why only the database tells of a node that is alive."""
        return self.problems.get(node) if self.in_database and self.works(node) else None

    def works(self, node: str) -> bool:
        return self.state(node) not in ("lost", "suspect")

    @property
    def stalled_s(self) -> float:
        """For how long the leader has not been able to commit, if that is unusually long; else 0."""
        waited_s: float = self.pulses.get(self.source["leader"], {}).get("commit_wait_s", 0.0)
        return waited_s if waited_s > STALLED_S else 0.0

    def connected(self, node: str, peer: str) -> bool:
        """Whether neither of two nodes reports trouble with its link to the other."""
        pairs = (node, peer), (peer, node)
        return all(
            self.pulses.get(one, {}).get("hears", {}).get(other, "yes") == "yes" for one, other in pairs
        )

    def status(self, utc_offset_s: int) -> dict[str, str]:
        """The level, and the sentence: "2 of 3 voters; 41 singletons, all owned; b lost 02:58:10, 12 moved"."""
        if not self.source["session"]:
            why = self.source["why"] or "it has no session"
            if self.in_database:
                return {
                    "level": CRITICAL,
                    "text": f"The store cannot be used, so this may be out of date: {why}",
                }
            return {
                "level": CRITICAL,
                "text": f"No node that answers has a quorum. {self.short(self.source['node'])} says: {why}",
            }
        parts = [self._majority(), self._singletons(), *self._troubles(utc_offset_s)]
        if self.stalled_s:
            text = f"Nothing has been committed for {self.stalled_s:.0f} s, although writes wait"
            return {"level": CRITICAL, "text": "; ".join([text, *(text for text, _ in parts)])}
        return {
            "level": OK if all(well for _, well in parts) else WARNING,
            "text": "; ".join(text for text, _ in parts),
        }

    def _majority(self) -> tuple[str, bool]:
        others = len(self.facts["members"].keys() - self.voters)
        if not self.voters:
            return f"{counted(others, 'node')} on {self.source['engine']}", bool(
                others
            ) or not self.in_database
        working = sum(map(self.works, self.voters))
        text = (
            f"{working} of {counted(len(self.voters), 'voter')}"
            + f", {counted(others, 'other node')}" * bool(others)
        )
        return text + ", no leader" * (self.source["leader"] is None), working == len(self.voters) and bool(
            self.source["leader"]
        )

    def _singletons(self) -> tuple[str, bool]:
        census = self.facts["census"]
        text = counted(census["singletons"], "singleton")
        if census["partitions"]:
            text += f" and {counted(census['partitions'], 'partition')} of entities"
        states = census["states"]
        doubtful = sum(count for node, count in census["nodes"].items() if not self.works(node))
        troubles = {
            "failing": states["failing"],
            "without an owner": states["waiting"],
            "on a suspect node": doubtful,
            "restarting often": census["restarting"]["count"] * (self.now < census["restarting"]["until"]),
        }
        facts = [
            f"{count:,} {what}" for what, count in (troubles | {"paused": states["paused"]}).items() if count
        ]
        if not facts and census["nodes"]:
            facts = ["all owned"]
        return ", ".join([text, *facts, *[f"{states['moving']:,} moving"] * bool(states["moving"])]), not any(
            troubles.values()
        )

    def _troubles(self, utc_offset_s: int) -> Iterable[tuple[str, bool]]:
        by_state: dict[str, list[str]] = {}
        for node in self.nodes:
            by_state.setdefault(self.state(node), []).append(node)
        suspects, losses = by_state.get("suspect", []), self.facts["lost"]
        if silent := [node for node in suspects if node in self.problems]:
            yield f"no answer from {self.listed(silent)}", False
        if cut_off := [node for node in suspects if node not in self.problems]:
            yield f"no session on {self.listed(cut_off)}", False
        if unexplained := [node for node in by_state.get("lost", ()) if node not in losses]:
            yield f"{self.listed(unexplained)} missing", False
        lost = sorted(
            (node for node in by_state.get("lost", ()) if node in losses),
            key=lambda node: -losses[node]["at"],
        )
        for node in lost[:LISTED]:
            at, moved = losses[node]["at"], losses[node]["moved"]
            text = f"{self.short(node)} {losses[node]['kind']} {time_of(at, self.now, utc_offset_s)}"
            yield text + f", {moved:,} moved" * bool(moved), node not in self.voters
        if len(lost) > LISTED:
            yield f"{len(lost) - LISTED} more lost", True
        for node, peers in self._unheard().items():
            yield f"{self.short(node)} does not hear {self.listed(peers)}", False
        for state in ("draining", "cordoned"):
            if state in by_state:
                yield f"{self.listed(by_state[state])} {state}", True
        if unreached := sum(map(bool, map(self.unreached, self.nodes))):
            yield f"{counted(unreached, 'node')} known only from the store", True

    def _unheard(self) -> dict[str, list[str]]:
        """Cuts between nodes that both work."""
        found = {
            node: [peer for peer, heard in pulse["hears"].items() if heard == "silent" and self.works(peer)]
            for node, pulse in self.pulses.items()
            if self.works(node)
        }
        return dict([(node, peers) for node, peers in found.items() if peers][:LISTED])

    def listed(self, nodes: Collection[str]) -> str:
        more = len(nodes) - LISTED
        return ", ".join(map(self.short, list(nodes)[:LISTED])) + f" and {more} more" * (more > 0)

    def event(self, event: Mapping[str, Any], names: list[str]) -> dict[str, Any]:
        """Put an event of the journal into words. `names` are those of its first singletons."""
        kind, node, count = event["kind"], event["node"], event["count"]
        who, to = self.short(node or ""), self.listed(event["to"])
        what = names[0] if count == 1 and names else counted(count, "singleton")
        text = {
            "joined": f"{who} joined",
            "left": f"{who} left",
            "lost": f"{who} was lost",
            "draining": f"{who} began to drain",
            "cordoned": f"{who} was cordoned",
            "uncordoned": f"{who} was uncordoned",
            "leads": f"{who} became the leader",
            "failed": f"{what} failed to start on {who}",
            "started": f"{what} started on {to}",
            "stopped": f"{what} stopped on {who}",
            "moved": f"{what} moved from {who} to {to}",
        }.get(kind, f"{who}: {kind}")
        return {
            "at": event["at"],
            "kind": kind,
            "text": text + f", {event['times']:,} times" * (event["times"] > count),
            "reason": "the cluster keeps trying" if kind == "failed" else self.shortened(event["reason"]),
            "names": names if count > 1 else [],
            "count": count,
        }


@lru_cache(maxsize=4096)
def _parts(node: str) -> tuple[str, ...]:
    """The application, the machine without its domain, and the address."""
    app, _, address = node.partition("@")
    host = address.rpartition(":")[0]
    return app, host.partition(".")[0] if host[:1].isalpha() else host, address


def counted(count: int, thing: str) -> str:
    return f"{count:,} {thing}{'s' * (count != 1)}"


def time_of(at: float, now: float, utc_offset_s: int) -> str:
    """A time of day, with its date if it is long ago."""
    local = datetime.fromtimestamp(at, UTC) + timedelta(seconds=utc_offset_s)
    return local.strftime("%H:%M:%S" if now - at < 12 * 3600 else "%b %d %H:%M:%S")
