"""How a node finds its cluster, and the store that it shares with it.

With the built-in store, a node with a data directory has a replica. Without one, it is a member, which uses the replicas of
others. A node that is alone and has no data directory keeps its store in memory. With etcd or a database, all nodes
are alike, and find each other there.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Literal, TypeAlias, cast

from quorate.consensus import Store, StoreChannel, Timing, VoterPlan
from quorate.consensus.engines.kinds import is_member, is_replica
from quorate.consensus.engines.sql.address import database_at
from quorate.consensus.engines.sql.port import Identity, LogDatabase
from quorate.consensus.engines.sql.store import SqlStore
from quorate.consensus.session_keeper import Holder
from quorate.consensus.store import SessionInfo
from quorate.consensus.transport import FEATURES
from quorate.core import (
    Address,
    Channel,
    ConfigError,
    Links,
    NodeLost,
    NodeName,
    OtherCluster,
    Peer,
    ProcessNode,
    QuorateError,
    Runtime,
)
from quorate.core.values.address import without_needless_brackets
from quorate.core.values.passwords import only_scheme, refuse_missing_slashes

if TYPE_CHECKING:
    from quorate.consensus import DataDir, MemberStore, MemoryStore, RaftStore
    from quorate.consensus.engines.etcd.address import EtcdAddress
    from quorate.consensus.engines.pysyncobj.core import PySyncObjCore
    from quorate.consensus.raft import Raft
    from quorate.core import AdminClient
    from quorate.durable.stores.voters import Replicas

log = logging.getLogger("quorate.consensus")

AnyStore: TypeAlias = "MemoryStore | RaftStore | MemberStore | Store"
Engine: TypeAlias = 'Literal["raft", "pysyncobj", "memory", "sql"] | EtcdAddress'
Role = Literal["voter", "member"]
_SHARED, _NAMES, _PACE = "shared store", "names in", "election"  # features, or how they begin
REPLICATED = ("raft", "pysyncobj")  # the engines that keep a log on the cluster's own nodes


@dataclass(frozen=True, slots=True)
class StoreSetup:
    """How a node takes part in its store.

    It finds its cluster through `contacts`. It `keeps_log` if it has a replica, and `joins` if it looks for a store that others have.
    A member may also know nodes of its cluster by their `addresses` alone. The engine "sql" has a `database`.
    """

    engine: Engine
    plan: VoterPlan
    contacts: tuple[str, ...]
    keeps_log: bool
    joins: bool
    addresses: tuple[str, ...] = ()
    database: LogDatabase | None = None

    @property
    def external(self) -> bool:
        """Whether the store is outside the nodes, so that it needs no links."""
        return self.database is not None or not isinstance(self.engine, str)

    @property
    def shared(self) -> bool:
        """Whether the store is not just in the node's own memory."""
        return self.keeps_log or self.joins


def store_setup(
    name: str,
    *,
    store: str | LogDatabase,
    role: str | None,
    voters: Sequence[str] | int,
    cluster: Sequence[str],
    has_directory: bool,
    discovers: bool,
    join_only: bool = False,
) -> StoreSetup:
    """What these arguments of a node mean together. Raises `ConfigError`."""
    names, addresses = _names_and_addresses(name, listed_nodes("cluster", cluster))
    plan, contacts = _planned(name, voters, names)
    database = database_at(store) if isinstance(store, str) else store
    store = store if database is None else database
    engine = chosen_engine(store, voters, cluster)
    replicated = engine in REPLICATED
    keeps_log = has_directory and replicated
    finds = discovers and replicated
    if addresses and keeps_log:
        raise ConfigError(
            f"{name} has a data directory, so it needs the whole names of the nodes that keep the log with it: in `cluster`, "
            f"write app@{addresses[0]} instead of {addresses[0]}"
        )
    joins = (
        bool({*contacts, *addresses} - {name})
        or not isinstance(engine, str)
        or database is not None
        or (finds and not keeps_log)
    )
    if role not in (None, "voter", "member"):
        raise ConfigError(
            f"role must be voter or member, not {role!r}. What a node is for belongs in `roles`"
        )
    if role == "voter" and not replicated:
        raise ConfigError(f"{name} cannot be a voter, because its store is {_shown(store)}")
    if role == "member" and keeps_log:
        raise ConfigError(f"{name} is a member, which keeps no log: start it without a data directory")
    if role == "member" and name in contacts:
        raise ConfigError(f"{name} is a member, so it cannot be in its own list of `voters` or `cluster`")
    if role == "member" and not joins:
        raise ConfigError(
            f"{name} is a member, so it needs a cluster to join: use cluster= (on the command line: --cluster)"
        )
    if not keeps_log and (role == "voter" or len(plan.founders) > 1):
        raise ConfigError(
            f"{name} is a voter, which keeps the log on disk: give it a data directory of its own, with data_dir="
            " (on the command line: --data-dir)"
        )
    if keeps_log and NodeName.parse(name, own=True).port == 0:
        raise ConfigError(f"{name} has a data directory, so it needs a fixed port: app@host:port")
    if not isinstance(join_only, bool):
        raise ConfigError(f"join_only must be True or False, not {join_only!r}")
    if join_only and not keeps_log and not joins:
        raise ConfigError(
            f"{name} is only to join a cluster, but has none to join: use cluster= (on the command line: --cluster)"
        )
    if finds and keeps_log and not contacts and not join_only:
        raise ConfigError(
            f"{name} finds other nodes by discovery, and keeps the log: use cluster= or voters= to name the nodes that found "
            "the cluster (on the command line: --cluster or --voters)"
        )
    return StoreSetup(
        engine, replace(plan, join_only=join_only), contacts, keeps_log, joins, addresses, database
    )


