"""The raft engine on disks that fail, fill up, stall or lose data. The node stops, the others continue."""

import asyncio
import errno

import pytest

from quorate.consensus import (
    DataDir,
    DataDirInUse,
    DiskFailed,
    LogCorrupt,
    OutcomeUnknown,
    Put,
    RaftStore,
    StoreChannel,
    Timing,
    TxnResult,
    VoterPlan,
    open_data_dir,
)
from quorate.consensus.engines.pysyncobj.core import PySyncObjCore
from quorate.consensus.engines.pysyncobj.library import require_library
from quorate.consensus.engines.raft.recovery import RaftStoreConfig
from quorate.consensus.raft import Core, Raft
from quorate.core import SYNC_LIMIT_S, ConfigError, DataDirError
from quorate.jepsen_like.simulation.disk import Operation, SimDisk
from tests.support import SeededEntropy

from .virtual import VirtualClock, run_virtual
from .world import World, outcome_of, put


async def count(store: RaftStore) -> TxnResult:
    return await store.txn([], [Put(b"n", bytes(100))], timeout_s=20.0)


def break_disk(disk: SimDisk, how: str) -> None:
    match how:
        case "full":
            disk.set_capacity(sum(len(disk.content(path)) for path in disk.files()) + 40)
        case "no append":
            disk.fail("append", error=errno.EIO)
        case "no sync":
            disk.fail("sync", error=errno.EIO)
        case "no snapshot":
            disk.fail("append", lambda path: "snapshots/" in path, error=errno.ENOSPC)
        case "no sync of snapshots":
            disk.fail("sync", lambda path: "snapshots" in path, error=errno.EIO)


def test_a_node_whose_data_directory_is_deleted_ends_and_says_what_to_do() -> None:
    async def main() -> None:
        async with World() as world:
            leader, failures = await world.led_by("a"), list[Exception]()
            world["b"].subscribe_failure(failures.append)
            world.disk("b").delete()
            await world.until(lambda: failures)
            assert type(failures[0]) is DiskFailed
            assert "was deleted while this node was using it" in str(failures[0])
            await put(leader, b"k")
            await world.stop("b")
            await world.start("b")  # with a new directory
            await world.until(lambda: world["b"].session.valid() and world["b"]._voters.votes())

    run_virtual(main())


@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("how", ["full", "no append", "no sync", "no snapshot", "no sync of snapshots"])
def test_a_node_whose_disk_fails_ends_and_the_others_go_on(how: str, role: str) -> None:
    async def main() -> None:
        async with World(snapshot_after_bytes=5000) as world:
            await world.led_by("a")
            name = "a" if role == "leader" else "b"
            store, failures = world[name], list[Exception]()
            store.subscribe_failure(failures.append)
            told: list[bool] = []
            store.session.subscribe(lambda session, opened: told.append(opened))
            done = [await count(world["c"]) for _ in range(10)]
            break_disk(world.disk(name), how)
            answers: list[TxnResult | Exception] = []

            async def work(on: RaftStore) -> None:
                answers.extend([await outcome_of(count(on)) for _ in range(60)])

            await asyncio.gather(work(store), work(world["c"]))
            await world.until(lambda: failures)
            assert [type(failure) for failure in failures] == [DiskFailed]
            assert told == [False] and not store.session.valid() and not store.leads()
            status = store.status()
            assert (status.role, status.leader) == ("stopped", None)
            done += [answer for answer in answers if isinstance(answer, TxnResult)]
            errors = [answer for answer in answers if isinstance(answer, Exception)]
            assert {type(error) for error in errors} <= {DiskFailed, OutcomeUnknown}
            unknown = sum(isinstance(error, OutcomeUnknown) for error in errors)
            assert len(answers) == 120 and unknown <= 2
            item = await world["c"].get(b"n")
            assert item is not None and len(done) <= item.version <= len(done) + unknown
            versions = [result.results[0].version for result in done if result.results[0]]
            assert len(set(versions)) == len(versions)
            # Once the disk is repaired, it starts again and knows everything.
            await world.stop(name)
            world.disk(name).mend()
            world.disk(name).set_capacity(None)
            world.members[name].disk = world.disk(name).crash(world.entropy)
            await world.start(name)
            assert await world[name].get(b"n") == item

    run_virtual(main())


