"""Nodes that keep no log: they use the store through one replica, and move on when it goes."""

import asyncio
import gc
from dataclasses import replace

import crc32c
import pytest

from quorate.consensus import NoQuorum, Put, RaftStore, StoreChannel, StoreStopped, Timing
from quorate.consensus.engines.client import protocol
from quorate.consensus.engines.member.store import MemberStore
from quorate.consensus.engines.raft import member_service
from quorate.consensus.engines.raft.replica import Replica
from quorate.consensus.raft import SNAPSHOT_LIMIT_BYTES, Configuration, SnapshotMeta
from quorate.consensus.raft.messages import SnapshotChunk
from quorate.consensus.state.commands import (
    CloseSession,
    Command,
    ExpireSessions,
    OpenSession,
    Request,
    encode,
    pack_txn,
)
from quorate.core import DecodeError
from tests.consensus.engines.raft.cluster import store_message
from tests.consensus.engines.raft.virtual import run_virtual
from tests.consensus.engines.raft.world import World, outcome_of


def world_with(members: str, replicas: str = "abc", **options: object) -> World:
    world = World(replicas + members, **options)  # type: ignore[arg-type]  # passed on
    world.without_log = frozenset(members)
    return world


def member(world: World, name: str = "m") -> MemberStore:
    store = world.members[name].store
    assert isinstance(store, MemberStore)
    return store


async def ready(world: World, *names: str) -> None:
    await world.ready()
    await world.until(lambda: all(member(world, name).session.valid() for name in names))


async def put(store: MemberStore, key: bytes) -> None:
    await store.txn([], [Put(key, b"v")])


def test_a_member_uses_the_store_whoever_leads_and_whichever_replica_serves_it() -> None:
    async def main() -> None:
        async with world_with("m") as world:
            await ready(world, "m")
            store, session = member(world), member(world).session.id
            for number, name in enumerate("abcabc"):
                await put(store, b"k%d" % number)
                world.kill(name)
                await world.until(lambda: world.leader() is not None)
                await put(store, b"after%d" % number)
                await world.start(name)
                await ready(world, "m")
            assert store.session.id == session, "none of that was the member's own failure"
            assert len(await store.range(b"")) == 12 == len(await world["a"].range(b""))
            assert store.status().role == "member" and set(store.status().voters) == set("abc")
            await store.close()

    run_virtual(main())


def test_a_member_that_does_not_reach_the_leader_has_a_store() -> None:
    """Any replica passes its requests on."""

    async def main() -> None:
        async with world_with("m") as world:
            await world.led_by("a")
            await ready(world, "m")
            store, session = member(world), member(world).session.id
            world.cut = {("a", "m"), ("m", "a")}
            await put(store, b"k")
            await world.pass_time(10 * world.timing.session_ttl_s)
            assert store.session.id == session and await store.get(b"k") is not None
            await store.close()

    run_virtual(main())


@pytest.mark.long
def test_a_member_that_starts_late_receives_a_snapshot_and_what_follows() -> None:
    async def main() -> None:
        async with world_with("mn", snapshot_after_bytes=2000) as world:
            await ready(world, "m", "n")
            world.kill("n")
            keys = [b"k%03d" % number for number in range(200)]
            for key in keys:
                await put(member(world), key)
            assert world["a"]._replica.raft.first_index > 50
            await world.start("n")
            await ready(world, "n")
            assert [item.key for item in await member(world, "n").range(b"k")] == keys
            await put(member(world, "n"), b"last")
            assert await member(world).get(b"last") is not None
            for name in "mn":
                await member(world, name).close()

    run_virtual(main())


@pytest.mark.long
def test_a_new_member_replays_no_long_history_of_a_small_state(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_service, "REPLAYED", 50)
    applied, slice_applied = list[int](), MemberStore._slice_applied

    def counted(store, entries):
        applied.extend(entry.index for entry in entries)
        slice_applied(store, entries)

    async def main() -> None:
        async with world_with("m") as world:
            leader = await world.led_by("a")
            for value in (b"first", b"second"):  # the second time, there is an old snapshot
                world.kill("m")
                for _ in range(150):
                    await leader.txn([], [Put(b"k", value)])
                applied.clear()
                await world.start("m")
                await ready(world, "m")
                assert (await member(world).get(b"k")).value == value and len(applied) < 50
            await member(world).close()

    monkeypatch.setattr(MemberStore, "_slice_applied", counted)
    run_virtual(main())


