"""Voters are nodes with their data directories: new clusters, and directories that were lost."""

import logging
from copy import deepcopy

import pytest

from quorate.consensus import NoQuorum, StoreChannel, StoreStopped
from quorate.consensus.engines.client import protocol
from quorate.consensus.engines.client.protocol import (
    AskLinked,
    AskVoters,
    Follow,
    KnownVoters,
    Linked,
    LogPart,
)
from quorate.consensus.raft.messages import Heartbeat
from quorate.core import DecodeError, pack
from quorate.jepsen_like.simulation.disk import SimDisk

from .virtual import run_virtual
from .world import World, outcome_of, put


def test_acknowledged_writes_survive_the_loss_of_a_directory() -> None:
    """b lacks some writes, c returns with an empty directory, and a is down. So b and c must not continue without a."""

    async def main() -> None:
        async with World() as world:
            await world.led_by("a")
            world.kill("b")
            for number in range(5):
                await put(world["a"], b"k%d" % number)
            world.kill("c")
            world.lose_directory("c")
            world.kill("a")
            await world.start("b", "c")
            await world.pass_time(10.0)
            assert world.leader() is None
            assert isinstance(await outcome_of(put(world["b"], b"new")), NoQuorum)
            await world.start("a")
            await world.ready()
            for store in world.stores:
                assert [item.key for item in await store.range(b"k")] == [b"k%d" % n for n in range(5)]

    run_virtual(main())


def test_a_node_with_an_empty_directory_is_filled_and_votes_again() -> None:
    """The leader stays. Then the third node stops, and the new one is needed for the majority."""

    async def main() -> None:
        async with World(snapshot_after_bytes=2000) as world:
            leader = await world.led_by("a")
            for number in range(60):
                await put(leader, b"k%d" % (number % 7), bytes(100))
            world.kill("c")
            world.lose_directory("c")
            await world.start("c")
            await world.ready()
            assert world.leader() is leader
            await world.until(lambda: world["c"].status().role == "follower")
            assert len(await world["c"].range(b"k")) == 7
            world.kill("b")
            await put(leader, b"last")
            world.kill("a")
            await world.start("b")
            await world.ready()
            assert await world["b"].get(b"last") is not None

    run_virtual(main())


def test_every_directory_can_be_replaced_one_after_the_other() -> None:
    async def main() -> None:
        async with World("abcde") as world:
            await put(await world.ready(), b"kept")
            for name in "abcde":
                world.kill(name)
                world.lose_directory(name)
                await world.start(name)
                await world.ready()
                await world.until(lambda name=name: world[name].status().role in ("follower", "leader"))  # type: ignore[misc]
                assert await world[name].get(b"kept") is not None

    run_virtual(main())


def test_a_new_cluster_waits_for_all_of_its_voters() -> None:
    async def main() -> None:
        world = World()
        await world.start("a", "b")
        await world.pass_time(20.0)
        assert world.leader() is None
        assert world["b"].status().role == "learner"
        assert "first start needs all voters" in (world["b"].why_no_majority() or "")
        await world.start("c")
        await world.ready()
        assert world["b"].why_no_majority() is None
        await world.stop()

    run_virtual(main())


def test_a_voter_knows_that_the_directories_of_the_others_are_new() -> None:
    async def main() -> None:
        async with World() as world:
            await world.led_by("a")
            for name in "bc":
                world.kill(name)
                world.lose_directory(name)
            await world.start("b", "c")
            await world.pass_time(20.0)
            assert "directories of b, c are new" in (world["a"].why_no_majority() or "")

    run_virtual(main())


def test_a_directory_that_was_admitted_is_not_called_new_after_the_loss_of_the_majority() -> None:
    async def main() -> None:
        async with World() as world:
            await world.led_by("a")
            world.kill("b")
            world.lose_directory("b")
            await world.start("b")
            await world.ready()
            await world.until(lambda: world["b"].status().role == "follower")
            world.kill("b")
            world.kill("c")
            await world.pass_time(20.0)
            assert world["a"].why_no_majority() is None

    run_virtual(main())


