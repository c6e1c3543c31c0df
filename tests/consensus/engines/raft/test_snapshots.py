"""Snapshots on the raft engine: taken, sent, received, and what waiting callers are told."""

import asyncio
from collections.abc import Sequence

import crc32c
import pytest

from quorate.consensus import Delete, Event, KeyValue, NoQuorum, OutcomeUnknown, Put, RaftStore, StoreChannel
from quorate.consensus.engines.client.applier import Applied, Applier
from quorate.consensus.engines.client.protocol import ID_BYTES
from quorate.consensus.raft import Configuration, EntryBatch, SnapshotMeta, TermRun
from quorate.consensus.raft.membership import encode_configuration
from quorate.consensus.raft.messages import AppendReply, AppendRequest, SnapshotChunk, SnapshotReply
from quorate.consensus.state import commands
from quorate.consensus.state.machine import Outcome, StoreMachine
from quorate.core import SLICE_S, DecodeError
from tests.support import ManualClock, turns

from .cluster import raft_message
from .virtual import run_virtual
from .world import World, outcome_of, put

SMALL = 3000  # bytes of log between snapshots


async def fill(store: RaftStore, count: int, prefix: bytes = b"fill/") -> list[KeyValue]:
    return [await put(store, prefix + b"%d" % (number % 10), bytes(100)) for number in range(count)]


def snapshots(world: World, name: str) -> list[str]:
    return [path for path in world.disk(name).files() if path.endswith(".snapshot")]


def follow(store: RaftStore) -> tuple[dict[bytes, KeyValue], list[Event]]:
    """The state according to a watcher that only follows events. Each event must fit the ones before it."""
    state: dict[bytes, KeyValue] = {}
    seen: list[Event] = []

    def callback(events: Sequence[Event]) -> None:
        for event in events:
            assert event.before == state.get(event.key), event
            assert not seen or event.revision >= seen[-1].revision
            seen.append(event)
            if event.now is None:
                del state[event.key]
            else:
                state[event.key] = event.now

    store.watch(b"", callback)
    return state, seen


def test_a_node_that_was_cut_off_for_long_catches_up_by_a_snapshot_and_tells_the_difference() -> None:
    async def main() -> None:
        async with World(snapshot_after_bytes=SMALL) as world:
            leader = await world.led_by("a")
            state, seen = follow(world["b"])
            for key in (b"kept", b"gone", b"changed", b"anew"):
                await put(leader, key)
            await world.until(lambda: len(seen) == 4)
            world.isolate("b")
            await put(leader, b"changed", b"2")
            await leader.txn([], [Delete(b"gone"), Delete(b"anew")])
            await put(leader, b"anew", b"2")
            await fill(leader, 200)
            applied = world["b"].status().applied_index
            world.heal()
            truth = {item.key: item for item in await world["b"].range(b"")}
            assert leader._replica.raft.first_index > applied + 1  # so the log alone was not enough
            assert state == truth
            assert sorted(truth)[:3] == [b"anew", b"changed", b"fill/0"] and b"gone" not in truth
            await world.until(lambda: world["b"].status().applied_index == leader.status().applied_index)
            assert world["b"]._replica.machine.snapshot() == leader._replica.machine.snapshot()
            await fill(world["b"], 10)
            assert (await world["c"].get(b"fill/9")) == state[b"fill/9"]

    run_virtual(main())


def test_writes_that_were_done_in_what_a_snapshot_skipped_are_answered_with_what_they_did() -> None:
    async def main() -> None:
        async with World(snapshot_after_bytes=SMALL) as world:
            leader = await world.led_by("a")
            store = world["b"]
            await put(store, b"n")
            world.hold = lambda source, target, lane, payload: target == "b" and lane is StoreChannel.RAFT
            writing = [
                asyncio.ensure_future(store.txn([], [Put(b"n", b"%d" % number)], timeout_s=20.0))
                for number in range(30)
            ]
            await world.pass_time(0.05)
            item = await leader.get(b"n")
            assert item is not None and item.version == 31  # applied, but b does not know it
            await fill(leader, 200)
            world.hold = None
            results = await asyncio.gather(*writing)
            assert [result.results[0].version for result in results if result.results[0]] == list(
                range(2, 32)
            )
            assert snapshots(world, "b")
            item = await store.get(b"n")
            assert item is not None and item.version == 31

    run_virtual(main())