def test_a_new_member_does_not_wait_for_a_snapshot_that_is_not_saved(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_service, "REPLAYED", 5)
    monkeypatch.setattr(Replica, "_snapshot", lambda _: asyncio.Event().wait())

    async def main() -> None:
        async with world_with("m") as world:
            leader = await world.led_by("a")
            world.kill("m")
            for _ in range(20):
                await leader.txn([], [Put(b"k", b"value")])
            await world.start("m")
            await ready(world, "m")
            assert (await member(world).get(b"k")).value == b"value"
            await member(world).close()

    run_virtual(main())


def test_a_member_never_goes_back_in_time() -> None:
    """The replica that it moves to has missed much, and is cut off from the others at first."""

    async def main() -> None:
        async with world_with("m") as world:
            await world.led_by("a")
            await ready(world, "m")
            store = member(world)
            world.isolate("c")
            for number in range(20):
                await put(store, b"k%d" % number)
            before = store.status().applied_index
            world.cut = {pair for pair in world.cut if "m" not in pair}
            world.cut |= {(x, y) for x in "ab" for y in "m"} | {("m", "a"), ("m", "b")}
            for name in "ab":
                store.peer_down(name)
            await world.pass_time(2.0)
            assert store.status().applied_index >= before
            assert len(store.peek_range(b"k").value) == 20 and not store.session.valid()
            assert isinstance(await outcome_of(store.get(b"k0", timeout_s=0.5)), NoQuorum)
            world.heal()
            await ready(world, "m")
            assert len(await store.range(b"k")) == 20
            await store.close()

    run_virtual(main())


def test_watches_of_a_member_see_every_change_once_and_in_order() -> None:
    async def main() -> None:
        async with world_with("m") as world:
            await ready(world, "m")
            store, seen = member(world), list[bytes]()
            store.watch(b"k", lambda events: seen.extend(event.key for event in events))
            keys = [b"k%03d" % number for number in range(60)]

            async def write() -> None:
                for key in keys:
                    await put(store, key)

            writing = asyncio.ensure_future(write())
            for name in "abc":
                await world.pass_time(0.05)
                store.peer_down(name)  # it moves to another replica
            await writing
            await world.until(lambda: len(seen) >= len(keys))
            assert seen == keys
            await store.close()

    run_virtual(main())


def test_the_session_of_a_member_that_dies_ends_like_any_other() -> None:
    async def main() -> None:
        async with world_with("mn") as world:
            await ready(world, "m", "n")
            sessions = {info.holder for info in await member(world).sessions()}
            assert sessions == set("abcmn")
            world.kill("n")
            await world.pass_time(2 * world.timing.session_ttl_s + 1)
            assert {info.holder for info in await member(world).sessions()} == set("abcm")
            with pytest.raises(StoreStopped):
                await member(world).close()
                await member(world).get(b"k")

    run_virtual(main())


def test_a_member_waits_for_its_cluster() -> None:
    async def main() -> None:
        world = world_with("m")
        await world.start("m")
        await world.pass_time(5.0)
        assert "no node of the cluster" in (member(world).why_no_majority() or "")
        await world.start("a", "b", "c")
        await ready(world, "m")
        assert member(world).why_no_majority() is None
        await member(world).close()
        await world.stop()

    run_virtual(main())


def test_a_member_leaves_a_replica_whose_disk_hangs() -> None:
    async def main() -> None:
        async with world_with("m") as world:
            await world.led_by("a")
            await ready(world, "m")
            store = member(world)
            while store._source != "c":
                store.peer_down(store._source or "")
                await world.pass_time(0.1)
            await ready(world, "m")
            session = store.session.id
            world.disk("c").freeze()
            for number in range(5):
                await put(store, b"k%d" % number)
            assert store.session.id == session and store._source != "c"
            world.disk("c").thaw()
            await store.close()

    run_virtual(main())