def _shown(store: str | LogDatabase) -> str:
    return only_scheme(store) if isinstance(store, str) else store.where


def chosen_engine(store: str | LogDatabase, voters: Sequence[str] | int, cluster: Sequence[str]) -> Engine:
    """What the argument `store` of a node means. Raises `ConfigError`."""
    if store == "pysyncobj":
        if isinstance(voters, int):
            raise ConfigError(
                "PySyncObj cannot change who votes, so voters must be a list of nodes, not a number"
            )
        from quorate.consensus.engines.pysyncobj.library import require_library

        require_library()
        return "pysyncobj"
    if store == "raft":
        return "raft"
    etcd = etcd_at(store) if isinstance(store, str) else None
    if isinstance(store, str) and etcd is None and store != "memory":
        refuse_missing_slashes(store)
        raise ConfigError(
            f"unknown store {only_scheme(store)!r}: use raft, memory, pysyncobj, or an address such as "
            "etcd://10.0.0.1:2379/name, postgresql://db/app or sqlite:///var/lib/app/quorate.db. A Path means SQLite too"
        )
    if voters or cluster:
        what = "voters" if voters else "cluster"
        raise ConfigError(
            f"{what} is for the built-in store, so it cannot be used with store={_shown(store)!r}"
        )
    return etcd or ("memory" if store == "memory" else "sql")


def core_of(engine: str) -> "type[Raft | PySyncObjCore]":
    """The class of a replica, for an engine in `REPLICATED`."""
    if engine == "pysyncobj":
        from quorate.consensus.engines.pysyncobj.core import PySyncObjCore

        return PySyncObjCore
    from quorate.consensus.raft import Raft

    return Raft


def etcd_at(text: str) -> "EtcdAddress | None":
    """The address of an etcd; None for anything else, such as a path. Raises `ConfigError`."""
    from quorate.consensus.engines.etcd.address import SCHEMES, EtcdAddress

    return EtcdAddress.parse(text) if text.startswith(tuple(f"{scheme}:" for scheme in SCHEMES)) else None


def without_etcd(error: ImportError) -> ConfigError:
    """The packages for etcd are missing."""
    return ConfigError(f"the store in etcd needs more packages: pip install 'quorate[etcd]' ({error})")


def require_packages(engine: str) -> None:
    """Raise `ConfigError` if the packages for the engine with this name are missing."""
    if engine == "pysyncobj":
        from quorate.consensus.engines.pysyncobj.library import require_library

        require_library()
    elif engine == "etcd":
        try:
            import_module("quorate.consensus.engines.etcd.store")
        except ImportError as error:
            raise without_etcd(error) from error


def features_of(setup: StoreSetup, timing: Timing) -> frozenset[str]:
    """What a node says of its store when it is linked."""
    engine = setup.engine
    pace = f"{_PACE} {timing.election_s:g} s, session {timing.session_ttl_s:g} s"
    where = "the cluster itself" if isinstance(engine, str) else f"etcd at {engine.prefix.decode()}"
    if setup.database is not None:
        where = "a database"  # nodes may know it by different addresses
    return frozenset({pace, *FEATURES, *([_SHARED, f"{_NAMES} {where}"] if setup.shared else [])})