def test_an_old_leader_that_is_given_a_snapshot_says_success_of_nothing_that_is_not_in_it() -> None:
    """The new leader's snapshot and the end of the old leadership can arrive in the same turn."""

    async def main() -> None:
        async with World(snapshot_after_bytes=SMALL) as world:
            old = await world.led_by("a")
            told: list[str | None] = []
            old.subscribe_leader(told.append)
            await put(old, b"before")
            world.sleep_node("a")
            world.isolate("a")
            writing = [asyncio.ensure_future(outcome_of(put(old, b"lost%d" % n))) for n in range(5)]
            reading = asyncio.ensure_future(outcome_of(old.get(b"before", timeout_s=20.0)))
            await world.until(lambda: world.leader() in (world["b"], world["c"]))
            new = world.leader()
            assert new is not None
            await fill(new, 200)
            world.heal()
            await world.pass_time(0.2)
            world.wake("a")
            answers = await asyncio.gather(*writing)
            assert isinstance(await reading, KeyValue)
            truth = {item.key for item in await new.range(b"")}
            for number, answer in enumerate(answers):
                if isinstance(answer, KeyValue):  # it reached the new leader in time
                    assert b"lost%d" % number in truth
                else:
                    assert isinstance(answer, OutcomeUnknown | NoQuorum)
            assert told[-1] == world.name_of(new) == old.status().leader
            assert not old.leads()
            await world.until(old.session.valid)
            assert len(old._writes) == len(old._barriers) == 0 and not old._replica._reads._open

    run_virtual(main())


def test_a_snapshot_that_ends_a_leadership_is_told_like_any_other_end() -> None:
    """One message can depose a leader and replace its state. Its readers and subscribers must be notified."""

    async def main() -> None:
        async with World(snapshot_after_bytes=SMALL) as world:
            old = await world.led_by("a")
            told: list[str | None] = []
            old.subscribe_leader(told.append)
            world.sleep_node("a")
            await world.until(lambda: world["b"].leads() or world["c"].leads())
            name = "b" if world["b"].leads() else "c"
            new = world[name]
            await fill(new, 100)
            reading = asyncio.ensure_future(old.get(b"fill/1", timeout_s=20.0))
            await turns(5)
            assert old.leads() and len(old._replica._reads._open) == 1  # it knows nothing of this yet
            raft = new._replica.raft
            snapshot = raft.snapshot
            assert snapshot is not None
            chunk = SnapshotChunk(raft.term, 1, snapshot.meta, 0, snapshot.data)
            old.receive(name, StoreChannel.RAFT, world.raft_payload(name, world.name_of(old), chunk))
            await turns(20)
            assert told == [name] and not old._replica._reads._open
            world.clocks["a"].resume()  # for its disk; it still receives nothing
            await world.until(lambda: old._replica.machine.applied_index == snapshot.meta.index)
            world.wake("a")
            assert await reading == await new.get(b"fill/1")

    run_virtual(main())


def test_a_node_whose_disk_is_slow_with_a_snapshot_still_answers_its_leader() -> None:
    """With the third node gone, the leader depends on this one. If this one is silent, the leader has to step down."""

    async def main() -> None:
        async with World(snapshot_after_bytes=SMALL) as world:
            leader = await world.led_by("a")
            world.isolate("b")
            await fill(leader, 200)
            term = leader.status().term
            frozen = world.disk("b")
            frozen.freeze()
            world.heal()
            await world.until(lambda: world["b"]._replica._installing)
            world.isolate("c")
            await world.pass_time(6 * world.timing.election_s)
            assert leader.leads() and leader.status().term == term
            assert world["b"]._replica._installing
            frozen.thaw()
            await put(leader, b"after")
            assert await world["b"].get(b"after") is not None

    run_virtual(main())


def test_a_snapshot_that_is_no_state_is_refused_and_the_node_goes_on() -> None:
    async def main() -> None:
        async with World(snapshot_after_bytes=SMALL) as world:
            leader = await world.led_by("a")
            await fill(leader, 10)
            raft, data = leader._replica.raft, b"nonsense with a right checksum"
            meta = SnapshotMeta(
                raft.last_index + 50,
                raft.term,
                raft.configuration,
                crc32c.crc32c(data),
                len(data),
            )
            refused = list[SnapshotReply]()

            def listen(source: str, target: str, lane: StoreChannel, payload: bytes) -> bool:
                message = raft_message(payload) if lane is StoreChannel.RAFT else None
                if source == "b" and isinstance(message, SnapshotReply):
                    refused.append(message)
                return False

            world.hold = listen
            chunk = SnapshotChunk(raft.term, 1, meta, 0, data)
            world["b"].receive("a", StoreChannel.RAFT, world.raft_payload("a", "b", chunk))
            await world.until(lambda: refused)
            assert refused == [SnapshotReply(raft.term, 1, False, meta.index, 0)]
            await put(world["b"], b"after")
            assert (await world["b"].get(b"after")) is not None

    run_virtual(main())