@pytest.mark.parametrize("seed", range(5))
def test_what_a_failed_sync_left_in_the_kernels_memory_is_not_taken_for_durable_later(seed: int) -> None:
    """After a failed write, the kernel marks the page as clean. The process starts again on the same kernel, reads its
    log from there, and continues. Then the power fails."""

    async def main() -> None:
        async with World(seed=seed) as world:
            await world.led_by("a")
            store = world["b"]
            fault = world.disk("b").fail("sync", lambda path: "log/" in path)
            for _ in range(5):
                await outcome_of(count(world["a"]))
            await world.until(lambda: store.status().role == "stopped")
            world.kill("b")
            world.disk("b").mend(fault)
            await world.start("b")
            for _ in range(5):
                await count(world["b"])
            world.kill("b", power_lost=world.entropy)
            world.kill("a", power_lost=world.entropy)
            await world.start("b")
            item = await world["b"].get(b"n")
            assert item is not None and item.version >= 10

    run_virtual(main())


@pytest.mark.long
def test_a_power_cut_of_all_nodes_loses_nothing_that_was_acknowledged() -> None:
    async def main() -> None:
        async with World(snapshot_after_bytes=4000) as world:
            done = 0
            for round_ in range(12):
                await world.ready()
                answers: list[object] = []

                async def work(store: RaftStore, answers: list[object] = answers) -> None:
                    while True:
                        answers.append(await outcome_of(count(store)))

                working = [asyncio.ensure_future(work(store)) for store in world.stores for _ in range(3)]
                await world.pass_time(0.05 + 0.1 * world.entropy.random())
                done += sum(isinstance(answer, TxnResult) for answer in answers)
                for name in "abc":
                    world.kill(name, power_lost=world.entropy)
                for task in working:
                    task.cancel()
                await asyncio.gather(*working, return_exceptions=True)
                await world.start()
                item = await world["abc"[round_ % 3]].get(b"n")
                assert item is not None and item.version >= done
                done = item.version  # those in flight may have been applied as well

    run_virtual(main())


@pytest.mark.parametrize("core", [Raft, PySyncObjCore])
def test_a_node_whose_log_was_cut_does_not_help_to_elect_a_leader_that_lacks_a_write(
    core: type[Core],
) -> None:
    """Only a and b have the write. The log of b loses it, and a is down."""

    if core is PySyncObjCore:
        require_library()  # it cannot be imported in simulated time

    async def main() -> None:
        world = World()
        world.core = core
        async with world:
            a = world.name_of(await world.ready())
            b, c = sorted(set("abc") - {a})
            world.isolate(c)
            path = "log/" + world.disk(b).list("log")[-1]
            before_bytes = len(world.disk(b).content(path))
            item = await put(world[a], b"k")
            world.kill(b)
            world.kill(a)
            world.disk(b).open(path).truncate(before_bytes)
            world.heal()
            with pytest.raises(LogCorrupt, match="Move the directory away"):
                await world.start(b)
            world.lose_directory(b)
            await world.start(b)
            await world.pass_time(5.0)
            assert world.leader() is None
            await world.start(a)
            await world.until(lambda: world[c].peek(b"k").value == item)
            if core is Raft:  # the other one cannot admit a new directory
                await world.until(lambda: world[b].peek(b"k").value == item and world[b]._voters.votes())

    run_virtual(main())


