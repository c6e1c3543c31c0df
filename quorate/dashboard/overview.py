"""Builds the document of a view from the answers of the nodes. `quorate top --help` lists its fields.

All nodes are asked about themselves. The cluster as a whole is described by the best informed one, so the page survives the
loss of the node that it was started with.
"""

import asyncio
import heapq
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from quorate.core import ConfigError, QuorateError, RemoteError
from quorate.operations.objects import Target
from quorate.registry.records.literals import key_in
from quorate.registry.survey import NEW_NODE

from .alarms import judged
from .cluster import CRITICAL, Cluster, Pulse, best_informed, counted
from .drain import verdict
from .entities import Entities
from .jobs import ACTIONS, find_job, read_jobs
from .names import Names
from .node_names import node_called
from .outbox import MESSAGE_ACTIONS, find_message, read_messages
from .parked import ParkedStates
from .peers import FRESH_S, Peer, Peers
from .pools import read_pools
from .query import Query
from .registered import counts_by_node, read_names
from .stories import Stories
from .troubles import read_troubles

ASKED_LIMIT = 25  # nodes that every view asks, the voters first
OTHERS_S = 2.0  # between pulses of nodes that do not vote, except in the view of the nodes
RUNNING_S = 0.9  # between questions about mailboxes and checkpoints
ACTION_S = 45.0
MATCHES = 5  # entities that are shown for the filter of the singletons
THE_STORE = "store"  # the `source` of a document that no node of the cluster has described

Document = dict[str, Any]