def warn_of_peer(name: str, own: frozenset[str], peer: Peer, setup: StoreSetup) -> None:
    """Log what keeps the node `name` from sharing a store with a peer. `own` are its features."""
    missing = " ".join(own - peer.features)
    if setup.joins and _SHARED in missing:
        text = "%s keeps its store in memory, so %s cannot join it. Start it with a data directory"
        log.warning(text, peer.name, name)
    elif _SHARED in peer.features and _NAMES in missing:
        log.warning(
            "%s has another store than %s, so they belong to two clusters, each with singletons of its own. Start all "
            "nodes with the same --store",
            peer.name,
            name,
        )
    if (setup.contacts or setup.keeps_log or setup.engine == "sql") and _PACE in missing:
        log.warning(
            "%s has another preset (or timing) than %s. All nodes of a cluster need the same one, or they take each other "
            "for dead",
            peer.name,
            name,
        )


def listed_nodes(what: str, nodes: Sequence[str]) -> tuple[str, ...]:
    """Raises `ConfigError` for a single string, which would be read as a sequence of its characters."""
    if isinstance(nodes, str):
        names = [name.strip() for name in nodes.split(",") if name.strip()]
        raise ConfigError(f"{what} must be a list of node names, not one string: use {what}={names}")
    return tuple(map(without_needless_brackets, nodes))


