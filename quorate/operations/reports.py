"""What a node reports to the operator's page and to `quorate top`, and the actions that it carries out for them.

The page asks each node for its `pulse` twice a second. Everything about the cluster as a whole comes from one node, and is asked
for again only when the `version` in its pulse has changed.
"""

import logging
from collections.abc import Callable, Mapping
from dataclasses import asdict
from functools import partial
from inspect import isawaitable
from typing import TYPE_CHECKING, Any, Protocol, cast

from quorate.consensus import Store, StoreError
from quorate.consensus.engines.kinds import is_replica
from quorate.consensus.engines.sql.store import SqlStore
from quorate.core import ConfigError, Links, LinkStats, NoProcess, ProcessNode
from quorate.core.admin.server import Operation
from quorate.core.links.heartbeat import SILENCE
from quorate.core.processes.proxy import Proxy
from quorate.core.values.packing import unpack
from quorate.monitoring.health import Health
from quorate.monitoring.waits import Waits, terms_by_node
from quorate.pools.status import PoolStatus
from quorate.registry import Jobs, Registry, Singletons
from quorate.registry.records.keys import decode_name

from . import hooks
from .journal import Journal
from .parked import parked_states, state_events
from .pools import count_pools, is_runner, plain_pool
from .processes import Processes
from .searches import EntitySearch, search_jobs

if TYPE_CHECKING:
    from quorate.monitoring.vitals import Vitals

    from .names import NameOperations

log = logging.getLogger("quorate.node")

ROWS_LIMIT = 200  # in one page
MISSED_LIMIT = 2  # heartbeats in a row, before a peer counts as silent
RECENT_S = 30.0  # for which a link that has ended is reported, although this node does not dial again
VITALS_S = 2.0  # for which they are kept, because they cost more than all the rest of a pulse
DRAIN_S = 30.0


class Reporting(Protocol):
    """The parts of a `Node` that the reports need."""

    @property
    def store(self) -> Store: ...

    @property
    def singletons(self) -> Singletons: ...

    @property
    def registry(self) -> Registry: ...

    def health(self) -> Health: ...

    def vitals(self) -> "Vitals": ...

    async def pools(self) -> list[PoolStatus]: ...


def name_operations(node: ProcessNode, parts: Reporting) -> "NameOperations":
    from .names import NameOperations

    return NameOperations(node, parts.store, parts.registry, parts.singletons)