class Overview:
    """The views of the cluster that the nodes at `addresses` belong to.

    An `observer` is one of them that only the command runs. It is not shown, and describes the cluster if no other node can.
    The states of entities are shown only with `states`.
    """

    def __init__(
        self,
        peers: Peers,
        addresses: Sequence[str],
        names: Names | None = None,
        *,
        observer: str | None = None,
        states: bool = False,
    ) -> None:
        self._states = states
        self._observer = observer
        self.clock = peers.clock
        self._peers = peers
        self._names = names or Names()
        self._stories = Stories(self.clock, self._names, states=states)
        self._seeds = dict.fromkeys(addresses, "")  # with the name of the node that answered there last
        self._known: list[str] = []
        self._voters: Sequence[str] = ()
        self._facts: Mapping[str, Any] | None = None
        self._commits: tuple[Pulse | None, float | None] = (
            None,
            None,
        )  # the last sample, and the rate until then
        self.error: QuorateError | None = None
        """Why no node has answered the last `read`, if none has."""

    async def read(self, query: Query) -> Document:
        """Return the document of a view. If no node answers, its `status` says so, and it has no `data`."""
        cluster = await self._cluster(query)
        head = {"view": query.view, "at": round(self.clock.wall(), 2)}
        if cluster is None:
            text = f"No node answers: {self.error or 'the request is under way'}"
            return head | {
                "status": {"level": CRITICAL, "text": text},
                "source": None,
                "nodes": {},
                "pools": 0,
                "data": None,
            }
        entities = self._entities(cluster)
        pool_count = cluster.source.get("pools", 0)
        jobs, pools, counts, troubles = await asyncio.gather(
            read_jobs(self._peer(_searcher(cluster)), query, self._names),
            read_pools(self._peer(cluster.source["node"]) if pool_count else None, query, self._names),
            entities.counts(),
            read_troubles(self._peer(_searcher(cluster)), entities, self._names, states=self._states),
        )
        cluster = replace(
            cluster, jobs=jobs["census"], pools=pools["census"], entities=counts["classes"], troubles=troubles
        )
        data: Document | None = {"jobs": jobs, "pools": pools}.get(query.view)
        if query.view == "entities":
            data = await self._with_messages(cluster, await entities.view(counts, query), query)
            entity = entities.target(query.open)
            data["story"] = entity and await self._story(cluster, (entity[0], key_in(entity[1])))
            data["parked"] = entity and await self._parked(cluster).card((entity[0], key_in(entity[1])))
        elif data is None:
            data = await getattr(self, f"_view_{query.view}")(cluster, query)
        if data and query.view == "singletons" and query.filter and counts["classes"]:
            data["entities"] = await entities.search(counts, Query(filter=query.filter, limit=MATCHES))
        measured = data["rows"] if data and query.view in ("singletons", "processes") else ()
        return head | {
            "status": cluster.status(query.utc_offset_s, measured),
            "source": THE_STORE if cluster.source["node"] == self._observer else cluster.source["node"],
            "nodes": cluster.short_names,
            "pools": pool_count,
            "data": data,
        }

    async def act(
        self, action: str, *, id: str, node: str, to: str, confirmed: str, who: str, why: str
    ) -> str:
        """Have a node log an action and carry it out. Returns what was done.

        `confirmed` must repeat the name of its object. Raises `ConfigError` if nothing was asked, else the errors of `AdminClient`.
        """
        cluster = await self._cluster(Query())
        if cluster is None:
            raise ConfigError("no node answers, so nothing was done")
        target: object = None
        if action in ("move", "unpin", "pause", "resume"):
            node, target = cluster.source["node"], self._names.encoded(id)
            row = await self._peer(node).request("singleton", target) if target else None
            if row is None:
                raise ConfigError("that singleton does not exist any more, so nothing was done")
            name = self._names.shown(row["name"])
        elif action in ACTIONS:
            target, name = await find_job(self._peer(node := _searcher(cluster)), id, self._names)
        elif action == "delete-entity":
            node, (target, name) = _searcher(cluster), self._entities(cluster).find(id)
        elif action in MESSAGE_ACTIONS:
            node, (target, name) = _searcher(cluster), find_message(id, self._names)
        elif node not in cluster.nodes:
            raise ConfigError(f"there is no node {node!r:.200}, so nothing was done")
        elif why_not := cluster.unreached(node):
            raise ConfigError(f"only the node itself can do that, so nothing was done: {why_not}")
        elif action == "kill":
            target, name = id, id.rpartition(".")[2].rstrip(">")
        else:
            name = cluster.short(node)
        if confirmed != name:
            raise ConfigError(f"type {name} to confirm; nothing was done")
        if not why.strip():
            raise ConfigError("give a reason for the log; nothing was done")
        if (action == "move") != bool(to):
            raise ConfigError("a move needs a node to move to, and only a move; nothing was done")
        async with self._peers.create(self._address(node)) as client:
            try:
                args = [action, target, to or None, who, why]
                result: Any = await client.request("page.act", args, timeout_s=ACTION_S)
            except RemoteError as error:
                raise RemoteError(error.type_name, self._names.text(error.text)) from None
        self._peer(node).outdate()
        if action == "delete-entity":
            return f"{name} is deleted" if result else f"{name} did not exist any more"
        if action in MESSAGE_ACTIONS:
            return (
                f"the message {name} is {MESSAGE_ACTIONS[action] if result else 'not in the outbox any more'}"
            )
        if action != "drain":
            return f"{action} {name}: done"
        count = result["handed_over"]
        what = (
            f"{count:,} of its singletons and partitions of entities"
            if cluster.summary(node)["partitions"]
            else counted(count, "singleton")
        )
        return f"{name} has handed over {what}; {len(result['left'])} could not move"

    async def aclose(self) -> None:
        await self._peers.close()

    # The nodes

    def _address(self, node: str) -> str:
        return next((seed for seed, name in self._seeds.items() if name == node), node)

    def _peer(self, node: str) -> Peer:
        return self._peers[self._address(node)]

    def _entities(self, cluster: Cluster) -> Entities:
        return Entities(self._peer(_searcher(cluster)), self._names, states=self._states)

    def _parked(self, cluster: Cluster) -> ParkedStates:
        return ParkedStates(cluster, self._peer, self._names)

    async def _story(self, cluster: Cluster, target: Target) -> Document | None:
        return await self._stories.read(self._peer(_searcher(cluster)), target)

    async def _cluster(self, query: Query) -> Cluster | None:
        pulses: dict[str, Pulse] = {}
        problems: dict[str, str] = {}
        errors: list[QuorateError] = []
        asked: set[str] = set()

        async def ask(address: str) -> None:
            node = self._seeds.get(address, address)
            often = (
                query.view == "nodes" or node in self._voters or address in self._seeds or not self._voters
            )
            answer = await self._peers[address].ask("pulse", True, fresh_s=FRESH_S if often else OTHERS_S)
            if answer.current:
                pulses[answer.value["node"]] = answer.value
                if address in self._seeds:
                    self._seeds[address] = answer.value["node"]
            else:
                problems[node or address] = str(answer.error or "it has not answered in time")
                errors.extend(filter(None, [answer.error]))

        async def ask_all(nodes: Sequence[str]) -> None:
            addresses = [one for one in dict.fromkeys(map(self._address, nodes)) if one not in asked]
            asked.update(addresses)
            await asyncio.gather(*map(ask, addresses))

        async def described_by(source: Pulse) -> Cluster | None:
            facts = await self._peer(source["node"]).ask("cluster", version=source["version"])
            self._facts = facts.value or self._facts
            if self._facts is None:
                self.error = facts.error
                return None
            cluster = Cluster(source, self._facts, pulses, problems, self.clock.wall())
            running = [
                node for node in cluster.nodes if node in cluster.voters or node in self._facts["members"]
            ]
            self._known, self._voters = running[:ASKED_LIMIT], cluster.voters
            await ask_all([*self._known, *(node for node in _shown_nodes(cluster, query) if node in running)])
            for node in pulses:
                problems.pop(node, None)  # it answers at another address
            return Cluster(source, self._facts, pulses, problems, cluster.now)

        await ask_all([*self._seeds, *self._known])
        self.error = errors[0] if errors and not pulses else None
        if not pulses:
            return None
        own = pulses.pop(self._observer, None) if self._observer else None
        if own is not None and self._facts is None:  # the nodes know the history, so find them first
            first = await self._peer(own["node"]).ask("cluster", version=own["version"])
            await ask_all(sorted(first.value["members"] if first.value else ())[:ASKED_LIMIT])
        informed = any(pulse["session"] for pulse in pulses.values())
        source = best_informed(pulses.values()) if informed or own is None else own
        cluster = await described_by(source)
        if not source.get("pools") and pulses and (other := best_informed(pulses.values())).get("pools"):
            return await described_by(other)  # it was not known before
        return cluster

    async def _of_source(self, cluster: Cluster, op: str, *args: object, rest_s: float = 0.0) -> Any:
        source = cluster.source
        return (
            await self._peer(source["node"]).ask(op, *args, version=source["version"], rest_s=rest_s)
        ).value

    # The views

    async def _view_now(self, cluster: Cluster, query: Query) -> Document:
        events = [cluster.event(one, self._shown(one["names"])) for one in cluster.facts["events"]]
        of_states = await self._parked(cluster).events()
        events = list(heapq.merge(of_states, events, cluster.waits_as_events(), key=lambda one: -one["at"]))
        nodes = [cluster.summary(node) for node in cluster.nodes[:ASKED_LIMIT]]
        counts = {"census": cluster.facts["census"], "jobs": cluster.jobs, "entities": cluster.entities}
        return counts | {
            "pools": cluster.pools,
            "troubles": cluster.troubles,
            "nodes": nodes,
            "events": events,
        }

    async def _with_messages(self, cluster: Cluster, data: Document, query: Query) -> Document:
        """Add the failing messages of the entity that is open, or else of all objects."""
        peer, sender = self._peer(_searcher(cluster)), self._entities(cluster).target(query.open)
        return data | {"outbox": await read_messages(peer, sender, self._names, states=self._states)}

    async def _view_singletons(self, cluster: Cluster, query: Query) -> Document | None:
        args = query.filter, query.order, query.offset, query.limit, not self._names.hidden
        page = await self._of_source(cluster, "singletons", *args)
        if page is None:
            return None
        rows = [self._singleton(row) for row in page["rows"]]
        encoded = self._names.encoded(query.open)
        opened = await self._of_source(cluster, "singleton", encoded) if encoded else None
        detail = None if opened is None else self._singleton(opened)
        by_owner: dict[str, list[tuple[bytes, Document]]] = {}
        for found, row in zip([*page["rows"], opened], [*rows, detail], strict=True):
            if found and row and row["owner"] is not None:
                by_owner.setdefault(row["owner"], []).append((found["id"], row))
        await asyncio.gather(*(self._add_running(cluster, owner, some) for owner, some in by_owner.items()))
        if detail is not None:
            detail["changes"] = [
                one | {"reason": cluster.shortened(one["reason"])} for one in detail["changes"]
            ]
        counts = {"total": page["total"], "partitions": page.get("partitions", 0), "offset": query.offset}
        story = parked = None
        if opened and not opened["partition"]:
            story = await self._story(cluster, (None, opened["id"]))
            parked = await self._parked(cluster).card((None, opened["id"]))
        return counts | {"rows": list(map(judged, rows)), "open": detail, "story": story, "parked": parked}

    def _singleton(self, row: Mapping[str, Any]) -> Document:
        names = self._names
        return {
            **row,
            "id": names.id_of(row["id"]),
            "name": names.shown(row["name"]),
            "problem": names.text(row["problem"]),
            "process": None,
            "mailbox": None,
            "checkpoint_age_s": None,
        }

    async def _add_running(self, cluster: Cluster, owner: str, rows: list[tuple[bytes, Document]]) -> None:
        """Add what only the owner knows. If it does not answer, the phase is not known."""
        answer = None
        if cluster.works(owner) and not cluster.unreached(owner):
            answer = await self._peer(owner).ask("running", [name for name, _ in rows], fresh_s=RUNNING_S)
        if answer is None or answer.value is None or answer.error is not None:
            if not (cluster.in_database and cluster.works(owner)):  # otherwise the phase in the store stands
                for _, row in rows:
                    row["phase"] = "unknown"
            return
        for (_, row), running in zip(rows, answer.value["rows"], strict=True):
            if running is not None:
                phase, row["process"], row["mailbox"], saved_at = running
                row["phase"] = phase if row["phase"] == "running" else row["phase"]
                row["checkpoint_age_s"] = None if saved_at is None else int(answer.value["clock"] - saved_at)

    async def _view_names(self, cluster: Cluster, query: Query) -> Document:
        able = [pulse for pulse in cluster.pulses.values() if pulse["session"]]
        node = best_informed(able)["node"] if able else self._observer or cluster.source["node"]
        data = await read_names(self._peer(node), query, self._names, states=self._states)
        return data | counts_by_node(cluster, ASKED_LIMIT)

    async def _view_nodes(self, cluster: Cluster, query: Query) -> Document:
        shown = _shown_nodes(cluster, query)
        rows = [cluster.row(node) for node in shown]
        hears = {
            node: {peer: _heard(pulse, peer) for peer in shown if peer != node} if pulse else None
            for node in shown
            for pulse in [cluster.pulses.get(node)]
        }
        return {"total": len(cluster.nodes), "offset": query.offset, "rows": rows, "hears": hears}

    async def _view_processes(self, cluster: Cluster, query: Query) -> Document:
        node = _chosen(cluster, query) or query.node or cluster.source["node"]
        if node == self._observer:
            node = next(iter(cluster.nodes), "the cluster")
        found: Document = {
            "node": node,
            "problem": cluster.problems.get(node),
            "total": 0,
            "rows": [],
            "open": None,
        }
        if node not in cluster.pulses:
            return found | {"problem": found["problem"] or "it is not running"}
        peer = self._peer(node)
        ranked = await peer.ask("rank", query.order, rest_s=30.0 if query.order == "memory" else 2.0)
        top = await peer.ask("processes", ranked.value or [], rest_s=2.0)
        if top.value is not None:
            field = {"mailbox": "mailbox", "time": "loop_share", "memory": "memory_bytes"}[query.order]
            rows = sorted(top.value["rows"], key=lambda row: -(row[field] or 0))[: query.limit]
            found |= {"total": top.value["total"], "rows": [judged(self._named(row)) for row in rows]}
        if (
            query.open.isdecimal()
            and len(query.open) < 19
            and (one := (await peer.ask("process", int(query.open))).value)
        ):
            relatives = {
                key: [self._named(row) for row in one[key]] for key in ("links", "supervisors", "children")
            }
            secrets = {"handling": None, "state": None} if self._names.hidden else {}
            found["open"] = self._named(one) | relatives | secrets
        return found

    async def _view_ring(self, cluster: Cluster, query: Query) -> Document:
        members, owned = cluster.facts["members"], cluster.facts["census"]["nodes"]
        weights = {
            node: 0 if one["draining"] or one["cordoned"] else one["weight"] for node, one in members.items()
        }
        kept = {
            node: owned.get(node, 0)
            for node, one in members.items()
            if one["cordoned"] and not one["draining"]
        }
        weight, count = sum(weights.values()) or 1, sum(owned.values()) or 1
        movable = 1 - sum(kept.values()) / count
        rows = [
            {
                "node": node,
                "weight": members[node]["weight"],
                "owned": owned.get(node, 0),
                "share": owned.get(node, 0) / count,
                "fair_share": kept.get(node, 0) / count + movable * weights[node] / weight,
            }
            for node in cluster.nodes
            if node in members and (members[node]["weight"] or node in owned)
        ]
        leaving = _chosen(cluster, query)
        return {
            "arcs": await self._of_source(cluster, "ring", rest_s=5.0) or [],
            "rows": rows,
            "leaving": leaving,
            "joining": None if leaving else NEW_NODE,
            "moves": await self._moves(cluster, leaving),
        }

    async def _moves(self, cluster: Cluster, leaving: str | None) -> list[Document] | None:
        forecast = await self._of_source(cluster, "forecast", leaving, rest_s=5.0)
        return forecast and [
            {"partitions": 0} | move | {"names": self._shown(move["names"])} for move in forecast["moves"]
        ]

    async def _view_store(self, cluster: Cluster, query: Query) -> Document:
        source = cluster.source
        head = cluster.pulses.get(source["leader"], source)
        replicas = [
            node for node in cluster.nodes[:ASKED_LIMIT] if node in cluster.voters or _has_log(cluster, node)
        ]
        return {
            "engine": source["engine"],
            "leader": None if cluster.in_database else source["leader"],
            "term": None if cluster.in_database else source["term"],
            "revision": head["revision"],
            "keys": head["keys"],
            "commits_per_s": self._commit_rate(head),
            "rows": [cluster.row(node) for node in replicas],
        }

    def _commit_rate(self, pulse: Pulse) -> float | None:
        last, rate = self._commits
        if last is None or last["version"][0] != pulse["version"][0] or last["node"] != pulse["node"]:
            rate = None
        elif (elapsed_s := pulse["clock"] - last["clock"]) > 0:
            commits = pulse["committed"] - last["committed"]
            rate = round(commits / elapsed_s, 1) if elapsed_s < 10 else None
        self._commits = pulse, rate
        return rate

    async def _view_drain(self, cluster: Cluster, query: Query) -> Document:
        node = _chosen(cluster, query) if query.node else next(iter(cluster.nodes), None)
        if node is None:
            return {
                "node": None,
                "level": CRITICAL,
                "verdict": f"There is no node {query.node}".rstrip(),
                "checks": [],
                "moves": [],
            }
        moves = await self._moves(cluster, node)
        moves = moves and [move for move in moves if move["from"] == node]
        return {
            "node": node,
            **verdict(cluster, node, moves),
            "moves": moves,
            "unreached": cluster.unreached(node),
        }

    def _shown(self, names: Sequence[str]) -> list[Any]:
        return [self._names.shown(name) for name in names]

    def _named(self, row: Mapping[str, Any]) -> Document:
        return {**row, "name": self._names.shown(row["name"])}


def _searcher(cluster: Cluster) -> str:
    """The node that is asked about jobs, entities, troubles and stories."""
    able = [pulse for pulse in cluster.pulses.values() if pulse["session"]]
    return str((best_informed(able) if able else cluster.source)["node"])


def _chosen(cluster: Cluster, query: Query) -> str | None:
    """The node of the query, which may be given by its short name."""
    return node_called(query.node, cluster.short_names)


def _heard(pulse: Mapping[str, Any], peer: str) -> str:
    heard: str = pulse["hears"].get(peer, "no link")
    return "relayed" if heard == "yes" and peer in pulse.get("relayed", ()) else heard


def _shown_nodes(cluster: Cluster, query: Query) -> list[str]:
    if query.view == "nodes":
        return cluster.nodes[query.offset : query.offset + min(query.limit, ASKED_LIMIT)]
    return list(filter(None, [_chosen(cluster, query)]))


def _has_log(cluster: Cluster, node: str) -> bool:
    return node in cluster.pulses and cluster.pulses[node]["vitals"]["log_bytes"] is not None