def test_a_session_that_ended_in_what_a_snapshot_skipped_is_lost_before_anything_else_is_told() -> None:
    async def main() -> None:
        async with World(snapshot_after_bytes=SMALL) as world:
            leader = await world.led_by("a")
            store, session = world["b"], world["b"].session.id
            await put(store, b"owned", b"", session)
            await world.until(lambda: store.peek(b"owned").value is not None)
            believed: list[int] = []
            store.watch(b"", lambda events: believed.append(store.session.id))
            shown: list[int] = []
            store.watch(b"", lambda events: shown.append(store.status().revision))
            world.hold = lambda source, target, lane, payload: target == "b" and lane is StoreChannel.RAFT
            await world.pass_time(1.2 * world.timing.election_s)  # then the log is no longer kept for b
            deadline = world.clocks["a"].monotonic() + 1.0
            await leader.write(commands.encode(commands.CloseSession(session)), deadline)
            while leader._replica.raft.first_index <= 20:
                await asyncio.gather(*[put(leader, b"%d" % number, bytes(100)) for number in range(20)])
            assert store.session.id == session  # it cannot know yet
            world.hold = None
            await world.until(lambda: believed)
            assert snapshots(world, "b") and session not in believed
            assert shown[0] < store.status().revision, "the first watch was notified when all had been"
            assert (await store.get(b"owned")) is None

    run_virtual(main())


def empty_state(voters: set[str], term: int) -> SnapshotChunk:
    """The snapshot of a store without keys, as a leader would send it."""
    machine = StoreMachine()
    machine.apply(1000, b"")
    data = machine.snapshot()
    meta = SnapshotMeta(1000, term, Configuration(frozenset(voters)), crc32c.crc32c(data), len(data))
    return SnapshotChunk(term, 1, meta, 0, data)


def test_a_snapshot_with_a_member_that_is_no_node_is_refused() -> None:
    async def main() -> None:
        async with World() as world:
            leader = await world.led_by("a")
            await put(leader, b"k")
            raft = leader._replica.raft
            for stranger in ("x", "x/", "x/12", "/" + "0" * 32, "x/" + "g" * 32):
                chunk = empty_state({*raft.configuration.voters, stranger}, raft.term + 1)
                with pytest.raises(DecodeError, match="is not the id of a node"):
                    leader.receive("b", StoreChannel.RAFT, world.raft_payload("b", "a", chunk))
                entry = encode_configuration(chunk.meta.configuration)
                append = AppendRequest(raft.term + 1, 1, 0, 0, 0, EntryBatch(1, (TermRun(1, 1),), [entry]))
                with pytest.raises(DecodeError, match="is not the id of a node"):
                    leader.receive("b", StoreChannel.RAFT, world.raft_payload("b", "a", append))
            assert await leader.get(b"k")

    run_virtual(main())


def test_a_state_that_is_replaced_by_a_leader_outside_of_the_known_members_is_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        async with World() as world:
            await put(await world.led_by("a"), b"k")
            store = world["b"]
            await world.until(lambda: store.peek(b"k").value)
            raft = store._replica.raft
            chunk = empty_state(set(raft.configuration.voters), raft.term + 1)
            payload = bytearray(world.raft_payload("c", "b", chunk))
            payload[ID_BYTES : 2 * ID_BYTES] = bytes(ID_BYTES)  # the sender's data directory is unknown
            store.receive("c", StoreChannel.RAFT, bytes(payload))
            await world.until(lambda: store.peek(b"k").value is None)
            assert "c leads the cluster, but this node does not know it as a member" in caplog.text
            assert "1 keys before, 0 now" in caplog.text

    run_virtual(main())