def test_a_follower_that_comes_back_with_less_than_it_has_acknowledged_is_filled_again() -> None:
    """It cannot notice that itself if the record of the log's end is cut, too."""

    async def main() -> None:
        async with World() as world:
            leader = await world.led_by("a")
            sizes = {path: len(world.disk("b").content(path)) for path in world.disk("b").files()}
            item = await put(leader, b"k")
            await world.until(lambda: world["b"].peek(b"k").value)
            world.kill("b")
            for path, size_bytes in sizes.items():
                world.disk("b").open(path).truncate(size_bytes)
            await world.start("b")
            await world.until(lambda: world["b"].peek(b"k").value == item)
            assert world.leader() is leader

    run_virtual(main())


def test_a_follower_whose_disk_stalls_holds_up_nobody() -> None:
    async def main() -> None:
        async with World() as world:
            leader = await world.led_by("a")
            world.disk("b").freeze()
            for _ in range(50):
                await count(leader)
            assert world["b"].session.valid()
            waiting = asyncio.ensure_future(count(world["b"]))
            await world.pass_time(1.0)
            world.disk("b").thaw()
            assert (await waiting).results[0] is not None

    run_virtual(main())


@pytest.mark.long
def test_a_node_whose_disk_hangs_gives_its_names_up_until_the_disk_answers(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        async with World() as world:
            await world.led_by("a")
            store, failures = world["b"], list[Exception]()
            store.subscribe_failure(failures.append)
            session = store.session.id
            await put(store, b"name", b"b", session)
            world.disk("b").freeze()
            await put(world["c"], b"more")
            await world.until(lambda: not store.session.valid())
            await world.until(lambda: world["c"].peek(b"name").value is None)
            await world.pass_time(10.0)
            assert not store.session.valid()
            assert [info.holder for info in await world["c"].sessions()] == ["a", "c"]
            assert sum("the disk does not respond" in message for message in caplog.messages) == 1
            world.disk("b").thaw()
            await world.until(store.session.valid)
            assert store.session.id > session and not failures
            await put(store, b"name", b"b", store.session.id)

    run_virtual(main())


def test_a_disk_that_hangs_while_it_saves_a_snapshot_from_the_leader_is_noticed() -> None:
    async def main() -> None:
        async with World(snapshot_after_bytes=2000) as world:
            await world.led_by("a")
            store = world["c"]
            world.hold = lambda source, target, lane, payload: target == "c" and lane is StoreChannel.RAFT
            for number in range(60):
                await put(world["a"], b"k%d" % (number % 5), bytes(200))
            world.disk("c").freeze()
            world.hold = None
            await world.until(lambda: store._replica._installing)
            await world.until(lambda: not store.session.valid(), within_s=3.0)
            world.disk("c").thaw()
            await world.until(store.session.valid)

    run_virtual(main())


@pytest.mark.long
def test_a_node_whose_disk_does_not_come_back_ends_and_can_be_closed() -> None:
    async def main() -> None:
        async with World() as world:
            await world.led_by("a")
            failures = list[Exception]()
            world["b"].subscribe_failure(failures.append)
            world.disk("b").freeze()
            await put(world["c"], b"more")
            await world.until(lambda: failures, within_s=2 * SYNC_LIMIT_S)
            assert isinstance(failures[0], DiskFailed) and "has not answered for 30 s" in str(failures[0])
            await world.stop("b")
            world.disk("b").thaw()
            await world.start("b")
            assert await world["b"].get(b"more") is not None

    run_virtual(main())


@pytest.mark.long
def test_a_node_that_was_paused_does_not_take_its_disk_for_a_hanging_one() -> None:
    async def main() -> None:
        async with World() as world:
            await world.led_by("a")
            failures = list[Exception]()
            world["b"].subscribe_failure(failures.append)
            world.disk("b").freeze()
            await put(world["c"], b"more")
            await world.until(lambda: world.disk("b").frozen_syncs())
            world.sleep_node("b")
            await world.pass_time(2 * SYNC_LIMIT_S)
            world.disk("b").thaw()
            world.wake("b")
            await world.until(world["b"].session.valid)
            assert not failures

    run_virtual(main())


def test_while_the_leaders_disk_hangs_another_node_takes_over_and_frees_the_names_of_dead_nodes() -> None:
    async def main() -> None:
        async with World("abcde") as world:
            await world.led_by("a")
            world.disk("a").freeze()
            world.kill("b")
            await world.start("b")
            await world.until(world["b"].session.valid)  # a session whose opening the leader has not applied
            await put(world["b"], b"name", b"b", world["b"].session.id)
            await world.until(lambda: world["c"].peek(b"name").value)
            world.kill("b")
            await world.until(lambda: world["c"].peek(b"name").value is None)

    run_virtual(main())


def test_with_the_disks_of_a_majority_stalled_nothing_is_acknowledged() -> None:
    async def main() -> None:
        async with World() as world:
            leader = await world.led_by("a")
            world.disk("a").freeze()
            world.disk("b").freeze()
            answers = [asyncio.ensure_future(outcome_of(put(leader, b"k%d" % n))) for n in range(5)]
            await world.pass_time(1.0)
            assert not any(answer.done() for answer in answers)
            world.kill("a", power_lost=world.entropy)
            world.disk("b").thaw()
            await world.start("a")
            await world.ready()
            for number, answer in enumerate(await asyncio.gather(*answers)):
                assert isinstance(answer, OutcomeUnknown)
                await world["c"].get(b"k%d" % number)

    run_virtual(main())


@pytest.mark.parametrize("operation", ["append", "sync", "read"])
def test_a_disk_that_refuses_at_the_start_is_named_and_nothing_stays_open(operation: Operation) -> None:
    async def main() -> None:
        async with World(snapshot_after_bytes=2000) as world:
            leader = await world.led_by("a")
            for _ in range(60):
                await count(leader)
            world.kill("b")
            disk = world.disk("b")
            for path in ["log/", "snapshots/"]:
                if operation == "append" and path == "snapshots/":
                    continue  # nothing is written there during a start
                disk.fail(operation, lambda where, path=path: path in where or where == path[:-1])  # type: ignore[misc]
                with pytest.raises(DataDirError) as refused:
                    await world.start("b")
                assert "b:/" in str(refused.value)
                disk.mend()
            await world.start("b")  # the lock was released each time
            assert await world["b"].get(b"n") is not None

    run_virtual(main())


async def open_alone(
    disk: SimDisk, voters: set[str], timing: Timing | None = None
) -> tuple[DataDir, RaftStore]:
    class Nowhere:
        def send(self, peer: str, channel: object, payload: bytes) -> bool:
            return False

        def linked(self) -> list[str]:
            return []

        def elsewhere(self) -> dict[str, bytes]:
            return {}

        def keep_linked(self, nodes: object) -> None:
            pass

        def joined(self, cluster_id: bytes) -> None:
            pass

    data_dir = await open_data_dir(disk, "a", token=SeededEntropy().token)
    try:
        store = await RaftStore.open(
            name="a",
            data_dir=data_dir,
            clock=VirtualClock(),
            entropy=SeededEntropy(),
            transport=Nowhere(),
            config=RaftStoreConfig(VoterPlan.listed(voters), timing or Timing.local(), 1000),
        )
    except BaseException:
        data_dir.close()
        raise
    return data_dir, store


def test_settings_that_cannot_work_are_refused_before_anything_is_touched() -> None:
    async def main() -> None:
        disk = SimDisk("a")
        with pytest.raises(ConfigError, match="not among the founders"):
            await open_alone(disk, {"b", "c"})
        with pytest.raises(ConfigError, match="times"):
            await open_alone(disk, {"a"}, Timing(heartbeat_s=1.0, election_s=0.5))
        assert not [path for path in disk.files() if path.startswith("log/")]

    run_virtual(main())


def test_the_voters_in_the_log_count_and_not_those_of_the_settings() -> None:
    """Otherwise, two sets of voters could both believe that they are the cluster."""

    async def main() -> None:
        disk = SimDisk("a")
        data_dir, store = await open_alone(disk, {"a"})
        for _ in range(40):
            await count(store)
        await store.close()
        data_dir.close()
        data_dir, store = await open_alone(disk, {"a", "b", "c"})
        await count(store)
        assert store.status().voters == ("a",)
        with pytest.raises(DataDirInUse):
            await open_data_dir(disk, "a", token=SeededEntropy().token)
        await store.close()
        data_dir.close()

    run_virtual(main())


def test_a_snapshot_of_another_version_is_refused_and_nothing_stays_open(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        disk = SimDisk("a")
        data_dir, store = await open_alone(disk, {"a"})
        for _ in range(40):
            await count(store)
        await store.close()
        data_dir.close()
        monkeypatch.setattr("quorate.consensus.state.snapshot.FORMAT", 2)
        with pytest.raises(LogCorrupt, match="format 1"):
            await open_alone(disk, {"a"})
        monkeypatch.undo()
        data_dir, store = await open_alone(disk, {"a"})
        item = await store.get(b"n")
        assert item is not None and item.version == 40
        await store.close()
        data_dir.close()

    run_virtual(main())


@pytest.mark.long
@pytest.mark.parametrize("snapshot_after_bytes", [2000, 10**7])
def test_a_slow_disk_costs_no_session_while_its_node_catches_up(snapshot_after_bytes: int) -> None:
    async def main() -> None:
        async with World(snapshot_after_bytes=snapshot_after_bytes) as world:
            await world.led_by("a")
            store = world["c"]
            session = store.session.id
            world.hold = lambda source, target, lane, payload: target == "c" and lane is StoreChannel.RAFT
            for _ in range(6):
                await asyncio.gather(*(put(world["a"], b"k%d" % (n % 5), bytes(200)) for n in range(10)))
            world.disk("c").latency_s = 0.75 * world.timing.session_ttl_s
            world.hold = None
            if snapshot_after_bytes == 2000:
                await world.until(lambda: store._replica._installing)
            await world.pass_time(6.0)
            assert store.session.id == session

    run_virtual(main())


@pytest.mark.long
@pytest.mark.parametrize("slow", ["all", "a follower"])
def test_slow_disks_cost_neither_the_leader_nor_a_session_while_a_segment_is_begun(slow: str) -> None:
    """That takes five syncs in a row, during which no write becomes durable."""

    async def main() -> None:
        async with World() as world:
            leader = await world.led_by("a")
            before = [(store.session.id, store.status().term) for store in world.stores]
            for name in "abc":
                world[name]._replica._storage._wal._segment_bytes = 1
                if slow == "all":
                    world.disk(name).latency_s = 1.5 * world.timing.election_s
            if slow == "a follower":
                world.disk("c").latency_s = 0.75 * world.timing.session_ttl_s
            for _ in range(3):
                await leader.txn([], [Put(b"k", b"v")], timeout_s=30)
                await world.pass_time(0.0 if slow == "all" else world.timing.session_ttl_s)
            await world.pass_time(6.0)
            assert [(store.session.id, store.status().term) for store in world.stores] == before

    run_virtual(main())


@pytest.mark.parametrize("slow", ["bc", "b"])
def test_a_leader_is_elected_although_a_vote_takes_longer_than_an_election_timeout(slow: str) -> None:
    async def main() -> None:
        async with World() as world:
            await world.led_by("a")
            for name in slow:
                world.disk(name).latency_s = 2.4 * world.timing.election_s
            world.kill("a")
            await world.until(lambda: world.leader() is not None, within_s=50 * world.timing.election_s)
            leader = world.leader()
            assert leader is not None
            await leader.txn([], [Put(b"k", b"v")], timeout_s=30)

    run_virtual(main())
