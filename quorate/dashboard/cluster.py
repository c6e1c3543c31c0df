"""What the answers of the nodes say about their cluster: which nodes are well, and the sentence that sums it up. Pure."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cached_property
from typing import Any

from quorate.cluster_store import REPLICATED
from quorate.monitoring.waits import LOST, RESUMED, WAITING
from quorate.operations.ages import age_text
from quorate.operations.engines import IN_DATABASE
from quorate.registry.records.troubles import JOB, OWNER, START

from .alarms import judged, phrases
from .node_names import short_names
from .peers import NOT_OFFERED

RECENT_S = 3600.0  # for which a lost node is mentioned, unless it is a voter
STALLED_S = 3.0  # without a commit, while writes wait
LOCK_WAIT_S = 60.0  # from which on a wait for a lock is pointed out
LISTED = 3  # nodes in a sentence

OK, WARNING, CRITICAL = "ok", "warning", "critical"
PLAIN = "plain"  # the level of a row that is neither well nor a trouble

_VITALS = (
    "loop_delay_s",
    "fsync_p99_s",
    "memory_bytes",
    "log_bytes",
    "snapshot_bytes",
    "snapshot_index",
    "free_disk_bytes",
    "oldest_unsaved_s",  # 0.7.0 has neither this nor the next
    "save_overdue_s",
)

Pulse = Mapping[str, Any]


def best_informed(pulses: Iterable[Pulse]) -> Pulse:
    """The node with the oldest live session, because it has seen the most. Without any, that with the latest copy of the store."""
    return min(pulses, key=lambda one: (not one["session"], one["session"] or -one["revision"], one["node"]))


@dataclass(frozen=True)
class Cluster:
    """`pulses` are those of the nodes that answer, and `problems` say why others do not. `facts` are those of `source`.

    `jobs` and `pools` are the census of each, and `entities` are the counts by class, where these are known.
    `troubles` are the rows of `read_troubles`.
    """

    source: Pulse
    facts: Mapping[str, Any]
    pulses: Mapping[str, Pulse]
    problems: Mapping[str, str]
    now: float
    jobs: Mapping[str, Any] | None = None
    entities: Sequence[Mapping[str, Any]] | None = None
    pools: Mapping[str, Any] | None = None
    troubles: Sequence[Mapping[str, Any]] = ()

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
        return short_names(self.nodes)

    @cached_property
    def _waits(self) -> dict[str, Mapping[str, Any]]:
        """The present or the last wait for the store, of each node that answers."""
        return {node: pulse["wait"] for node, pulse in sorted(self.pulses.items()) if pulse.get("wait")}

    def short(self, node: str) -> str:
        return self.short_names.get(node, node)

    def shortened(self, text: str) -> str:
        """A reason, with the short names of its nodes."""
        return " ".join(map(self.short, text.split(" ")))

    def state(self, node: str) -> str:
        """One of member, cordoned, draining, isolated, waiting (for the store), suspect and lost.

        A suspect node has a session, but does not work or answer.
        """
        member, pulse = self.facts["members"].get(node), self.pulses.get(node)
        if member is not None and node in self._waits and self._waits[node]["state"] == WAITING:
            return WAITING
        if member is None and (pulse is None or not pulse["session"]):
            return "lost"
        silent = not self.in_database and self.problems.get(node, NOT_OFFERED) != NOT_OFFERED
        if silent or (pulse is not None and not pulse["session"]):
            return "suspect"
        return next(
            (state for state in ("isolated", "draining", "cordoned") if member and member.get(state)),
            "member",
        )

    def level(self, node: str) -> str:
        """How the state of a node is to be taken. Nodes without a vote come and go, so the loss of one is only mentioned."""
        state = self.state(node)
        if state == "lost":
            return CRITICAL if node in self.voters or node not in self.facts["lost"] else PLAIN
        return {"member": OK, "cordoned": PLAIN}.get(state, WARNING)

    def summary(self, node: str) -> dict[str, Any]:
        """What a node is, and what it has. `owned` includes its `partitions`."""
        pulse, unreached, census = self.pulses.get(node), self.unreached(node), self.facts["census"]
        other = "node" if self.in_database else "no vote"
        return {
            "node": node,
            "state": self.state(node),
            "level": self.level(node),
            "role": "leader" if node == self.source["leader"] else "voter" if node in self.voters else other,
            "owned": census["nodes"].get(node, 0),
            "partitions": census.get("partition_nodes", {}).get(node, 0),
            "problem": None if unreached else self.problems.get(node) or (pulse and pulse["why"]) or None,
            "unreached": unreached,
        }

    def row(self, node: str) -> dict[str, Any]:
        """The `summary` of a node, with its figures and their alarms."""
        member, pulse = self.facts["members"].get(node, {}), self.pulses.get(node, {})
        vitals, source = pulse.get("vitals", {}), self.source
        committed = max(one["committed"] for one in (source, *self.pulses.values()))
        skew_s = 0.0 if node == source["node"] else source["skews"].get(node)
        if skew_s is None and source["node"] in pulse.get("skews", ()):
            skew_s = -pulse["skews"][source["node"]]
        figures = {field: vitals.get(field) for field in _VITALS} | {
            "version": member.get("version") or None,
            "zone": member.get("zone") or None,
            "hostname": member.get("hostname") or None,
            "process_id": member.get("process_id") or None,
            "session_left_s": pulse.get("session_left_s"),
            "grace_s": member.get("grace_s"),
            "behind": committed - pulse["applied"] if pulse else None,
            "skew_s": skew_s,
        }
        return judged(self.summary(node) | figures)

    def unreached(self, node: str) -> str | None:
        """Why only the database tells of a node that is alive."""
        return self.problems.get(node) if self.in_database and self.works(node) else None

    def works(self, node: str) -> bool:
        return self.state(node) not in ("lost", "suspect", WAITING)

    @property
    def stalled_s(self) -> float:
        """For how long the leader has not been able to commit, if that is unusually long; else 0."""
        waited_s: float = self.pulses.get(self.source["leader"], {}).get("commit_wait_s", 0.0)
        return waited_s if waited_s > STALLED_S else 0.0

    def connected(self, node: str, peer: str) -> bool:
        """Whether two nodes need no relay, and neither reports trouble with its link to the other."""
        pairs = (node, peer), (peer, node)
        return (min(pairs) not in self._relayed()) and all(
            self.pulses.get(one, {}).get("hears", {}).get(other, "yes") == "yes" for one, other in pairs
        )

    def status(self, utc_offset_s: int, rows: Sequence[Mapping[str, Any]] = ()) -> dict[str, str]:
        """The level, and the sentence: "2 of 3 voters; 41 singletons, all owned; b lost 02:58:10, 12 moved".

        `rows` are the singletons or processes of the view. Their figures are measured only while they are shown.
        """
        if not self.source["session"]:
            why = self.source["why"] or "it has no session"
            waiting = "".join(f"{text}. " for text, _ in self._waiting(utc_offset_s))
            if self.in_database:
                text = f"The store cannot be used, so this may be out of date: {why}"
            else:
                text = f"No node that answers has a quorum. {self.short(self.source['node'])} says: {why}"
            return {"level": CRITICAL, "text": waiting + text}
        parts = [self._majority(), self._singletons(), *self._jobs(), *self._pools(), *self._failing()]
        parts += self._locks()
        parts += self._waiting(utc_offset_s)
        parts += self._of_nodes(utc_offset_s)
        of_nodes = [(node, self.row(node)) for node in self.nodes]
        of_view = [(row["name"] or row["class"], row) for row in rows]
        parts += [(text, False) for text in phrases([*of_nodes, *of_view], self.listed)]
        if self.stalled_s:
            text = f"Nothing has been committed for {self.stalled_s:.0f} s, although writes wait"
            return {"level": CRITICAL, "text": "; ".join([text, *(text for text, _ in parts)])}
        return {
            "level": OK if all(well for _, well in parts) and not self.troubles else WARNING,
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
        text = placed(census["singletons"] + census["partitions"], census["partitions"])
        if entities := self._entities():
            inside = f" in {counted(census['partitions'], 'partition')}" * bool(census["partitions"])
            text = (
                f"{counted(census['singletons'], 'singleton')} and " * bool(census["singletons"])
                + entities
                + inside
            )
        states, of_partitions = census["states"], census.get("partition_states", {})

        def some(count: int, partitions: int) -> str | None:
            if not count:
                return None
            return placed(count, partitions, "") if of_partitions and census["partitions"] else f"{count:,}"

        def in_state(state: str) -> str | None:
            return some(states[state], of_partitions.get(state, 0))

        doubtful = [self.summary(node) for node in census["nodes"] if not self.works(node)]
        restarting = census["restarting"]["count"] * (self.now < census["restarting"]["until"])
        troubles = {
            "failing": in_state("failing"),
            "without an owner": in_state("waiting"),
            "on a suspect node": some(
                *(sum(row[key] for row in doubtful) for key in ("owned", "partitions"))
            ),
            "restarting often": f"{restarting:,}" if restarting else None,
        }
        facts = [
            f"{count} {what}" for what, count in (troubles | {"paused": in_state("paused")}).items() if count
        ]
        if not facts and census["nodes"]:
            facts = ["all owned"]
        if moving := in_state("moving"):
            facts.append(f"{moving} moving")
        return ", ".join([text, *facts]), not any(troubles.values())

    def _entities(self) -> str | None:
        count = sum(one["count"] for one in self.entities or ())
        incomplete = any(one["missing"] for one in self.entities or ())
        return (
            "at least " * incomplete + f"{count:,} {'entity' if count == 1 else 'entities'}"
            if count
            else None
        )

    def _jobs(self) -> Iterable[tuple[str, bool]]:
        if not (census := self.jobs) or not census["jobs"]:
            return
        troubles = [
            f"{census[trouble]:,} {trouble} ({', '.join(names)}{', …' * (census[trouble] > len(names))})"
            for trouble, names in census["names"].items()
            if names
        ]
        paused = [f"{census['paused']:,} paused"] * bool(census["paused"])
        yield ", ".join([counted(census["jobs"], "job"), *troubles, *paused]), not troubles

    def _pools(self) -> Iterable[tuple[str, bool]]:
        if not (census := self.pools) or not census["pools"]:
            return
        if census["unknown"] and not self.pulses:  # only the database can be reached from here
            yield counted(census["pools"], "pool"), True
            return
        facts = [counted(census["pools"], "pool"), counted(census["runners"], "runner")]
        facts += [f"{counted(census['waiting'], 'caller')} waiting"] * bool(census["waiting"])
        words = {"failing": "the runners of {} do not boot", "unknown": "no answer from the manager of {}"}
        troubles = [text.format(self.listed(census[state])) for state, text in words.items() if census[state]]
        yield ", ".join([*facts, *troubles]), not troubles

    def _locks(self) -> Iterable[tuple[str, bool]]:
        """A long wait is only mentioned, because a program may wait for a lock as a standby."""
        pulses = (self.source, *self.pulses.values())
        wait_s = max(one["lock_wait_s"] for one in pulses if one["session"])
        if wait_s >= LOCK_WAIT_S:
            yield f"a caller has waited {age_text(wait_s)} for a lock", True

    def _waiting(self, utc_offset_s: int) -> Iterable[tuple[str, bool]]:
        if since := {node: wait["since"] for node, wait in self._waits.items() if wait["state"] == WAITING}:
            at = time_of(min(since.values()), self.now, utc_offset_s)
            yield f"{self.listed(since)} waiting for the store since {at}", False

    def waits_as_events(self) -> list[dict[str, Any]]:
        """The last wait for the store of each node, in the form of `event`, and the latest first."""
        ends = {
            WAITING: "its objects wait too",
            RESUMED: "its session has resumed, and its objects continue",
            LOST: "its session was lost, so its objects have stopped",
        }
        return [
            {
                "at": wait["since"],
                "kind": wait["state"],
                "text": f"{self.short(node)} has waited {wait['waited_s']:.0f} s for the store",
                "reason": ends[wait["state"]],
                "names": [],
                "count": 0,
                "partitions": 0,
            }
            for node, wait in sorted(self._waits.items(), key=lambda one: -one[1]["since"])
        ]

    def _failing(self) -> Iterable[tuple[str, bool]]:
        """The troubles that the counts of singletons and jobs do not show."""
        titles = [
            one["title"] for one in self.troubles if one["nodes"] or one["kind"] not in (START, OWNER, JOB)
        ]
        yield from ((title, False) for title in titles[:LISTED])
        if len(titles) > LISTED:
            yield f"{len(titles) - LISTED} more failing", False

    def _of_nodes(self, utc_offset_s: int) -> Iterable[tuple[str, bool]]:
        by_state: dict[str, list[str]] = {}
        for node in self.nodes:
            by_state.setdefault(self.state(node), []).append(node)
        suspects, losses = by_state.get("suspect", []), self.facts["lost"]
        if silent := [node for node in suspects if node in self.problems]:
            yield f"no answer from {self.listed(silent)}", False
        if cut_off := [node for node in suspects if node not in self.problems]:
            yield f"no session on {self.listed(cut_off)}", False
        if isolated := by_state.get("isolated"):
            yield f"no other node reaches {self.listed(isolated)}", False
        if unexplained := [node for node in by_state.get("lost", ()) if node not in losses]:
            yield f"{self.listed(unexplained)} missing", False
        lost = sorted(
            (node for node in by_state.get("lost", ()) if node in losses),
            key=lambda node: -losses[node]["at"],
        )
        for node in lost[:LISTED]:
            at, count, partitions = losses[node]["at"], losses[node]["moved"], losses[node].get("partitions")
            moved = placed(count, partitions) if partitions else f"{count:,}"
            text = f"{self.short(node)} {losses[node]['kind']} {time_of(at, self.now, utc_offset_s)}"
            yield text + f", {moved} moved" * bool(count), self.level(node) != CRITICAL
        if len(lost) > LISTED:
            yield f"{len(lost) - LISTED} more lost", CRITICAL not in map(self.level, lost)
        for node, peers in self._unheard().items():
            yield f"{self.short(node)} does not hear {self.listed(peers)}", False
        for (node, peer), via in list(self._relayed().items())[:LISTED]:
            yield (
                f"{self.short(node)} and {self.short(peer)} are linked only through {self.short(via)}",
                False,
            )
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

    def _relayed(self) -> dict[tuple[str, str], str]:
        """The relay of each pair of nodes that has one."""
        return {
            (min(node, peer), max(node, peer)): via
            for node, pulse in self.pulses.items()
            for peer, via in pulse.get("relayed", {}).items()
        }

    def listed(self, nodes: Collection[str]) -> str:
        more = len(nodes) - LISTED
        return ", ".join(map(self.short, list(nodes)[:LISTED])) + f" and {more} more" * (more > 0)

    def event(self, event: Mapping[str, Any], names: list[str]) -> dict[str, Any]:
        """Put an event of the journal into words. `names` are those of its first singletons."""
        kind, node, count = event["kind"], event["node"], event["count"]
        who, to = self.short(node or ""), self.listed(event["to"])
        what = names[0] if count == 1 and names else placed(count, event.get("partitions", 0))
        text = {
            "joined": f"{who} joined",
            "left": f"{who} left",
            "lost": f"{who} was lost",
            "draining": f"{who} began to drain",
            "cordoned": f"{who} was cordoned",
            "uncordoned": f"{who} was uncordoned",
            "isolated": f"{who} became isolated",
            "rejoined": f"{who} takes objects again",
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
            "partitions": event.get("partitions", 0),
        }


def counted(count: int, thing: str) -> str:
    return f"{count:,} {thing}{'s' * (count != 1)}"


def placed(count: int, partitions: int, of: str = " of entities") -> str:
    """Words for `count` things with an owner, of which some are partitions: "3 singletons and 877 partitions of entities"."""
    singletons = [counted(count - partitions, "singleton")] * (count > partitions or not partitions)
    return " and ".join(singletons + [counted(partitions, "partition") + of] * bool(partitions))


def time_of(at: float, now: float, utc_offset_s: int) -> str:
    """A time of day, with its date if it is far from now."""
    local = datetime.fromtimestamp(at, UTC) + timedelta(seconds=utc_offset_s)
    return local.strftime("%H:%M:%S" if abs(now - at) < 12 * 3600 else "%b %d %H:%M:%S")
