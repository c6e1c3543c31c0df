"""Raft stores in one process, connected in memory, on any disks. Each can be cut off, paused, killed and restarted."""

import asyncio
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field

from quorate.consensus import (
    DataDir,
    RaftStore,
    RaftStoreConfig,
    StoreChannel,
    Timing,
    VoterPlan,
    open_data_dir,
)
from quorate.consensus.engines.client import protocol
from quorate.consensus.engines.client.protocol import ID_BYTES
from quorate.consensus.engines.client.store_client import StoreClient
from quorate.consensus.engines.member.store import MemberStore
from quorate.consensus.raft import Core, Message, Raft, decode, encode
from quorate.consensus.transport import seal, unseal
from quorate.core import Clock, DecodeError, Disk, Entropy
from quorate.jepsen_like.simulation.disk import SimDisk


@dataclass(eq=False)
class Member:
    """One node: what of it survives a kill, and its store while it runs."""

    name: str
    disk: Disk
    clock: Clock
    store: RaftStore | MemberStore | None = None
    data_dir: DataDir | None = None
    incarnation: int = 0

    @property
    def running(self) -> RaftStore:
        assert isinstance(self.store, RaftStore), f"{self.name} does not run, or has no log"
        return self.store


def raft_message(payload: bytes) -> Message:
    """The Raft message in a payload between stores."""
    return decode(unseal(payload[3 * ID_BYTES :]))


def store_message(payload: bytes) -> protocol.Message:
    """The message in a payload on the store's own channel."""
    return protocol.decode(payload[ID_BYTES:])


def at_once() -> float:
    """The latency of a network without delays."""
    return 0.0