@pytest.mark.parametrize("seed", range(8))
def test_entries_that_come_right_behind_a_snapshot_are_durable_before_they_are_acknowledged(
    seed: int,
) -> None:
    """The entries arrive while the snapshot is being saved. The power fails after the acknowledgement was sent."""

    async def main() -> None:
        async with World(seed=seed, snapshot_after_bytes=SMALL) as world:
            leader = await world.led_by("a")
            world.isolate("b")
            await fill(leader, 100)
            raft = leader._replica.raft
            snapshot = raft.snapshot
            assert snapshot is not None
            index, term = snapshot.meta.index, raft.term
            entries = raft._journal.log.batch(index + 1, raft.last_index)
            assert len(entries) >= 1
            acknowledged: list[int] = []

            def listen(source: str, target: str, lane: StoreChannel, payload: bytes) -> bool:
                if source == "b" and lane is StoreChannel.RAFT:
                    reply = raft_message(payload)
                    if isinstance(reply, AppendReply) and reply.success:
                        acknowledged.append(reply.index)
                return False

            world.hold = listen
            world.cut.clear()
            world["b"].receive(
                "a",
                StoreChannel.RAFT,
                world.raft_payload("a", "b", SnapshotChunk(term, 1, snapshot.meta, 0, snapshot.data)),
            )
            while world["b"]._replica.raft.last_index < index:
                await turns(1)
            append = AppendRequest(term, 1, index, snapshot.meta.term, raft.commit_index, entries)
            world["b"].receive("a", StoreChannel.RAFT, world.raft_payload("a", "b", append))
            while entries.last_index not in acknowledged:
                await turns(1)
            world.isolate("b")
            world.kill("b", power_lost=world.entropy)
            await world.start("b")
            assert world["b"]._replica.raft.last_index >= entries.last_index

    run_virtual(main())


def test_the_log_in_memory_stays_small_however_large_its_entries_are() -> None:
    async def main() -> None:
        async with World(snapshot_after_bytes=200_000) as world:
            leader = await world.led_by("a")
            for number in range(100):
                await put(leader, b"big%d" % (number % 3), bytes(30_000))
            await world.pass_time(0.5)
            for store in world.stores:
                raft = store._replica.raft
                held = raft._journal.log.size_bytes(raft.first_index, raft.last_index)
                assert held < 700_000, held
            assert len(snapshots(world, "a")) <= 2

    run_virtual(main())


def test_a_restart_goes_on_from_the_snapshot_and_the_log_behind_it() -> None:
    async def main() -> None:
        async with World(snapshot_after_bytes=SMALL) as world:
            leader = await world.led_by("a")
            await fill(leader, 130)
            truth = await leader.range(b"")
            for name in "abc":
                world.kill(name, power_lost=world.entropy)
            await world.start()
            await world.ready()
            for store in world.stores:
                assert await store.range(b"") == truth
                store._replica.machine.check()
            assert len({store._replica.machine.snapshot() for store in world.stores}) == 1

    run_virtual(main())


@pytest.mark.long
def test_a_long_log_is_applied_in_slices_between_which_the_node_lives() -> None:
    async def main() -> None:
        async with World("a") as world:
            store = await world.ready()
            await asyncio.gather(*[store.txn([], [Put(b"k", b"")]) for _ in range(5000)])
            world.kill("a")
            await world.start("a")
            store, slices = world["a"], list[int]()
            told = store.on_applied

            def on_applied(applied: Sequence[Applied]) -> None:
                slices.append(len(applied))
                told(applied)

            store.on_applied = on_applied  # type: ignore[method-assign]
            item = await store.get(b"k")
            assert item is not None and item.version == 5000
            assert sum(slices) >= 5000 and max(slices) <= 500

    run_virtual(main())


def test_entries_that_take_long_to_apply_leave_time_to_others() -> None:
    async def main() -> None:
        clock, in_turn, failures = ManualClock(), [0], list[Exception]()

        class Slow(StoreMachine):
            def apply(self, index: int, command: bytes) -> Outcome:
                clock.skip(SLICE_S / 5)
                in_turn[-1] += 1
                return super().apply(index, command)

        applier = Applier(clock, Slow(), lambda _: None, lambda _: None, failures.append)
        applier.take(EntryBatch(1, (TermRun(1, 60), TermRun(2, 40)), [b""] * 100))
        while sum(in_turn) < 100:
            await turns(1)
            in_turn.append(0)
        assert max(in_turn) in (5, 6) and not failures

    run_virtual(main())
