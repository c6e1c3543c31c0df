"""What operators see of the voters, and the changes that they ask for."""

import asyncio
from collections.abc import Callable

import pytest

from quorate.consensus import OutcomeUnknown, RaftStore, StoreChannel, VoterPlan
from quorate.consensus.engines.client.protocol import name_of
from quorate.consensus.engines.raft import voter_commands
from quorate.consensus.raft import Configuration, Raft
from quorate.consensus.raft.messages import AppendRequest
from quorate.core import ConfigError

from .cluster import raft_message
from .test_membership import members, until_voters, voters, with_learner, world_of
from .virtual import run_virtual
from .world import World, put

MEMBERS = Configuration(frozenset({"a/1", "b/1", "c/1"}), learners=frozenset({"d/1"}))
ALL = frozenset("abcd")


async def without_c(fault: Callable[[World, str], object]) -> tuple[World, RaftStore]:
    """The voters a, b and c, and the learner d. The leader a has noticed that this fault has hit c."""
    world = await with_learner()
    leader = await world.led_by("a")
    fault(world, "c")
    await world.pass_time(2.0)
    return world, leader


def test_a_node_gets_a_vote_or_that_of_another() -> None:
    assert voter_commands.promote(MEMBERS, "d").target == Configuration(
        frozenset({"a/1", "b/1", "c/1", "d/1"})
    )
    change = voter_commands.replace(MEMBERS, "c", "d", ALL)
    assert change.target == Configuration(frozenset({"a/1", "b/1", "d/1"}), learners=frozenset({"c/1"}))
    assert not change.lost
    change = voter_commands.replace(MEMBERS, "c", "d", ALL - {"c"})
    assert change.target == Configuration(frozenset({"a/1", "b/1", "d/1"})) and change.lost == {"c/1"}
    change = voter_commands.remove(MEMBERS, "c", ALL - {"c"})
    assert set(map(name_of, change.target.members)) == set("abd") and change.lost == {"c/1"}


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda: voter_commands.promote(MEMBERS, "a"), "votes already"),
        (lambda: voter_commands.promote(MEMBERS, "x"), "does not receive the log yet"),
        (lambda: voter_commands.demote(MEMBERS, "d", 1), "d does not vote"),
        (lambda: voter_commands.demote(MEMBERS, "c", 3), "is to have 3 voters, so c keeps its vote"),
        (lambda: voter_commands.remove(MEMBERS, "c", ALL), "is running. Stop it first"),
        (lambda: voter_commands.remove(MEMBERS, "x", ALL), "those that do are a, b, c, d"),
        (lambda: voter_commands.replace(MEMBERS, "d", "a", ALL), "d does not vote; the voters are a, b, c"),
        (lambda: voter_commands.replace(MEMBERS, "a", "b", ALL), "b votes already"),
    ],
)
def test_a_change_that_makes_no_sense_is_refused(change: object, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        change()  # type: ignore[operator]


@pytest.mark.parametrize(
    ("voting", "running", "text", "safe"),
    [
        ("abc", "abc", "all are running, and 1 may fail", True),
        ("abc", "ab", "c is not running, and the cluster stops if one more fails", True),
        ("abc", "a", "b, c are not running, which leaves no majority", False),
        ("ab", "ab", "all are running, and the cluster stops if one fails", True),
    ],
)
def test_the_consequences_are_said_before(voting: str, running: str, text: str, safe: bool) -> None:
    told, is_safe = voter_commands.consequences(Configuration(frozenset(f"{x}/1" for x in voting)), running)
    assert text in told and is_safe is safe


@pytest.mark.long
@pytest.mark.parametrize("name", "ab")
def test_a_cluster_with_a_voter_too_many_shrinks_while_all_nodes_run(name: str) -> None:
    async def main() -> None:
        world = await with_learner()
        leader = await world.led_by("a")
        with pytest.raises(ConfigError, match="is to have 3 voters"):
            await leader.change_voters("demote", [name])
        await leader.change_voters("promote", ["d"])
        assert f"{name} no longer votes" in await leader.change_voters("demote", [name])
        await world.pass_time(5.0)
        await put(world[name], b"k")
        assert voters(world) == "abcd".replace(name, "") and members(world) == "abcd"
        await world.stop()

    run_virtual(main())


def test_an_operator_changes_the_voters_of_a_running_cluster() -> None:
    async def main() -> None:
        world = await with_learner()
        leader = await world.led_by("a")
        roles = {member.node: member.role for member in leader.members()}
        assert roles == {"a": "leader", "b": "voter", "c": "voter", "d": "learner"}
        told = await leader.change_voters("replace", ["b", "d"], dry_run=True)
        assert "the voters would be a, c, d" in told and voters(world) == "abc"
        assert "d now votes in place of b" in await leader.change_voters("replace", ["b", "d"])
        assert voters(world) == "acd" and members(world) == "abcd"
        world.kill("b")
        await world.pass_time(2.0)
        with pytest.raises(ConfigError, match="b is not running, so it gets no vote"):
            await leader.change_voters("promote", ["b"])
        world.kill("c")
        await world.pass_time(2.0)
        assert "c was removed; the voters are a, d" in await leader.change_voters("remove", ["c"])
        await world.start("c")
        await until_voters(world, "acd")
        await put(await world.ready(), b"k")
        await world.stop()

    run_virtual(main())


@pytest.mark.long
def test_a_node_gets_no_vote_before_it_has_received_the_state() -> None:
    async def main() -> None:
        world = await with_learner()
        leader = await world.led_by("a")
        world.hold = lambda source, target, lane, payload: (
            target == "d" and lane is StoreChannel.RAFT and isinstance(raft_message(payload), AppendRequest)
        )
        await put(leader, b"k")
        with pytest.raises(ConfigError, match="d has not received everything yet, so nothing was changed"):
            await leader.change_voters("replace", ["c", "d"])
        assert voters(world) == "abc"
        world.hold = None
        assert "1 may fail" in await leader.change_voters("replace", ["c", "d"])
        world.kill("b")
        await put(await world.ready(), b"k")
        await world.stop()

    run_virtual(main())


def test_without_a_leader_a_node_says_whom_it_reaches() -> None:
    async def main() -> None:
        world = world_of("abc")
        await world.start("a", "b", "c")
        await until_voters(world, "abc")
        world.kill("b")
        world.kill("c")
        (a,) = world.stores
        await world.until(lambda: a.status().leader is None)
        assert [(one.node, one.role, one.running) for one in a.members()] == [
            ("a", "voter", True),
            ("b", "voter", None),
            ("c", "voter", None),
        ]
        await world.stop()

    run_virtual(main())


@pytest.mark.parametrize("replaced", [False, True])
def test_a_node_that_restarts_without_a_majority_says_who_votes(replaced: bool) -> None:
    async def main() -> None:
        world = await with_learner()
        leader = await world.led_by("a")
        if replaced:
            await leader.change_voters("replace", ["c", "d"])
        await put(leader, b"k")
        await world.pass_time(2.0)
        for name in "abcd":
            world.kill(name)
        await world.start("b")
        await world.pass_time(2.0)
        voting = "".join(one.node for one in world["b"].members() if one.role == "voter")
        assert voting == voters(world, "b") == ("abd" if replaced else "abc")
        await world.stop()

    run_virtual(main())


def test_a_new_leader_knows_that_the_one_before_is_not_running() -> None:
    async def main() -> None:
        world = world_of("abc")
        await world.start("a", "b", "c")
        await until_voters(world, "abc")
        await world.led_by("a")
        world.kill("a")
        await put(leader := await world.ready(), b"k")
        running = {one.node: one.running for one in leader.members()}
        assert running == {"a": False, "b": True, "c": True}
        await world.stop()

    run_virtual(main())


def test_a_voter_that_returns_before_its_removal_was_agreed_on_is_not_called_removed() -> None:
    async def main() -> None:
        plans = dict.fromkeys("abc", VoterPlan(frozenset("abc"), 3))
        world = world_of("abcd", plans | {"d": VoterPlan(size=3, contacts=frozenset("a"))})
        await world.start("a", "b", "c")
        leader = await world.led_by("a")
        world.kill("c")
        await world.pass_time(2.0)
        world.disk("b").freeze()
        removal = asyncio.ensure_future(leader.change_voters("remove", ["c"]))
        await world.pass_time(0.2)
        await world.start("c", "d")
        with pytest.raises(ConfigError, match="c is running"):
            await removal
        world.disk("b").thaw()
        await world.until(lambda: members(world) == "abcd")
        assert voters(world) == "abc"
        await world.stop()

    run_virtual(main())


def test_two_operators_at_the_same_time_both_get_what_they_were_told() -> None:
    async def main() -> None:
        plans = dict.fromkeys("abc", VoterPlan(frozenset("abc"), 3))
        world = world_of("abcde", plans | dict.fromkeys("de", VoterPlan(size=3, contacts=frozenset("a"))))
        await world.start("a", "b", "c")
        leader = await world.led_by("a")
        await world.start("d", "e")
        await world.until(lambda: members(world) == "abcde")
        await world.pass_time(2.0)
        changes = (leader.change_voters("replace", pair) for pair in (["b", "d"], ["c", "e"]))
        told = await asyncio.gather(*changes)
        assert "in place of b" in told[0] and "in place of c" in told[1]
        assert voters(world) == "ade"
        await world.stop()

    run_virtual(main())


def test_a_change_that_the_next_leader_may_complete_has_an_unknown_outcome() -> None:
    async def main() -> None:
        plans = dict.fromkeys("abc", VoterPlan(frozenset("abc"), 3))
        world = world_of("abcd", plans | {"d": VoterPlan(size=3, contacts=frozenset("a"))})
        await world.start("a", "b", "c")
        leader = await world.led_by("a")
        await world.start("d")
        await world.until(lambda: members(world) == "abcd")
        await world.pass_time(2.0)
        changing = asyncio.ensure_future(leader.change_voters("replace", ["c", "d"]))
        await world.until(lambda: leader._replica.raft.configuration.outgoing)
        world.isolate("a")
        with pytest.raises(OutcomeUnknown, match="quorate members"):
            await changing
        world.heal()
        await world.stop()

    run_virtual(main())


def test_a_learner_that_loses_its_directory_while_it_is_waited_for_gets_the_vote() -> None:
    async def main() -> None:
        world = await with_learner()
        leader = await world.led_by("a")
        world.disk("d").freeze()
        await put(leader, b"k")
        changing = asyncio.ensure_future(leader.change_voters("replace", ["c", "d"]))
        await world.pass_time(0.2)
        world.kill("d")
        world.disk("d").thaw()
        world.lose_directory("d")
        await world.start("d")
        await world.until(lambda: leader.members()[3].behind == 0, within_s=3.0)
        assert "d now votes in place of c" in await changing
        await world.stop()

    run_virtual(main())


def test_a_learner_that_dies_while_it_is_waited_for_does_not_get_the_vote_of_a_running_node() -> None:
    """It has everything, but the change has to wait for another one."""

    async def main() -> None:
        plans = dict.fromkeys("abc", VoterPlan(frozenset("abc"), 3))
        world = world_of("abcde", plans | dict.fromkeys("de", VoterPlan(size=3, contacts=frozenset("a"))))
        await world.start("a", "b", "c")
        leader = await world.led_by("a")
        await world.start("d")
        await world.until(lambda: members(world) == "abcd")
        await world.pass_time(2.0)
        for name in "bc":
            world.disk(name).freeze()
        await world.start("e")
        await world.until(lambda: members(world) == "abcde")
        changing = asyncio.ensure_future(leader.change_voters("replace", ["c", "d"]))
        await world.pass_time(0.1)
        world.kill("d")
        await world.pass_time(2.0)
        for name in "bc":
            world.disk(name).thaw()
        with pytest.raises(ConfigError, match="d is not running"):
            await changing
        assert voters(world) == "abc"
        await world.stop()

    run_virtual(main())


def test_a_node_whose_new_directory_is_admitted_meanwhile_does_not_count_as_removed() -> None:
    async def main() -> None:
        async with World() as world:
            leader = await world.led_by("a")
            world.kill("c")
            await world.pass_time(3)
            world.lose_directory("c")
            world.disk("b").latency_s = 0.05
            await world.start("c")
            raft = leader._replica.raft
            assert isinstance(raft, Raft)
            await world.until(lambda: raft._leader is not None and raft._leader._change is not None)
            with pytest.raises(ConfigError, match="c is running"):
                await leader.change_voters("remove", ["c"])

    run_virtual(main())


@pytest.mark.long
@pytest.mark.parametrize("command", [("promote", "d"), ("replace", "bd"), ("replace", "cd")])
def test_a_change_does_not_begin_if_its_new_voter_dies_while_it_waits_for_a_disk(
    command: tuple[str, str],
) -> None:
    async def main() -> None:
        world, leader = await without_c(World.kill)
        world.disk("b").freeze()
        changing = asyncio.ensure_future(leader.change_voters(*command))
        await world.pass_time(0.1)
        world.kill("d")
        await world.pass_time(2.0)
        world.disk("b").thaw()
        with pytest.raises(ConfigError, match="d is not running"):
            await changing
        await world.pass_time(2.0)
        assert voters(world) == "abc"
        await put(await world.ready(), b"k")
        await world.stop()

    run_virtual(main())


@pytest.mark.long
@pytest.mark.parametrize("command", [("remove", "c"), ("replace", "cd")])
def test_a_change_has_succeeded_even_if_the_old_voter_joins_again_immediately(
    command: tuple[str, str],
) -> None:
    async def main() -> None:
        world, leader = await without_c(World.kill)
        changing = asyncio.ensure_future(leader.change_voters(*command))
        await world.until(lambda: "c" not in members(world))
        await world.start("c")
        assert "; the voters are a, b" in await changing
        await world.stop()

    run_virtual(main())


@pytest.mark.long
def test_a_voter_that_returns_while_its_removal_waits_for_a_disk_keeps_its_vote() -> None:
    async def main() -> None:
        world, leader = await without_c(World.isolate)
        world.disk("b").freeze()
        removal = asyncio.ensure_future(leader.change_voters("remove", ["c"]))
        await world.pass_time(0.1)
        world.heal()
        await world.pass_time(3.0)
        world.disk("b").thaw()
        with pytest.raises(ConfigError, match="c is running"):
            await removal
        await world.pass_time(2.0)
        assert voters(world) == "abc"
        await world.stop()

    run_virtual(main())


def test_a_voter_that_returns_while_it_is_being_replaced_becomes_a_learner() -> None:
    async def main() -> None:
        world, leader = await without_c(World.isolate)
        world.disk("b").latency_s = 0.04
        changing = asyncio.ensure_future(leader.change_voters("replace", ["c", "d"]))
        await world.pass_time(0.001)
        world.heal()
        assert "d now votes in place of c" in await changing
        await world.until(lambda: members(world) == "abcd")
        assert voters(world) == "abd"
        await world.stop()

    run_virtual(main())


def test_a_change_whose_caller_has_given_up_does_not_begin_later() -> None:
    async def main() -> None:
        world = await with_learner()
        leader = await world.led_by("a")
        for name in "bc":
            world.disk(name).freeze()
        changing = asyncio.ensure_future(leader.change_voters("promote", ["d"]))
        await world.pass_time(0.1)
        changing.cancel()
        await world.pass_time(0.001)
        for name in "bc":
            world.disk(name).thaw()
        await world.pass_time(2.0)
        assert voters(world) == "abc"
        await world.stop()

    run_virtual(main())


def test_a_change_does_not_begin_if_its_new_voter_dies_during_one_slow_sync() -> None:
    async def main() -> None:
        world, leader = await without_c(World.kill)
        world.disk("b").latency_s = 0.1
        changing = asyncio.ensure_future(leader.change_voters("promote", ["d"]))
        await world.pass_time(0.02)
        world.kill("d")
        with pytest.raises(ConfigError, match="d is not running"):
            await changing
        assert voters(world) == "abc"
        await put(await world.ready(), b"k")
        await world.stop()

    run_virtual(main())


def test_a_change_goes_on_when_its_new_voter_is_back_from_a_pause() -> None:
    async def main() -> None:
        world, leader = await without_c(World.kill)
        world.disk("b").freeze()
        changing = asyncio.ensure_future(leader.change_voters("promote", ["d"]))
        await world.pass_time(0.02)
        world.sleep_node("d")
        await world.pass_time(1.4 * world.timing.election_s)
        world.disk("b").thaw()
        await world.pass_time(0.2 * world.timing.election_s)
        world.wake("d")
        assert "d now votes" in await changing
        await world.stop()

    run_virtual(main())


def test_a_promotion_is_under_way_in_a_joint_configuration_that_contains_it() -> None:
    wanted = voter_commands.promote(MEMBERS, "d")
    joint = Configuration(frozenset(f"{x}/1" for x in "abcde"), MEMBERS.voters)
    assert wanted.is_under_way(joint) and not wanted.is_in(joint) and not wanted.is_under_way(MEMBERS)
