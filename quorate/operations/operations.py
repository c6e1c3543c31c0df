"""What a node does for the command line: its operations, by the names that `quorate/cli/` sends."""

from collections.abc import Callable
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, Protocol

from quorate.cluster_store import REPLICATED, replicas_of
from quorate.consensus import NoQuorum
from quorate.consensus.engines.kinds import is_replica
from quorate.consensus.engines.sql.store import SqlStore
from quorate.core import ConfigError, Links, Pid, ProcessNode
from quorate.members import Member
from quorate.monitoring.job_census import JobCensus
from quorate.monitoring.waits import Waits, terms_by_node
from quorate.outage import MAJORITY_LOST
from quorate.registry import DrainReport, Registry, Where
from quorate.registry.records.keys import WANTS, encode_name
lazy from quorate.durable.hosting.node_storage import node_storage

from .backups import Backups, StateBackups
from .entities import EntityOperations
from .outbox import OutboxOperations
from .reports import Reporting, Reports, name_operations
from .shed import shed_step
from .story_operations import StoryOperations

if TYPE_CHECKING:
    from quorate.consensus import RaftStore
    from quorate.durable.stores.voters import VoterStates

SHOWN_SINGLETONS = 200  # in `quorate status`; `quorate singletons` lists all


class Parts(Reporting, Protocol):
    """What a `Node` has beside its processes."""

    @property
    def registry(self) -> Registry: ...

    def members(self) -> list[Member]: ...

    def status(self, *, limit: int | None = None) -> dict[str, Any]: ...

    async def drain(self, deadline_s: float = ...) -> DrainReport: ...