def _names_and_addresses(own: str, nodes: Sequence[str]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Separate `app@host:port` from `host:port`. The node's own address stands for its name. Raises `ConfigError`."""
    nodes = [own if node == own.partition("@")[2] else node for node in nodes]
    addresses = (str(Address.parse(node)) for node in nodes if "@" not in node)
    return tuple(node for node in nodes if "@" in node), tuple(dict.fromkeys(addresses))


def _planned(
    name: str, voters: Sequence[str] | int, cluster: tuple[str, ...]
) -> tuple[VoterPlan, tuple[str, ...]]:
    """Return who should vote, and the nodes through which this one finds its cluster. Raises `ConfigError`."""
    if isinstance(voters, int):
        if voters not in (1, 3, 5, 7):
            raise ConfigError(f"the number of voters must be 1, 3, 5 or 7, not {voters}")
        listed: tuple[str, ...] = ()
        size = int(voters)
    else:
        listed = listed_nodes("voters", voters)
        size = len(listed)
    contacts = listed or cluster
    for contact in (*listed, *cluster):
        NodeName.parse(contact)
    for what, nodes in (("voters", listed), ("nodes of the cluster", cluster)):
        if len(set(nodes)) != len(nodes):
            raise ConfigError(f"the list of {what} contains a duplicate: {', '.join(nodes)}")
    founders = contacts or (name,)
    if name not in founders:
        founders = ()
    # Without a list, other nodes may vote, too. An even number of voters tolerates no more failures than one less.
    wanted = size or len(founders) | 1
    plan = VoterPlan(frozenset(founders), wanted, frozenset(listed), contacts=frozenset(contacts) - {name})
    return plan, tuple(dict.fromkeys((*listed, *cluster)))


async def open_store(
    node: ProcessNode,
    links: Links,
    data_dir: "DataDir | None",
    setup: StoreSetup,
    timing: Timing,
    snapshot_after_bytes: int,
) -> AnyStore:
    """Open the store of a node that is open. Raises `DataDirError` and its subclasses."""
    from quorate.consensus import MemberStore, MemoryStore, RaftStore, RaftStoreConfig
    from quorate.consensus.storage.session_file import SessionFile

    runtime, engine, contacts = node.lowlevel.runtime, setup.engine, setup.contacts
    store: RaftStore | MemberStore
    assert engine != "sql", "see `sql_store`"
    if not isinstance(engine, str):
        etcd = ",".join(engine.members).encode() + engine.prefix
        record = SessionFile(data_dir, etcd) if data_dir is not None else None
        return _etcd_store(Holder(node.name, node.lowlevel.creation, record), engine, runtime, timing)
    if engine == "memory":
        return MemoryStore(runtime.clock, runtime.entropy, node.name, timing, creation=node.lowlevel.creation)
    if data_dir is not None:
        store = await RaftStore.open(
            name=node.name,
            data_dir=data_dir,
            clock=runtime.clock,
            entropy=runtime.entropy,
            transport=_Wire(node, links, contacts, keeps_log=True),
            config=RaftStoreConfig(setup.plan, timing, snapshot_after_bytes, core_of(engine)),
        )
    elif setup.joins:
        store = member = MemberStore(
            name=node.name,
            creation=node.lowlevel.creation,
            clock=runtime.clock,
            entropy=runtime.entropy,
            transport=_Wire(node, links, (), keeps_log=False),
            timing=timing,
            contacts=contacts,
            engine=engine,
        )
        store.session.subscribe(
            lambda session, opened: _warn_of_lost_vote(node.name, store) if opened else None
        )
        node.on_nodes(lambda event: None if isinstance(event, NodeLost) else member.peer_up(event.node))
    else:
        return MemoryStore(runtime.clock, runtime.entropy, node.name, timing, creation=node.lowlevel.creation)
    store.flush_links = links.flush_control
    for channel in StoreChannel:
        node.lowlevel.on_channel(Channel(channel), partial(_receive, store, channel))
    node.on_nodes(lambda event: store.peer_down(event.node) if isinstance(event, NodeLost) else None)
    store.subscribe_leader(lambda leader: links.set_led(leader is not None))
    return store


def sql_store(
    node: ProcessNode,
    database: LogDatabase,
    timing: Timing,
    snapshot_after_bytes: int,
    joined: Callable[[Identity], None],
    *,
    founds: bool,
) -> SqlStore:
    """The store in a database. It connects in the background, and calls `joined` before it opens a session."""
    return SqlStore(
        holder=Holder(node.name, node.lowlevel.creation),
        database=database,
        clock=node.lowlevel.runtime.clock,
        entropy=node.lowlevel.runtime.entropy,
        timing=timing,
        snapshot_after_bytes=snapshot_after_bytes,
        joined=joined,
        founds=founds,
    )


async def report_death(
    store: "MemberStore", client_of: "Callable[[str], AdminClient]", dead: SessionInfo
) -> None:
    """A member may close only its own sessions. So it tells the voters of a proven death, as a watchdog does."""

    async def tell(voter: str) -> None:
        try:
            async with client_of(voter) as client:
                await client.request("died", [store.cluster_id, dead.holder, dead.id])
        except QuorateError as error:
            log.debug("%s has not confirmed the death of %s: %s", voter, dead.holder, error)

    async with asyncio.TaskGroup() as group:
        for voter in store.status().voters:
            if voter != dead.holder:
                group.create_task(tell(voter))


def replicas_of(node: ProcessNode, store: Store) -> "Replicas":
    """The replicas of `states="voters"` in the cluster of a replicated store. A member uses only those of the voters."""
    from quorate.durable.stores.voters import Replicas

    if is_replica(store):
        return Replicas(
            node,
            store,
            lambda: store.cluster_id,
            lambda: [one.node for one in store.members() if one.role != "member"],
        )
    assert is_member(store)
    return Replicas(node, store, lambda: store.cluster_id, lambda: store.status().voters)


def _warn_of_lost_vote(name: str, store: Store) -> None:
    if name in store.status().voters:
        log.warning(
            "%s is a voter of its cluster, but was started without a data directory, so it cannot vote, and the cluster "
            "tolerates one failure less. Start it with its data directory. If that is lost, an empty one gets the log "
            "from the other voters, but not the states that were parked on this node",
            name,
        )


def _etcd_store(holder: Holder, address: "EtcdAddress", runtime: Runtime, timing: Timing) -> Store:
    try:
        from quorate.consensus.engines.etcd.store import EtcdStore
    except ImportError as error:
        raise without_etcd(error) from error
    return EtcdStore(
        holder=holder, address=address, clock=runtime.clock, entropy=runtime.entropy, timing=timing
    )


class _Wire:
    """Connects the store to the node's links. Implements the store's `Transport`.

    The `contacts` are dialled for ever, also after they have left the cluster. So if one comes back without its data
    directory, it soon hears that the cluster exists, and does not found another one.
    """

    def __init__(self, node: ProcessNode, links: Links, contacts: Sequence[str], *, keeps_log: bool) -> None:
        self._node = node
        self._keeps_log = keeps_log
        self._links = links
        self._contacts = frozenset(contacts)
        self._kept: set[str] = set()
        # Each `StoreChannel` equals the `Channel` of its name.
        self.send = cast("Callable[..., bool]", links.send)

    def linked(self) -> Collection[str]:
        return self._links.connected()

    def elsewhere(self) -> Mapping[str, bytes]:
        problems = self._links.problems()
        found = {name: problems.get(name.partition("@")[2]) for name in self._contacts}
        return {name: one.cluster for name, one in found.items() if isinstance(one, OtherCluster) and one.led}

    def keep_linked(self, nodes: Collection[str]) -> None:
        kept, self._kept = self._kept, set(nodes) - {self._node.name}
        if self._keeps_log:  # a member may only be guessing
            self._links.set_replicas(nodes)
        for name in sorted(self._kept - kept):
            try:
                self._links.connect(name, user="store")
            except ConfigError as error:  # a member of the cluster that no node can be, from a faulty peer
                log.error("cannot connect to a member of the cluster: %s", error)
        for name in sorted(kept - self._kept - self._contacts):
            self._links.relax(name, user="store")

    def joined(self, cluster_id: bytes) -> None:
        self._links.join(cluster_id)


def _receive(store: "RaftStore | MemberStore", channel: StoreChannel, peer: Peer, payload: bytes) -> None:
    store.receive(peer.name, channel, payload)