@pytest.mark.long
@pytest.mark.parametrize("timing", [Timing.local(), Timing.lan(), Timing.wan()], ids=["local", "lan", "wan"])
def test_a_member_keeps_its_session_when_only_its_replica_is_cut_off(timing: Timing) -> None:
    async def main() -> None:
        async with world_with("m", timing=timing) as world:
            await world.led_by("a")
            await ready(world, "m")
            store = member(world)
            while store._source != "c":
                store.peer_down(store._source or "")
                await world.pass_time(timing.heartbeat_s)
            await ready(world, "m")
            session = store.session.id
            world.cut = {(x, y) for x in "abc" for y in "abc" if "c" in (x, y)}
            await world.pass_time(4 * timing.session_ttl_s)
            assert store.session.id == session
            await store.close()

    run_virtual(main())


@pytest.mark.long
def test_a_member_receives_a_whole_snapshot_although_newer_ones_are_made() -> None:
    async def main() -> None:
        async with world_with("m", snapshot_after_bytes=100_000) as world:
            leader = await world.led_by("a")
            member(world).abandon()
            world.members["m"].store = None
            for number in range(40):
                await leader.txn([], [Put(b"k%02d" % number, bytes(90_000))])
            world.lag_s = {(x, "m"): 0.1 for x in "abc"}
            writing = asyncio.ensure_future(keep_writing(leader))
            await world.start("m")
            await world.until(lambda: member(world).status().applied_index > 40, within_s=20.0)
            writing.cancel()
            world.lag_s = {}
            await ready(world, "m")
            await member(world).close()

    async def keep_writing(leader: RaftStore) -> None:
        while True:
            await leader.txn([], [Put(b"k00", bytes(90_000))])
            await asyncio.sleep(0.05)

    run_virtual(main())


@pytest.mark.long
def test_the_log_is_kept_for_a_member_that_replays_it_after_its_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    snapshots = set[int]()

    async def main() -> None:
        async with world_with("m", "a", timing=Timing.lan(), snapshot_after_bytes=100_000) as world:
            leader = await world.ready()
            world.kill("m")
            for number in range(60):
                await leader.txn([], [Put(b"k%02d" % number, bytes(90_000))])
            carry = world.carry

            def note_snapshots(source: str, target: str, channel: StoreChannel, payload: bytes) -> None:
                part = getattr(store_message(payload), "part", None)
                if isinstance(part, SnapshotChunk):
                    snapshots.add(part.meta.index)
                carry(source, target, channel, payload)

            monkeypatch.setattr(world, "carry", note_snapshots)
            world.lag_s = {("a", "m"): 0.2}
            await world.start("m")
            await world.until(lambda: member(world).status().applied_index > 0)
            for _ in range(5):  # the member falls behind by more than the log that is always kept
                await asyncio.gather(*(leader.txn([], [Put(b"k00", bytes(90_000))]) for _ in range(10)))
                leader._replica.take_snapshot()
                await world.until(lambda: not leader._replica.snapshotting)
            last = leader.status().applied_index
            await world.until(lambda: member(world).status().applied_index >= last)

    run_virtual(main())
    assert len(snapshots) == 1


def test_a_member_that_knows_only_another_member_is_told_who_has_the_log() -> None:
    async def main() -> None:
        async with world_with("mn") as world:
            await ready(world, "m", "n")
            world.kill("n")
            world.contacts = {"n": ("m",)}
            await world.start("n")
            await ready(world, "n")
            for name in "mn":
                await member(world, name).close()

    run_virtual(main())


def test_a_member_whose_contacts_are_gone_asks_the_nodes_that_it_is_linked_with() -> None:
    async def main() -> None:
        world = world_with("mx")
        world.contacts = {"m": ("x",)}
        await world.start(*"abcm")
        await ready(world, "m")
        await member(world).close()
        await world.stop()

    run_virtual(main())


def test_a_member_whose_replicas_were_all_replaced_asks_the_nodes_that_it_is_linked_with() -> None:
    async def main() -> None:
        world = world_with("mxyz")
        await world.start(*"abcm")
        await ready(world, "m")
        store = member(world)
        store._configuration = Configuration(frozenset({"x/1", "y/1", "z/1"}))
        store.peer_down(store._source or "")
        await put(store, b"k")
        await store.close()
        await world.stop()

    run_virtual(main())