def test_a_node_with_a_new_directory_is_told_what_it_waits_for(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with World() as world:
            await world.led_by("a")
            world.kill("a")
            world.kill("c")
            world.lose_directory("c")
            await world.start("c")
            await world.pass_time(5.0)
            assert any("c has a new data directory" in record.message for record in caplog.records)
            assert world["c"].status().role == "learner"
            await world.start("a")
            await world.ready()
            assert any("c has come back with another data directory" in r.message for r in caplog.records)
            await world.until(lambda: world["c"].status().role == "follower")
            await world.pass_time(1.0)
            assert len([r for r in caplog.records if "c has its vote back" in r.message]) == 1

    caplog.set_level(logging.WARNING)
    run_virtual(main())


def test_a_node_is_a_learner_until_its_admission_is_committed() -> None:
    """Operators replace the next directory when the last node is no longer a learner."""

    async def main() -> None:
        async with World() as world:
            await world.led_by("a")
            world.kill("c")
            world.lose_directory("c")
            await world.start("c")
            await world.until(lambda: world["a"]._replica.raft.configuration.outgoing)
            world.hold = lambda source, target, lane, payload: source == "b"  # it agrees to nothing
            await world.until(lambda: world["c"]._replica.raft.configuration.outgoing)
            assert world["c"].status().role == "learner"
            rows = [(member.node, member.role) for member in world["a"].members()]
            assert rows == [("a", "leader"), ("b", "voter"), ("c", "learner")]
            world.cut = {("a", "c"), ("c", "a")}
            world["c"].peer_down("a")
            await world.pass_time(0.001)
            assert world["c"].status().leader is None and world["c"].status().role == "learner"
            world.heal()
            world.hold = None
            await world.until(lambda: world["c"].status().role == "follower")
            assert not world["c"]._replica.raft.configuration.outgoing

    run_virtual(main())


def test_one_start_on_an_empty_directory_does_not_stop_the_cluster() -> None:
    """b's own directory was not mounted, once, while the disk of c was failing. With it, a and b are a majority."""

    async def main() -> None:
        async with World() as world:
            await put(await world.led_by("a"), b"kept")
            world.disk("c").freeze()
            world.kill("b")
            own = world.members["b"].disk
            world.lose_directory("b")
            await world.pass_time(0.3)
            await world.start("b")
            await world.pass_time(2.0)
            world.kill("b")
            world.members["b"].disk = own
            world.kill("c")
            await world.start("b")
            assert await (await world.ready()).get(b"kept") is not None

    run_virtual(main())


@pytest.mark.long
def test_a_node_stops_when_the_others_have_lost_what_it_has_committed(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """An old copy of c's directory is restored while a, which has seen later entries, is cut off."""

    async def main() -> None:
        async with World() as world:
            await put(await world.led_by("a"), b"old")
            await world.pass_time(0.5)
            world.kill("c")
            copy = SimDisk("copy", clock=world.clocks["c"])
            copy._medium.root = deepcopy(world.disk("c")._medium.root)
            await world.start("c")
            world.kill("b")
            for number in range(5):
                await put(world["a"], b"lost%d" % number)
            world.isolate("a")
            world.kill("c")
            world.members["c"].disk = copy
            await world.start("b", "c")
            await world.until(lambda: world["b"].leads() or world["c"].leads())
            await put(world["b"], b"new")
            world.heal()
            await world.until(lambda: world["a"].status().role == "stopped")
            with pytest.raises(StoreStopped, match="has lost writes that this node has seen committed"):
                await world["a"].get(b"old")
            assert world["b"].status().role != "stopped" != world["c"].status().role

    caplog.set_level(logging.CRITICAL)
    run_virtual(main())


def test_a_node_that_was_emptied_is_not_told_that_the_cluster_has_not_begun(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        async with World() as world:
            await world.led_by("a")
            world.kill("a")
            world.kill("b")
            world.lose_directory("a")
            await world.start("a")
            await world.pass_time(20.0)
            assert "knows it with another data directory" in (world["a"].why_no_majority() or "")
            assert len([r for r in caplog.records if "a has a new data directory" in r.message]) == 1
            await world.start("b")
            await world.ready()

    caplog.set_level(logging.WARNING)
    run_virtual(main())


def test_a_cluster_that_nobody_heard_of_never_passes_for_the_one_that_was_founded_after_it(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The founder dies with its directory before any node has its log, and founds again. Then that directory is back."""

    async def main() -> None:
        world = World()
        world.hold = lambda source, target, lane, payload: source == "a" and lane is StoreChannel.RAFT
        await world.start()
        await world.until(lambda: world["a"]._replica.raft.configuration.voters)
        await world.pass_time(0.01)
        world.kill("a")
        first = world.members["a"].disk
        world.hold = None
        world.lose_directory("a")
        await world.start("a")
        await world.until(lambda: world["a"]._replica.raft.configuration.voters)
        world.kill("b")  # before the log has reached it
        await world.until(world.leader)
        leader = world.leader()
        assert leader is not None
        await put(leader, b"kept")
        world.kill("c")
        world.kill("a")
        world.members["a"].disk = first
        await world.start("a", "b")
        await world.pass_time(10.0)
        assert world.leader() is None
        assert any("belong to different clusters" in record.message for record in caplog.records)
        await world.start("c")
        await world.until(world.leader)
        assert await world["b"].get(b"kept") is not None
        await world.stop()

    caplog.set_level(logging.WARNING)
    run_virtual(main())


def test_a_message_for_the_directory_of_before_is_dropped() -> None:
    async def main() -> None:
        async with World() as world:
            leader = await world.led_by("a")
            raft = leader._replica.raft
            old = world.dir_id("c")
            kept: list[bytes] = []

            def keep(source: str, target: str, lane: StoreChannel, payload: bytes) -> bool:
                if (source, target, lane) == ("a", "c", StoreChannel.RAFT):
                    kept.append(payload)
                    return True
                return False

            world.hold = keep
            await put(leader, b"k")
            await world.until(lambda: kept)
            world.hold = None
            world.kill("c")
            world.lose_directory("c")
            await world.start("c")
            assert world.dir_id("c") != old
            for payload in kept:
                world["c"].receive("a", StoreChannel.RAFT, payload)
            assert world["c"]._replica.raft.last_index == 0 and raft.leader == raft.id

    run_virtual(main())


@pytest.mark.parametrize(
    "payload",
    [
        [7, 1, bytes(16)],
        [7, 1, b"short", b"", b"", [], False],
        [7, 1, bytes(16), b"short", b"", [], False],
        [7, 1, bytes(16), b"", "text", [], False],
        [7, 1, bytes(16), b"", b"", [1], False],
        [10, 1, 2],
        [11, 1, "a", 1],
        [12, 1, -1, 0, 0, False],
        [13, 0, "a", [6, 1, 0, 0, 0]],
        [13, 0, "a", [5, 0]],
        [8, 1, bytes(16), b""],
        [8, 1, bytes(16), b"", [1]],
        [8, 1, bytes(16), b"", "ab"],
        [8, -1, bytes(16), b"", []],
    ],
)
def test_malformed_questions_and_answers_about_voters_are_refused(payload: list[object]) -> None:
    with pytest.raises(DecodeError):
        protocol.decode(pack(payload))


def test_questions_and_answers_about_voters_read_back() -> None:
    for message in (
        AskVoters(3, bytes(16), b"", b"c" * 16, ("a", "b"), True),
        KnownVoters(3, bytes(16), b"c" * 16, ("a/00", "b/01")),
        AskLinked(4, "a"),
        Linked(4, "a", True),
        Follow(4, 5, 6, 7, True),
        LogPart(0, "a", Heartbeat(1, 0, 5)),
    ):
        assert protocol.decode(protocol.encode(message)) == message