class Operations:
    """Adds the operations to a node. Their arguments and results are plain values."""

    def __init__(
        self,
        node: ProcessNode,
        parts: Parts,
        why_not_ready: Callable[[], str],
        on_voters: "Callable[[], VoterStates | None]",
    ) -> None:
        self._node = node
        self._parts = parts
        self._why_not_ready = why_not_ready
        self._backups = Backups(node.lowlevel.runtime.clock, self._take_backup)
        self._state_backups = StateBackups(node.lowlevel.runtime.clock, on_voters)
        self._reports: Reports | None = None
        self._outbox: OutboxOperations | None = None
        self._stories: StoryOperations | None = None
        self._jobs: JobCensus | None = None
        self.entities = EntityOperations(node, lambda: parts.singletons)
        node.lowlevel.admin.add("backup", self._backups.part)
        node.lowlevel.admin.add("backup_states", self._state_backups.page)
        node.lowlevel.admin.add("status", self._status)
        node.lowlevel.admin.add("troubles", self._troubles)
        node.lowlevel.admin.add("names", self._names)
        node.lowlevel.admin.add("count_names", self._count_names)
        node.lowlevel.admin.add("shed", self._shed)
        node.lowlevel.admin.add("whereis", self._whereis)
        node.lowlevel.admin.add("release", self._release)
        node.lowlevel.admin.add("singletons", self._singletons)
        node.lowlevel.admin.add("ensure", self._ensure)
        node.lowlevel.admin.add("move", self._move)
        node.lowlevel.admin.add("change_singleton", self._change_singleton)
        node.lowlevel.admin.add("hidden_states", self._hidden_states)
        node.lowlevel.admin.add("accept_states", self._accept_states)
        node.lowlevel.admin.add("move_states", self._move_states)
        node.lowlevel.admin.add("cordon", self._cordon)
        node.lowlevel.admin.add("drain", self._drain)
        node.lowlevel.admin.add("died", self._died)
        node.lowlevel.admin.add("health", self._health)
        node.lowlevel.admin.add("members", self._members)
        node.lowlevel.admin.add("change_voters", self._change_voters)
        node.lowlevel.admin.add("processes", self._processes)
        node.lowlevel.admin.add("process", self._process)

    def open(self, links: Links, waits: Waits) -> None:
        """The node has all its parts now."""
        self._reports = Reports(self._node, self._parts, links, waits)
        self._outbox = OutboxOperations(self._node, self._parts.singletons, self.entities.identity)
        self._stories = StoryOperations(self._node, self._parts.singletons, self.entities.identity)
        self._jobs = JobCensus(
            self._parts.store,
            self._parts.singletons.lowlevel.survey.directory,
            self._node.lowlevel.runtime.clock,
        )

    def close(self) -> None:
        self._backups.drop()
        self._state_backups.drop()
        if self._outbox is not None:
            self._outbox.close()
        if self._stories is not None:
            self._stories.close()
        if self._reports is not None:
            self._reports.close()

    async def _status(self, _: Any) -> object:
        return self._parts.status(limit=SHOWN_SINGLETONS) | {"troubles": await self._troubles(True)}

    async def _troubles(self, values: Any) -> object:
        """The texts of errors that may quote a state leave this node only with `values`."""
        if self._jobs is None:  # the node is starting
            return []
        from quorate.monitoring.troubles import list_troubles

        found = list_troubles(
            self._parts.store, self._parts.singletons.lowlevel.survey.directory, await self._jobs.fresh()
        )
        return [one | {"error": None} if one["private"] and not values else one for one in found]

    async def _health(self, _: Any) -> object:
        return asdict(self._parts.health())

    async def _died(self, args: Any) -> object:
        """Accept the testimony of another node's watchdog."""
        cluster_id, holder, session = args
        if not (is_replica(self._parts.store) or isinstance(self._parts.store, SqlStore)):
            raise ConfigError(f"{self._node.name} has no log, so it cannot close the session of another node")
        await self._parts.store.close_session_of_dead(cluster_id, holder, session)
        return None

    async def _take_backup(self) -> bytes:
        if isinstance(self._parts.store, SqlStore):
            raise ConfigError(
                f"the store of {self._node.name} is in a database: use `quorate backup --store URL`"
            )
        if not is_replica(self._parts.store):
            raise ConfigError(f"{self._node.name} has no log. Ask a node that has one; for etcd, use etcdctl")
        from quorate.consensus.engines.raft.backup import encode_backup

        try:
            return encode_backup(await self._parts.store.backup())
        except NoQuorum as error:
            raise NoQuorum(f"no backup was made: {error}{MAJORITY_LOST}") from error

    async def _members(self, _: Any) -> object:
        """List the nodes that use the store. If another node leads, return `{"elsewhere": node}`."""
        from . import inspection

        store, leader = self._parts.store, self._parts.store.status().leader
        terms = terms_by_node(store)
        if store.status().engine not in REPLICATED:
            return [inspection.member(one, leader) | terms.get(one.node, {}) for one in self._parts.members()]
        if not is_replica(store) or leader not in (None, self._node.name):
            return self._led_by(leader)
        listed = {member.node: member for member in self._parts.members()}
        found = [
            asdict(one) | inspection.labels(listed.get(one.node)) | terms.get(one.node, {})
            for one in store.members()
        ]
        return found if leader else {"members": found, "problem": self._no_leader()}

    async def _change_voters(self, args: Any) -> object:
        action, names, dry_run, force = args
        store = self._parts.store
        if isinstance(store, SqlStore):
            raise ConfigError(
                "nothing was changed: with the store in a database, a node is a member for as long as it runs"
            )
        if is_replica(store) and store.status().role == "leader":
            if not force:
                await self._require_states(store, str(action), names)
            return await store.change_voters(str(action), names, dry_run=bool(dry_run), force=bool(force))
        if (engine := store.status().engine) not in REPLICATED:
            raise ConfigError(f"{self._node.name} cannot change who votes, because its store is {engine}")
        return self._led_by(store.status().leader)

    async def _require_states(self, store: "RaftStore", action: str, names: list[str]) -> None:
        """Raise `ConfigError` unless most voters would have a current replica of `states="voters"` after a change."""
        leaving, coming = ([], names) if action == "promote" else (names[:1], names[1:])
        voters = sorted({*store.status().voters} - {*leaving} | {*coming})
        replicas = replicas_of(self._node, store)
        if not {*names} <= {*replicas.keepers()}:
            return  # the store refuses that itself, and the command waits for a node that has not joined yet
        lacking = await replicas.lacking(voters)
        if lacking and 2 * len(lacking) >= len(voters):
            raise ConfigError(
                f"the voters would be {', '.join(voters)}, but no majority of them has a current replica of the states: it "
                f"is missing on {', '.join(lacking)}. Nothing was changed; wait until they are ready, or use --force"
            )

    def _led_by(self, leader: str | None) -> dict[str, str]:
        if leader is None:
            raise NoQuorum(self._no_leader())
        return {"elsewhere": leader}

    def _no_leader(self) -> str:
        voters = ", ".join(self._parts.store.status().voters) or "not known"
        text = f"no leader is known to {self._node.name} (voters: {voters}): {self._why_not_ready()}"
        return text.removesuffix(MAJORITY_LOST) + MAJORITY_LOST

    async def _names(self, args: Any) -> object:
        from quorate.registry import names_page

        from . import inspection

        prefix, after = args
        page, after = await names_page(
            self._parts.store, self._node.lowlevel.kernel.codec, str(prefix), after
        )
        return {"names": [inspection.listed(one) for one in page], "after": after}

    async def _count_names(self, prefix: Any) -> object:
        registry = self._parts.registry
        return await registry.count(prefix) + await registry.count(prefix, scope="available")

    async def _shed(self, args: Any) -> object:
        prefix, limit, is_first, with_total = args
        registry = self._parts.registry
        return await shed_step(
            self._node, registry, prefix, int(limit), is_first=is_first, with_total=with_total
        )

    async def _is_singleton(self, name: object) -> bool:
        """Asks the store, because this node's copy may lack the name that would make a command ambiguous."""
        return await self._parts.store.get(WANTS + encode_name(name)) is not None

    async def _whereis(self, typed: Any) -> object:
        return await name_operations(self._node, self._parts).whereis(typed)

    async def _release(self, args: Any) -> object:
        typed, fence, force = args
        return await name_operations(self._node, self._parts).release(typed, int(fence), bool(force))

    async def _processes(self, limit: Any) -> object:
        from . import inspection

        return await inspection.busiest(self._node, int(limit))

    async def _process(self, args: Any) -> object:
        """Describe a process of this node. For one of another node, return `{"elsewhere": node}`."""
        from . import inspection

        text, state = str(args[0]), bool(args[1])
        if self._reports is None:  # the node is starting, and knows no names of the cluster yet
            return inspection.one(self._node, text, state=state)
        parts = self._node, self._parts.registry, self._parts.singletons
        name = await inspection.name_of_process(*parts, text)
        local = self._node.whereis(name) if isinstance(name, str) else None
        owner = local or inspection.owner_of(*parts, name)
        if owner is None:  # it may be a pid
            return inspection.one(self._node, text, state=state)
        if isinstance(owner, Pid) and owner.node == self._node.name:
            return inspection.one(self._node, str(owner), state=state)
        return {"elsewhere": owner.node if isinstance(owner, Pid) else owner}

    async def _singletons(self, args: Any) -> object:
        from . import inspection

        prefix, after = args
        page, after = await self._parts.singletons.page(str(prefix), after)
        return {"singletons": [inspection.singleton(one) for one in page], "after": after}

    async def _ensure(self, args: Any) -> object:
        from .typed_names import name_meant

        name, kind, roles, zones, tags, apart = args
        where, apart = Where(roles=roles, zones=zones, tags=tags), None if apart is None else str(apart)
        name = await name_meant(str(name), self._is_singleton, creating=True)
        return await self._parts.singletons.lowlevel.ensure_exported(name, str(kind), where, apart)

    async def _move(self, args: Any) -> object:
        from .typed_names import name_meant

        name, node = args
        await self._parts.singletons.move(await name_meant(name, self._is_singleton), node)
        return None

    async def _change_singleton(self, args: Any) -> object:
        from .typed_names import name_meant

        action, name = args
        await self._parts.singletons.lowlevel.change(action, await name_meant(name, self._is_singleton))
        return None

    async def _hidden_states(self, _: Any) -> object:
        singletons = self._parts.singletons
        return {
            "store": await node_storage(singletons).sweeper.store_to_accept(),
            **(await singletons.hidden_states())._asdict(),
        }

    async def _accept_states(self, _: Any) -> object:
        await self._parts.singletons.accept_state_store()
        return self._node.name

    async def _move_states(self, args: Any) -> object:
        """Without arguments, this only says how far a move is."""
        move = node_storage(self._parts.singletons).mover.requests
        if args is not None:
            address, *_ = args
            await move.begin(str(address))
        return (await move.status())._asdict()

    async def _cordon(self, cordoned: Any) -> object:
        self._parts.singletons.cordoned = cordoned
        return self._node.name

    async def _drain(self, deadline_s: Any) -> object:
        """Drain the node. The program decides when to close it. `quorate node` replaces this operation."""
        report = await self._parts.drain(float(deadline_s))
        return {"handed_over": report.handed_over, "left": [str(name) for name in report.left], "ends": False}