def test_the_leader_hears_of_many_members_in_one_message() -> None:
    async def main() -> None:
        async with world_with("mnopq", "abc") as world:
            await world.led_by("a")
            await ready(world, *"mnopq")
            for name in "mnopq":
                member(world, name)._source = "b"
                member(world, name)._follow(greet=True)
            sent = list[protocol.Message]()

            def record(source: str, target: str, lane: StoreChannel, payload: bytes) -> bool:
                if lane is StoreChannel.STORE and (source, target) == ("b", "a"):
                    sent.append(store_message(payload))
                return False

            await world.pass_time(0.2)
            world.hold = record
            for name in "mnopq":
                store = member(world, name)
                store._keep_alive(store.session.id)
            await world.pass_time(Timing.lan().heartbeat_s)
            world.hold = None
            renewals = [message for message in sent if isinstance(message, protocol.Renew)]
            sessions = {member(world, name).session.id for name in "mnopq"}
            assert any(sessions <= set(renewal.sessions) for renewal in renewals)

    run_virtual(main())


def test_a_replica_keeps_no_commands_that_it_has_passed_on() -> None:
    async def main() -> None:
        async with world_with("m") as world:
            await ready(world, "m")
            await put(member(world), b"passed on")
            await world.pass_time(1.0)
            gc.collect()
            proposals = [one for one in gc.get_objects() if isinstance(one, protocol.Propose)]
            assert not [one for one in proposals if b"passed on" in one.command]

    run_virtual(main())


def test_a_member_cannot_act_under_the_session_of_another_node() -> None:
    async def main() -> None:
        async with world_with("mx") as world:
            await world.led_by("a")
            await ready(world, "m", "x")
            session, holder = member(world).session.id, world["b"].session.id
            foreign: list[Command] = [
                OpenSession(b"n", "b", 2**62, world.dir_id("b"), 9.0),
                CloseSession(session),
                ExpireSessions((session, holder)),
                Request(session, 10**6, 10**6, pack_txn((), ())),
            ]
            for replica in "ab":  # x is connected to one of them, and a leads
                for number, command in enumerate(foreign):
                    message = protocol.Propose(number, encode(command))
                    world[replica].receive("x", StoreChannel.STORE, world.store_payload(replica, message))
            await world.pass_time(1.0)
            assert (member(world).session.id, world["b"].session.id) == (session, holder)
            assert [info.holder for info in await world["a"].sessions()].count("b") == 1
            await put(member(world), b"k")

    run_virtual(main())


@pytest.mark.long
def test_a_member_leaves_a_replica_whose_disk_hangs_although_it_still_answers() -> None:
    """The replica knows the leader, and passes requests on. But it cannot store entries, so it never sends any."""

    async def main() -> None:
        # The member's question is due shortly before its patience ends, and the answer takes a while.
        timing = replace(Timing.wan(), election_s=2.45)
        async with world_with("m", timing=timing) as world:
            await world.led_by("a")
            await ready(world, "m")
            store = member(world)
            while store._source != "c":
                store.peer_down(store._source or "")
                await world.pass_time(0.5)
            world.lag_s = {("c", "m"): 0.15, ("m", "c"): 0.15}
            await world.pass_time(10.0)
            assert store._source == "c"
            world.disk("c").freeze()
            writing = asyncio.ensure_future(put(store, b"k"))
            await world.until(lambda: store._source != "c", within_s=12.0)
            await writing

    run_virtual(main())


async def slow_down_replica_of_member(world: World, lag_s: float) -> None:
    """Connect `m` to `c`, and delay all links of `c`: gradually, so that nobody misses a message."""
    await ready(world, "m")
    store = member(world)
    while store._source != "c":
        store.peer_down(store._source or "")
        await world.pass_time(0.1)
    for step in range(1, 6):
        world.lag_s = {link: lag_s * step / 5 for x in "abm" for link in ((x, "c"), ("c", x))}
        await world.pass_time(0.5)
    assert store._source == "c"


async def write_steadily(leader: RaftStore) -> None:
    while True:
        await leader.txn([], [Put(b"steady", b"v")])
        await asyncio.sleep(0.2)


def test_a_member_leaves_a_replica_that_is_too_slow_for_a_session() -> None:
    """The replica keeps sending entries. But a request crosses its links four times, which takes longer than a lease."""

    async def main() -> None:
        async with world_with("m", timing=Timing.lan()) as world:
            writing = asyncio.ensure_future(write_steadily(await world.led_by("a")))
            await slow_down_replica_of_member(world, 0.7)
            store = member(world)
            await world.until(lambda: not store.session.valid())
            await store.txn([], [Put(b"k", b"v")], timeout_s=3 * world.timing.session_ttl_s)
            assert store._source != "c"
            writing.cancel()

    run_virtual(main())


