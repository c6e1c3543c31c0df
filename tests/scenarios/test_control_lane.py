"""The store on a control lane that is thin, that drops large frames because of a rate cap, or that carries garbage."""

import asyncio
import logging
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import permutations

import pytest

from quorate import cluster_store
from quorate.consensus import Put, RaftStore, StoreChannel
from quorate.consensus.engines.member.store import MemberStore
from quorate.consensus.engines.pysyncobj.library import require_library
from quorate.core import Channel, Links, NodeLost, Peer
from quorate.jepsen_like import Simulation, simulate

KIB, MIB = 1 << 10, 1 << 20
HEADERS_BYTES = 8 * KIB  # of the messages with data, and the small messages between them
MEMBERS = ("n4", "n5", "n6")


class Lane:
    """Counts what the stores have sent and received. With `cap_bytes_s`, it drops large frames beyond that rate."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.cap_bytes_s: float | None = None
        self.dropped = 0
        self.most_bytes = 0  # that were on their way from one node to another
        self.on_way = Counter[tuple[str, str]]()
        free_at: dict[tuple[str, str], float] = {}
        send, receive = Links.send, cluster_store._receive

        def sending(links: Links, peer: str, channel: Channel, payload: bytes) -> bool:
            if channel not in set(StoreChannel):
                return send(links, peer, channel, payload)
            way, now = (links._endpoint.name, peer), asyncio.get_running_loop().time()
            if self.cap_bytes_s is not None and len(payload) > KIB:
                if now < free_at.get(way, now):
                    self.dropped += 1
                    return False
                free_at[way] = now + len(payload) / self.cap_bytes_s
            sent = send(links, peer, channel, payload)
            self.on_way[way] += sent * len(payload)
            self.most_bytes = max(self.most_bytes, self.on_way[way])
            return sent

        def receiving(store: RaftStore | MemberStore, channel: StoreChannel, peer: Peer, data: bytes) -> None:
            self.on_way[peer.name, store._name] -= len(data)
            receive(store, channel, peer, data)

        monkeypatch.setattr(Links, "send", sending)
        monkeypatch.setattr(cluster_store, "_receive", receiving)


@pytest.fixture
def lane(monkeypatch: pytest.MonkeyPatch) -> Lane:
    return Lane(monkeypatch)


async def settled(sim: Simulation) -> tuple[str, str]:
    """The leader and a follower."""
    while not all(sim.node(name).store.session.valid() for name in sim.names):
        await sim.run_for(0.5)
    leader = sim.leader()
    assert leader is not None
    return leader, next(name for name in sim.voters() if name != leader)


async def write(sim: Simulation, name: str, count: int, size_bytes: int) -> None:
    """Write values concurrently."""
    store = sim.node(name).store
    puts = [Put(b"%s/%d" % (name.encode(), number), bytes(size_bytes)) for number in range(count)]
    await asyncio.gather(*(sim.start(name, store.txn([], [put], timeout_s=60)) for put in puts))


def limit(sim: Simulation, links: Iterable[tuple[str, ...]], bytes_s: float) -> None:
    for one, other in links:
        sim.link(one, other).bandwidth_bytes_s = bytes_s


@contextmanager
def undisturbed(sim: Simulation) -> Iterator[None]:
    """Assert that no running node loses its session or a link, and that there is no election."""
    nodes = [sim.node(name) for name in sim.names if sim.running(name)]
    lost: list[object] = []
    for node in nodes:
        node.on_nodes(lambda event: lost.append(event) if isinstance(event, NodeLost) else None)
    before = [(node.store.session.id, node.store.status().term) for node in nodes]
    yield
    assert not lost
    assert [(node.store.session.id, node.store.status().term) for node in nodes] == before


async def catch_up(sim: Simulation, name: str, leader: str, within_s: float) -> None:
    """Start a node, and wait until it has what the leader has."""
    index, end = sim.node(leader).store.status().applied_index, sim.now + within_s
    sim.restart(name)
    while not sim.ready(name) or sim.node(name).store.status().applied_index < index:
        assert sim.now < end, f"{name} has not caught up"
        await sim.run_for(0.25)


LATE = pytest.mark.parametrize("role", ["follower", "member"])


@pytest.mark.long
@pytest.mark.parametrize("snapshot_after_bytes", [None, 200 * KIB], ids=["entries", "snapshot"])
@LATE
def test_a_node_catches_up_over_a_thin_link_with_at_most_a_mebibyte_on_its_way(
    lane: Lane, role: str, snapshot_after_bytes: int | None
) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=4, members=1, snapshot_after_bytes=snapshot_after_bytes) as sim:
            leader, follower = await settled(sim)
            late = follower if role == "follower" else "n4"
            await sim.stop(late)
            await write(sim, leader, 16, 250_000)  # twice in a snapshot, which has their results too
            await sim.run_for(1)
            limit(sim, (link for link in permutations(sim.names, 2) if late in link), 600_000)
            lane.most_bytes = 0
            lane.on_way.clear()
            with undisturbed(sim):
                await catch_up(sim, late, leader, within_s=16)
            assert lane.most_bytes <= MIB + HEADERS_BYTES

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("writers", ["leader", "follower", "members"])
def test_large_writes_over_thin_links_do_not_hold_up_keepalives(lane: Lane, writers: str) -> None:
    async def main() -> None:
        async with Simulation(
            seed=1, nodes=6 if writers == "members" else 3, members=3 * (writers == "members")
        ) as sim:
            leader, follower = await settled(sim)
            names = {"leader": (leader,), "follower": (follower,), "members": MEMBERS}[writers]
            for name in set(names).intersection(MEMBERS):
                for voter in sorted(set(sim.voters()) - {follower}):
                    sim.cut(name, voter)  # so that one follower passes on the writes of all members
            await sim.run_for(8 if writers == "members" else 0)
            limit(sim, permutations(sim.voters(), 2), 1_000_000)
            lane.most_bytes = 0
            lane.on_way.clear()
            with undisturbed(sim):
                await asyncio.gather(*(write(sim, name, 24 // len(names), 250_000) for name in names))
                await sim.run_for(1)
            assert lane.most_bytes <= MIB + HEADERS_BYTES

    simulate(main)


@pytest.mark.long
@LATE
def test_a_node_catches_up_although_a_rate_cap_drops_large_frames(lane: Lane, role: str) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=4, members=1, snapshot_after_bytes=200 * KIB) as sim:
            leader, follower = await settled(sim)
            late = follower if role == "follower" else "n4"
            await sim.stop(late)
            await write(sim, leader, 6, 250_000)
            await sim.run_for(1)
            lane.cap_bytes_s = 150_000  # a part takes longer than a member waits for a silent replica
            with undisturbed(sim):
                await catch_up(sim, late, leader, within_s=25)
            assert lane.dropped

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("store", ["raft", "pysyncobj"])
def test_all_nodes_complete_their_writes_although_a_rate_cap_drops_large_frames(
    lane: Lane, store: str
) -> None:
    if store == "pysyncobj":
        require_library()  # outside of the simulation, because the import reads a clock

    async def main() -> None:
        async with Simulation(seed=1, nodes=4, members=1, store=store) as sim:
            await settled(sim)
            lane.cap_bytes_s = 500_000
            with undisturbed(sim):
                await asyncio.gather(*(write(sim, name, 5, 100_000) for name in sim.names))
            assert lane.dropped

    simulate(main)


@pytest.mark.parametrize("channel", [Channel.RAFT, Channel.STORE])
def test_a_flood_of_garbage_costs_its_sender_the_link_and_the_leader_one_log_record(
    channel: Channel, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3) as sim:
            leader, follower = await settled(sim)
            term = sim.node(leader).store.status().term

            async def flood() -> None:
                for _ in range(2000):
                    assert sim.node(follower).lowlevel.send_channel(sim.full(leader), channel, b"\xc1")

            await sim.start(follower, flood())
            await write(sim, follower, 1, 10)
            assert sim.node(leader).store.status().term == term

    simulate(main)
    (error,) = [record for record in caplog.records if record.levelno >= logging.ERROR]
    assert "the link is closed" in error.getMessage() and not error.exc_info