class Reports:
    """Adds the operations whose names begin with "page." to an open node."""

    def __init__(self, node: ProcessNode, parts: Reporting, links: Links, waits: Waits) -> None:
        self._links = links
        self._waits = waits
        self._node = node
        self._parts = parts
        self._survey = survey = parts.singletons.lowlevel.survey
        self._journal = Journal(node, parts.store, survey)
        self._vitals: dict[str, Any] = {}
        self._vitals_at = float("-inf")
        self._processes = processes = Processes(node)
        self._jobs = Jobs(parts.store, parts.singletons, node.lowlevel.runtime.clock)
        self._entities = entities = EntitySearch(node)
        operations: dict[str, Callable[..., Any]] = {
            "pulse": self._pulse,
            "cluster": self._cluster,
            "singletons": self._singletons,
            "singleton": survey.history,
            "running": self._running,
            "ring": survey.ring,
            "forecast": survey.forecast,
            "rank": processes.rank,
            "processes": processes.top,
            "process": processes.one,
            "jobs": self._some_jobs,
            "names": self._some_names,
            "name": lambda *args: name_operations(node, parts).one(*args),
            "pools": self._pools,
            "entity_counts": entities.counts,
            "entity_keys": entities.keys,
            "entity": entities.one,
            "outbox": lambda *args: node.lowlevel.admin.run("failing_messages", args),
            "troubles": lambda values: node.lowlevel.admin.run("troubles", values),
            "story": lambda *args: node.lowlevel.admin.run("story", args),
            "state_events": partial(state_events, survey.keeper),
            "parked": partial(parked_states, survey.keeper),
            "act": self._act,
        }
        for name, operation in operations.items():
            node.lowlevel.admin.add(f"page.{name}", _with_arguments(operation))
        node.lowlevel.kernel.services[hooks.SERVICE] = lambda request: request.reply(
            hooks.node_counts(survey.keeper.site, parts.registry)
        )

    def close(self) -> None:
        self._node.lowlevel.kernel.services.pop(hooks.SERVICE, None)
        self._journal.close()
        self._processes.close()

    def _pulse(self, with_vitals: bool) -> dict[str, Any]:
        """What only this node knows about itself."""
        from quorate.registry.names.survey import NameSurvey

        store, now, links = (
            self._parts.store,
            self._node.lowlevel.runtime.clock.monotonic(),
            self._links.stats(),
        )
        status, left_s = store.status(), max(0.0, store.session.valid_for_s())
        if with_vitals and now >= self._vitals_at + VITALS_S:
            self._vitals_at, self._vitals = now, asdict(self._parts.vitals())
        return {
            "node": self._node.name,
            "version": [self._node.lowlevel.creation, self._survey.directory.version, self._journal.version],
            "clock": now,
            "why": self._parts.health().why,
            "engine": status.engine,
            "leader": status.leader,
            "term": status.term,
            "revision": status.revision,
            "committed": status.commit_index,
            "commit_wait_s": store.commit_wait_s() if is_replica(store) else 0.0,
            "applied": status.applied_index,
            "keys": status.keys,
            "session": status.session if left_s else 0,
            "session_left_s": left_s,
            "wait": self._waits.last(),
            "voters": status.voters,
            "searches": True,  # the operator's page of 0.7.0 asks for this
            "pools": count_pools(self._survey.directory.members.values()),
            "explains": True,  # and for this
            "state_events": self._survey.keeper.site.reports.events.count,
            "lock_wait_s": NameSurvey(self._parts.registry).longest_wait_s(),
            "registry": _registry_counts(self._parts.registry),
            "runner": is_runner(self._survey.directory.members.get(self._node.name)),
            "vitals": self._vitals if with_vitals else {},
            "hears": self._hears(links),
            "relayed": {peer: link.via for peer, link in links.items() if link.via},
            "skews": {peer: link.skew_s for peer, link in links.items() if link.skew_s is not None},
        }

    def _hears(self, links: Mapping[str, LinkStats]) -> dict[str, str]:
        """By peer: "yes", "silent", or "closed" if the link has ended for another reason, and cannot be made again."""
        found = {
            peer: "silent" if link.missed_heartbeats >= MISSED_LIMIT else "yes"
            for peer, link in links.items()
        }
        now = self._node.lowlevel.runtime.clock.monotonic()
        for peer, (at, why) in self._journal.lost_links.items():
            silent = why.startswith(SILENCE)
            if peer not in found and (self._links.dials(peer) or (silent and now - at < RECENT_S)):
                found[peer] = "silent" if silent else "closed"
        return dict.fromkeys(self._links.cut(), "silent") | found

    async def _cluster(self) -> dict[str, Any]:
        """The members other than runners, the counts of singletons, and the last events."""
        census = await self._survey.census()
        terms = terms_by_node(self._parts.store)
        members = {
            one.node: {
                "weight": one.weight if one.exports else 0,
                "draining": one.draining,
                "stopping": one.stopping,
                "cordoned": one.cordoned,
                "isolated": one.isolated,
                "version": one.labels.version,
                "zone": one.labels.zone,
                "hostname": one.hostname,
                "process_id": one.process_id,
                **terms.get(one.node, {}),
            }
            for one in self._survey.directory.members.values()
            if not is_runner(one)
        }
        events = [event.described() for event in reversed(self._journal.events)]
        return {"census": census, "members": members, "events": events, "lost": self._journal.lost}

    async def _singletons(self, text: str, order: str, offset: int, limit: int, names: bool) -> object:
        return await self._survey.page(text, order, max(0, offset), min(limit, ROWS_LIMIT), names=names)

    async def _some_jobs(
        self, text: str, order: str, offset: int, limit: int, names: bool, open: bytes
    ) -> object:
        return await search_jobs(self._jobs, text, order, max(0, offset), min(limit, ROWS_LIMIT), names, open)

    async def _some_names(self, text: str, offset: int, limit: int, names: bool) -> object:
        operations = name_operations(self._node, self._parts)
        return await operations.search(text, max(0, offset), min(limit, ROWS_LIMIT), names)

    async def _pools(self, open: bytes) -> object:
        """All pools. The runners are listed only for the one whose name is `open`."""
        return [plain_pool(one, with_runners=one.name.encode() == open) for one in await self._parts.pools()]

    def _running(self, names: list[bytes]) -> object:
        """`Survey.running` for each name, and the clock that its times are of."""
        rows = [
            self._survey.running(name) for name in names[: ROWS_LIMIT + 1]
        ]  # a page, and the row that is open
        return {"clock": self._node.lowlevel.runtime.clock.monotonic(), "rows": rows}

    async def _act(self, action: str, target: Any, to: str | None, who: str, why: str) -> object:
        """Log an action of an operator, and carry it out.

        `target` is an encoded name, the id of a job, the class and key of an entity, a sender with its message, a pid as text,
        or None for this node.
        """
        node, singletons, job = self._node, self._parts.singletons, None
        if action.endswith("-job"):
            target, job = cast("list[Any]", unpack(target))
        name = decode_name(target) if isinstance(target, bytes) else target or node.name
        if not (action + (to or "")).isprintable():
            raise ConfigError("the action or its node has an invalid name, so nothing was done")
        more = f" {job!r}" * bool(job) + f" to {to}" * bool(to)
        log.warning("%s: %r asks to %s %r%s, because: %r", node.name, who, action, name, more, why)
        match action:
            case "move" | "unpin":
                await singletons.move(name, to)
            case "pause" | "resume":
                await singletons.lowlevel.change(action, name)
            case "run-job":
                await self._jobs.run_now(name, job)
            case "pause-job" | "resume-job" | "reset-job":
                await getattr(self._jobs, action.removesuffix("-job"))(name, job)
            case "delete-entity":
                kind, key = cast("list[Any]", target)
                return await self._entities.delete(str(kind), str(key))
            case "retry-message" | "drop-message":
                return await node.lowlevel.admin.run(
                    "change_outbox", [action.removesuffix("-message"), *cast("list[Any]", target)]
                )
            case "cordon" | "uncordon":
                singletons.cordoned = action == "cordon"
            case "drain":
                return await node.lowlevel.admin.run("drain", DRAIN_S)
            case "step-down" if isinstance(self._parts.store, SqlStore):
                raise ConfigError("with the store in a database, the oldest node leads, so nothing was done")
            case "step-down":
                if not await self._parts.store.transfer_leadership():
                    raise StoreError(f"{node.name} does not lead, or no other voter has taken over in time")
            case "kill":
                from .inspection import find

                pid = find(node, str(target))
                if isinstance(cell := node.lowlevel.kernel.find(pid), Proxy):
                    raise ConfigError(f"{target} only forwards messages for the node, so it was not killed")
                if cell is None:
                    raise NoProcess(f"there is no process {target} on {node.name}, so nothing was killed")
                node.exit(pid, "kill")
            case _:
                raise ConfigError(f"there is no action {action!r:.100}")
        return None


def _registry_counts(registry: Registry) -> dict[str, int]:
    """This node's names by their scope, its memberships, and the totals of both scopes."""
    claims = registry.lowlevel.claim_counts()
    return {scope: counts.held for scope, counts in claims.items()} | {
        "members": registry.lowlevel.replicator.own.member_count,
        "replaced": sum(counts.replaced for counts in claims.values()),
        "lost": sum(counts.lost for counts in claims.values()),
    }


def _with_arguments(operation: Callable[..., Any]) -> Operation:
    async def run(args: Any) -> object:
        result = operation(*args)
        return await result if isawaitable(result) else result

    return run