@dataclass(eq=False)
class RaftCluster:
    """Call `await start(name)` for each node. Messages take `latency_s()` and stay in order, unless their link is cut.

    Messages that are in flight when a link is cut still arrive. Without latency, they arrive in the next turn of the
    loop; with it, by timers of the loop (see `virtual.py`).
    """

    names: tuple[str, ...]
    disk_of: Callable[[str], Disk]
    clock_of: Callable[[str], Clock]
    entropy: Entropy
    timing: Timing
    snapshot_after_bytes: int = 16 * 1024 * 1024
    latency_s: Callable[[], float] = at_once
    core: type[Core] = Raft
    cut: set[tuple[str, str]] = field(default_factory=set)
    lag_s: dict[tuple[str, str], float] = field(default_factory=dict)  # added to `latency_s` on slow links
    members: dict[str, Member] = field(default_factory=dict)
    without_log: frozenset[str] = frozenset()  # these nodes are members
    contacts: dict[str, tuple[str, ...]] = field(default_factory=dict)  # of members
    plans: dict[str, VoterPlan] = field(default_factory=dict)  # where they differ from `names`
    sent: int = 0
    clusters: dict[str, bytes] = field(default_factory=dict)  # which node has joined which cluster
    kept: dict[str, str] = field(default_factory=dict)  # whom each node stays linked with
    broken: list[tuple[str, str]] = field(default_factory=list)  # links closed because of an invalid message
    hold: Callable[[str, str, StoreChannel, bytes], bool] | None = None
    """Called with each message. If it returns True, the message is not delivered. (To lose or hold messages.)"""

    def __post_init__(self) -> None:
        self.members = {name: Member(name, self.disk_of(name), self.clock_of(name)) for name in self.names}
        self._arrival: dict[tuple[str, str], float] = {}
        self._paused: dict[str, list[Callable[[], None]]] = {}

    @property
    def stores(self) -> list[RaftStore]:
        return [member.store for member in self.members.values() if isinstance(member.store, RaftStore)]

    @property
    def member_stores(self) -> list[MemberStore]:
        return [member.store for member in self.members.values() if isinstance(member.store, MemberStore)]

    def __getitem__(self, name: str) -> RaftStore:
        """The store that runs on this node."""
        return self.members[name].running

    def name_of(self, store: StoreClient) -> str:
        return next(name for name, member in self.members.items() if member.store is store)

    def plan_of(self, name: str) -> VoterPlan:
        """Who should vote, as this node is told."""
        return self.plans.get(name) or VoterPlan.listed(set(self.names) - self.without_log)

    # Life and death

    async def start(self, *names: str) -> None:
        for name in names or self.names:
            member = self.members[name]
            member.incarnation += 1
            if name in self.without_log:
                member.store = MemberStore(
                    name=name,
                    creation=member.incarnation,
                    clock=member.clock,
                    entropy=self.entropy,
                    transport=_Wire(self, name),
                    timing=self.timing,
                    contacts=self.contacts.get(name, ()),
                )
                continue
            member.data_dir = await open_data_dir(member.disk, name, token=self.entropy.token)
            try:
                member.store = await RaftStore.open(
                    name=name,
                    data_dir=member.data_dir,
                    clock=member.clock,
                    entropy=self.entropy,
                    transport=_Wire(self, name),
                    config=RaftStoreConfig(
                        self.plan_of(name), self.timing, self.snapshot_after_bytes, self.core
                    ),
                )
            except BaseException:
                self._release(member)
                raise

    async def stop(self, *names: str) -> None:
        """Stop stores cleanly."""
        for name in names or self.names:
            member = self.members[name]
            if member.store is not None:
                await member.store.close()
                member.store = None
            self._release(member)

    def kill(self, name: str, *, power_lost: Entropy | None = None, out_of_order: bool = False) -> None:
        """Like SIGKILL: nothing is notified. With `power_lost`, a simulated disk loses what was not synced."""
        member = self.members[name]
        member.incarnation += 1
        self._paused.pop(name, None)
        store, member.store = member.store, None
        assert store is not None, f"{name} does not run"
        store.abandon()
        self._release(member)
        if isinstance(member.disk, SimDisk):
            if power_lost is not None:
                member.disk = member.disk.crash(power_lost, out_of_order=out_of_order)
            else:
                member.disk = member.disk.kill()
        for other in self.members.values():
            if other.store is not None:
                other.store.peer_down(name)

    def lose_directory(self, name: str) -> None:
        """Remove the data directory of a node that is not running, so that it starts with an empty one."""
        member = self.members[name]
        assert member.store is None, f"{name} runs"
        member.disk = self.disk_of(name)
        self.clusters.pop(name, None)

    def _release(self, member: Member) -> None:
        if member.data_dir is not None:
            member.data_dir.close()
            member.data_dir = None

    # The network

    def isolate(self, name: str) -> None:
        for other in self.names:
            if other != name:
                self.cut |= {(name, other), (other, name)}

    def heal(self, name: str | None = None) -> None:
        """End all cuts and delays, or those of one node."""
        self.cut = {link for link in self.cut if name is not None and name not in link}
        self.lag_s = {
            link: lag_s for link, lag_s in self.lag_s.items() if name is not None and name not in link
        }

    def pause(self, name: str) -> None:
        """Hold messages to this node until `resume`. (Its clock must be paused, too.)"""
        self._paused.setdefault(name, [])

    def resume(self, name: str) -> None:
        for deliver in self._paused.pop(name, ()):
            deliver()

    def leader(self) -> RaftStore | None:
        """A store that leads and is connected to a majority."""
        for name, member in self.members.items():
            replicas = set(self.names) - self.without_log
            reachable = sum((name, other) not in self.cut for other in replicas)
            if isinstance(member.store, RaftStore) and member.store.leads() and reachable * 2 > len(replicas):
                return member.store
        return None

    def followers(self) -> list[RaftStore]:
        leader = self.leader()
        return [store for store in self.stores if store is not leader]

    def linked(self, name: str) -> list[str]:
        """The nodes that this one can reach."""
        return [
            other
            for other, member in self.members.items()
            if other != name and member.store is not None and not {(name, other), (other, name)} & self.cut
        ]

    def send(self, source: str, target: str, channel: StoreChannel, payload: bytes) -> bool:
        member = self.members[target]
        if member.store is None:
            return False
        self.sent += 1
        if (source, target) in self.cut or (
            self.hold is not None and self.hold(source, target, channel, payload)
        ):
            return True
        self.carry(source, target, channel, payload)
        return True

    def dir_id(self, name: str) -> bytes:
        """The id of the data directory that this node has open."""
        data_dir = self.members[name].data_dir
        assert data_dir is not None, f"{name} does not run"
        return data_dir.dir_id

    def raft_payload(self, source: str, target: str, message: Message) -> bytes:
        """A Raft message as one store sends it to another."""
        data_dir = self.members[target].data_dir
        assert data_dir is not None, f"{target} does not run"
        return self.dir_id(target) + self.dir_id(source) + data_dir.cluster_id + seal(encode(message))

    def store_payload(self, target: str, message: protocol.Message) -> bytes:
        """A message as another store of the same cluster sends it to this node."""
        data_dir = self.members[target].data_dir
        assert data_dir is not None, f"{target} does not run"
        return data_dir.cluster_id + protocol.encode(message)

    def carry(self, source: str, target: str, channel: StoreChannel, payload: bytes) -> None:
        """Deliver a message."""
        loop, incarnation = asyncio.get_running_loop(), self.members[target].incarnation
        latency_s = self.latency_s() + self.lag_s.get((source, target), 0.0)
        if latency_s == 0.0:
            loop.call_soon(self._deliver, source, target, incarnation, channel, payload)
            return
        arrival = max(loop.time() + latency_s, self._arrival.get((source, target), 0.0) + 1e-6)
        self._arrival[(source, target)] = arrival
        loop.call_at(arrival, self._deliver, source, target, incarnation, channel, payload)

    def _deliver(
        self, source: str, target: str, incarnation: int, channel: StoreChannel, payload: bytes
    ) -> None:
        member = self.members[target]
        if member.store is None or member.incarnation != incarnation:
            return
        if target in self._paused:
            self._paused[target].append(lambda: self._deliver(source, target, incarnation, channel, payload))
        else:
            try:
                member.store.receive(source, channel, payload)
            except DecodeError:  # a node closes the link, and connects again
                self.broken.append((source, target))
                member.store.peer_down(source)
                sender = self.members[source].store
                if sender is not None:
                    sender.peer_down(target)


class _Wire:
    """One store's `Transport`."""

    def __init__(self, cluster: RaftCluster, name: str) -> None:
        self._cluster = cluster
        self._name = name

    def send(self, peer: str, channel: StoreChannel, payload: bytes) -> bool:
        return self._cluster.send(self._name, peer, channel, payload)

    def linked(self) -> Collection[str]:
        return self._cluster.linked(self._name)

    def elsewhere(self) -> Mapping[str, bytes]:
        clusters, plan = self._cluster.clusters, self._cluster.plan_of(self._name)
        own = clusters.get(self._name)
        led = {self._cluster.name_of(store) for store in self._cluster.stores if store.status().leader}
        told = led.intersection(plan.founders | plan.contacts, self._cluster.linked(self._name))
        return {name: clusters[name] for name in told if own and clusters.get(name, own) != own}

    def keep_linked(self, nodes: Collection[str]) -> None:
        self._cluster.kept[self._name] = "".join(sorted(nodes))

    def joined(self, cluster_id: bytes) -> None:
        self._cluster.clusters[self._name] = cluster_id