def test_a_member_stays_with_a_slow_replica_that_keeps_its_session_alive() -> None:
    async def main() -> None:
        async with world_with("m", timing=Timing.lan()) as world:
            await world.led_by("a")
            await slow_down_replica_of_member(world, 0.4)
            store, session = member(world), member(world).session.id
            for _ in range(15):
                await world.pass_time(1.0)
                assert store._source == "c" and store.session.id == session

    run_virtual(main())


@pytest.mark.long
def test_a_member_stays_with_a_replica_whose_snapshot_takes_longer_than_a_session(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It has no session meanwhile, but another replica would begin again."""
    monkeypatch.setattr(protocol, "SNAPSHOT_BYTES", 256 << 10)  # one chunk for each round trip

    async def main() -> None:
        async with world_with("m", snapshot_after_bytes=100_000) as world:
            leader = await world.led_by("a")
            world.kill("m")
            for number in range(80):
                await leader.txn([], [Put(b"k%02d" % number, bytes(90_000))])
            world.lag_s = {(x, "m"): 0.3 for x in "abc"}
            await world.start("m")
            await world.until(lambda: member(world).status().applied_index > 0)

    run_virtual(main())


@pytest.mark.long
def test_a_member_stays_with_a_replica_whose_log_takes_longer_than_a_session() -> None:
    """It has no session until it has caught up, and the next replica may be further away."""

    async def main() -> None:
        async with world_with("m", timing=Timing.lan()) as world:
            leader = await world.led_by("a")
            await ready(world, "m")
            store = member(world)
            world.isolate("m")
            await world.until(lambda: not store.session.valid())
            for number in range(100):
                await leader.txn([], [Put(b"k%02d" % number, bytes(90_000))])
            world.cut = set()
            world.lag_s = {link: 0.2 for x in "abc" for link in ((x, "m"), ("m", x))}
            behind = store._index
            await world.until(lambda: store._index > behind)
            source, began_at = store._source, store._clock.monotonic()
            await world.until(lambda: store.session.valid() or store._source != source)
            assert store._source == source
            assert store._clock.monotonic() - began_at > 2 * world.timing.session_ttl_s

    run_virtual(main())


def test_the_keepalives_of_members_travel_in_messages_that_no_rate_cap_drops() -> None:
    most, name = (1 << 63) - 1, "n" * 100
    renewed = protocol.encode(protocol.Renewed(most, most, (most,) * member_service.RENEWALS, ()))
    detour = protocol.Relayed(0, name, name, StoreChannel.STORE, bytes(protocol.ID_BYTES) + renewed)
    assert protocol.ID_BYTES + len(protocol.encode(detour)) <= 1024


def send_snapshot(world: World, data: bytes, size_bytes: int) -> None:
    """Send the member the beginning of a snapshot, in the name of its replica."""
    source = member(world)._source
    assert source is not None
    raft = world[source]._replica.raft
    meta = SnapshotMeta(raft.last_index + 50, raft.term, raft.configuration, crc32c.crc32c(data), size_bytes)
    part = protocol.LogPart(
        0, world[source].status().leader or "", SnapshotChunk(raft.term, 0, meta, 0, data)
    )
    member(world).receive(source, StoreChannel.STORE, world.store_payload(source, part))


def test_a_member_refuses_a_snapshot_that_is_no_state_and_goes_on() -> None:
    async def main() -> None:
        async with world_with("m") as world:
            await ready(world, "m")
            send_snapshot(world, b"nonsense", len(b"nonsense"))
            await put(member(world), b"after")
            assert await member(world).get(b"after") is not None

    run_virtual(main())


def test_a_member_does_not_receive_a_snapshot_that_is_larger_than_any_state() -> None:
    async def main() -> None:
        async with world_with("m") as world:
            await ready(world, "m")
            with pytest.raises(DecodeError, match="at most"):
                send_snapshot(world, b"the beginning", SNAPSHOT_LIMIT_BYTES + 1)
            await put(member(world), b"after")

    run_virtual(main())
