"""Nodes join a cluster, become voters, replace others, and leave."""

import logging
from collections.abc import Sequence
from dataclasses import replace

import pytest

from quorate.consensus import StoreChannel, VoterPlan
from quorate.consensus.engines.client.protocol import name_of
from quorate.consensus.raft.messages import AppendRequest

from .cluster import raft_message
from .virtual import run_virtual
from .world import World, put

FOUNDER = VoterPlan(frozenset("a"), size=3, replace_after_s=60.0)
NEWCOMER = VoterPlan(size=3, replace_after_s=60.0, contacts=frozenset("a"))


def world_of(names: str, plans: dict[str, VoterPlan] | None = None) -> World:
    """`a` founds the cluster, which is to have three voters, and the others join it."""
    world = World(names)
    world.plans = plans or {name: FOUNDER if name == "a" else NEWCOMER for name in names}
    return world


def voters(world: World, at: str = "a") -> str:
    return "".join(world[at].status().voters)


def members(world: World, at: str = "a") -> str:
    return "".join(sorted(map(name_of, world[at]._replica.raft.configuration.members)))


async def until_voters(world: World, expected: str, at: str = "a") -> None:
    def settled() -> bool:
        configuration = world[at]._replica.raft.configuration
        return voters(world, at) == expected and not configuration.outgoing

    await world.until(settled, within_s=200.0)


async def with_learner() -> World:
    """Three voters, and `d`, which receives the log."""
    world = world_of("abcd")
    await world.start("a", "b", "c")
    await until_voters(world, "abc")
    await world.start("d")
    await world.until(lambda: members(world) == "abcd")
    return world


async def values(world: World, names: Sequence[str]) -> set[tuple[bytes, ...]]:
    return {tuple(item.key for item in await world[name].range(b"")) for name in names}


def test_one_founder_waits_for_as_many_empty_nodes_as_are_to_vote() -> None:
    async def main() -> None:
        world = world_of("abcde")
        world.plans["d"] = replace(NEWCOMER, join_only=True)
        await world.start("a", "d", "e")
        await world.pass_time(20.0)
        world.kill("e")
        await world.pass_time(20.0)
        await world.start("b")
        await world.pass_time(20.0)
        assert not world.clusters and "needs all voters" in (world["a"].why_no_majority() or "")
        await world.start("c")
        await world.until(lambda: world["a"].session.valid())
        assert voters(world) == "abc"
        await world.stop()

    run_virtual(main())


def test_the_next_two_nodes_of_a_cluster_of_one_become_voters() -> None:
    async def main() -> None:
        world = world_of("abcd")
        world.plans["a"] = replace(FOUNDER, size=1)
        await world.start("a")
        await world.until(lambda: world["a"].session.valid())
        await put(world["a"], b"first")
        world.kill("a")
        world.plans["a"] = FOUNDER
        await world.start("a")
        await world.start("b")
        await world.until(lambda: members(world) == "ab" and world["b"].session.valid())
        await world.pass_time(5.0)
        assert voters(world) == "a", "two voters tolerate no more failures than one"
        await world.start("c")
        await until_voters(world, "abc")
        await world.start("d")
        await world.until(lambda: members(world) == "abcd" and world["d"].session.valid())
        assert world["d"].status().role == "learner" and voters(world, "d") == "abc"
        assert await values(world, "abcd") == {(b"first",)}
        world.kill("a")
        await world.until(lambda: world["b"].leads() or world["c"].leads())
        await put(world["d"], b"second")
        await world.stop()

    run_virtual(main())


@pytest.mark.long
def test_a_node_that_takes_long_to_join_is_not_called_dead(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        world = world_of("abcd")
        await world.start("a", "b", "c")
        await until_voters(world, "abc")
        world.hold = lambda source, target, lane, payload: (
            target == "d" and lane is StoreChannel.RAFT and isinstance(raft_message(payload), AppendRequest)
        )
        await world.start("d")
        await world.pass_time(6.0)
        assert len([info for info in await world["a"].sessions() if info.holder == "d"]) == 1
        world.hold = None
        await world.until(lambda: world["d"].session.valid())
        await world.stop()

    run_virtual(main())
    assert "no sign of life from d" not in caplog.text


def test_a_node_whose_vote_was_given_to_another_says_why_there_is_no_majority() -> None:
    async def main() -> None:
        world = await with_learner()
        leader = await world.led_by("a")
        world.kill("c")
        world.lose_directory("c")
        world.cut = {("a", "c"), ("c", "a")}  # it hears of its old directory first
        await world.start("c")
        await world.until(lambda: world["c"]._voters._replaced)
        await leader.change_voters("replace", ["c", "d"])
        world.heal()
        await world.until(lambda: members(world, "c") == "abcd")
        await world.pass_time(2.0)
        assert world["c"].why_no_majority() is None
        await world.stop()

    run_virtual(main())


def test_a_node_waits_for_the_cluster_that_it_is_to_join() -> None:
    async def main() -> None:
        world = world_of("abc")
        await world.start("b", "c")
        await world.pass_time(20.0)
        assert "no node of the cluster" in (world["b"].why_no_majority() or "")
        await world.start("a")
        await world.until(lambda: world["b"].session.valid())
        await world.until(lambda: "b" in world.clusters)
        assert world.clusters["a"] == world.clusters["b"]
        await world.stop()

    run_virtual(main())


@pytest.mark.long
def test_a_voter_that_is_gone_for_good_is_replaced_and_may_return(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        world = await with_learner()
        world.kill("c")
        await world.pass_time(50.0)
        assert voters(world) == "abc"
        world.disk("b").freeze()
        await world.pass_time(20.0)
        assert voters(world) == "abc" and "now votes" not in caplog.text, "no majority can agree"
        world.disk("b").thaw()
        await until_voters(world, "abd")
        await world.until(lambda: "d now votes in place of c" in caplog.text)
        await put(world["b"], b"k")
        await world.start("c")
        await world.until(lambda: world["c"].session.valid())
        assert world["c"].status().role == "learner" and voters(world, "c") == "abd"
        assert await values(world, "abcd") == {(b"k",)}
        await world.stop()

    caplog.set_level(logging.WARNING)
    run_virtual(main())


@pytest.mark.long
def test_a_voter_that_only_the_leader_does_not_reach_keeps_its_vote() -> None:
    async def main() -> None:
        world = world_of("abcd")
        await world.start("a", "b", "c")
        await until_voters(world, "abc")
        await world.start("d")
        leader = world.name_of(await world.ready())
        other, cut_off = sorted(set("abc") - {leader})
        await world.until(lambda: members(world) == "abcd")
        world.cut |= {(leader, cut_off), (cut_off, leader)}
        for _ in range(10):
            await world.pass_time(10.0)
            assert voters(world, other) == "abc"
        assert world[leader].leads(), "otherwise this test shows nothing"
        world.heal()
        await world.stop()

    run_virtual(main())


@pytest.mark.long
def test_no_other_node_becomes_a_voter_where_the_voters_are_listed() -> None:
    async def main() -> None:
        listed = VoterPlan(frozenset("abc"), 3, frozenset("abc"), replace_after_s=60.0)
        world = world_of(
            "abcd",
            dict.fromkeys("abc", listed)
            | {"d": VoterPlan(size=3, only=frozenset("abc"), contacts=frozenset("abc"))},
        )
        await world.start()
        await world.until(lambda: members(world) == "abcd")
        world.kill("c")
        await world.pass_time(200.0)
        assert voters(world) == "abc"
        await put(world["d"], b"k")
        await world.stop()

    run_virtual(main())


@pytest.mark.long
def test_a_longer_list_adds_voters_when_its_nodes_are_there() -> None:
    async def main() -> None:
        world = World("abcde")
        short, long = VoterPlan.listed("abc"), VoterPlan.listed("abcde")
        world.plans = dict.fromkeys("abc", short) | dict.fromkeys(
            "de", VoterPlan(size=5, only=frozenset("abcde"), contacts=frozenset("abc"))
        )
        await world.start("a", "b", "c")
        await put(await world.ready(), b"k")
        world.plans = dict.fromkeys("abc", long) | dict.fromkeys(
            "de", VoterPlan(size=5, only=frozenset("abcde"), contacts=frozenset("abc"))
        )
        for name in "abc":
            await world.stop(name)
            await world.start(name)
            await world.ready()
        await world.start("d")
        await world.until(lambda: members(world) == "abcd")
        await world.pass_time(10.0)
        assert voters(world) == "abc"
        await world.start("e")
        await until_voters(world, "abcde")
        world.kill("a")
        world.kill("b")
        await world.until(lambda: any(world[name].leads() for name in "cde"))
        assert await values(world, "cde") == {(b"k",)}
        await world.stop()

    run_virtual(main())


@pytest.mark.long
def test_founders_with_different_lists_found_nothing(caplog: pytest.LogCaptureFixture) -> None:
    """PySyncObj's bug a11: its membership grew unnoticed, which led to two majorities that did not overlap."""

    async def main() -> None:
        world = world_of(
            "abc", {"a": VoterPlan.listed("abc"), "b": VoterPlan.listed("bc"), "c": VoterPlan.listed("abc")}
        )
        await world.start()
        await world.pass_time(20.0)
        assert world.leader() is None and not world.clusters
        assert any("Start all of them with the same list" in record.message for record in caplog.records)
        await world.stop("b")
        world.plans["b"] = VoterPlan.listed("abc")
        await world.start("b")
        await world.ready()
        await world.stop()

    caplog.set_level(logging.WARNING)
    run_virtual(main())


def test_a_voter_that_was_removed_while_it_ran_learns_it() -> None:
    """Otherwise, it would ask for votes for ever."""

    async def main() -> None:
        world = World()
        await world.start()
        leader = await world.led_by("a")
        raft = leader._replica.raft
        target = type(raft.configuration)(
            frozenset(x for x in raft.configuration.voters if name_of(x) != "c")
        )
        world.cut = {("a", "c"), ("c", "a")}  # c hears of nothing
        leader._replica.change(target)
        await world.until(lambda: raft.configuration == target)
        world.heal()
        await world.until(lambda: world["c"].status().role == "learner" and world["c"].session.valid())
        await put(world["c"], b"k")
        assert voters(world, "c") == "ab"
        await world.stop()

    run_virtual(main())


@pytest.mark.long
def test_a_learner_that_is_gone_for_good_is_forgotten() -> None:
    async def main() -> None:
        world = await with_learner()
        world.kill("d")
        await world.until(lambda: members(world) == "abc", within_s=100.0)
        await world.stop()

    run_virtual(main())


def test_the_only_founder_does_not_found_another_cluster_when_it_has_lost_its_directory() -> None:
    async def main() -> None:
        world = world_of("abc")
        await world.start()
        await until_voters(world, "abc", "b")
        await put(world["b"], b"k")
        before = world.clusters["b"]
        world.kill("a")
        world.lose_directory("a")
        await world.start("a")
        await world.ready()
        await world.until(lambda: world["a"].status().role == "follower")
        assert world.clusters["a"] == before and await world["a"].get(b"k") is not None
        await world.stop()

    run_virtual(main())


@pytest.mark.long
def test_a_founder_that_was_replaced_does_not_found_another_cluster_when_it_returns_empty() -> None:
    async def main() -> None:
        world = world_of("abcd")
        await world.start()
        await until_voters(world, "abc", "b")
        await world.until(lambda: "b" in world.clusters and members(world, "b") == "abcd")
        before = world.clusters["b"]
        world.kill("a")
        world.lose_directory("a")
        await until_voters(world, "bcd", "b")
        await world.start("a")
        await until_voters(world, "bcd", "a")
        await world.until(lambda: world.clusters.get("a") == before)
        await world.stop()

    run_virtual(main())


@pytest.mark.long
@pytest.mark.nightly
def test_founders_do_not_found_another_cluster_beside_a_running_one() -> None:
    async def main() -> None:
        joining = replace(NEWCOMER, contacts=frozenset("ab"))
        founding = replace(joining, founders=frozenset("ab"))
        world = world_of("abcde", dict.fromkeys("ab", founding) | dict.fromkeys("cde", joining))
        await world.start("a", "b", "c")
        await until_voters(world, "abc", "c")
        await world.start("d", "e")
        before = world.clusters["c"]
        for lost in "ab":
            world.kill(lost)
            world.lose_directory(lost)
            await until_voters(world, {"a": "bcd", "b": "cde"}[lost], "c")
        await world.start("b", "a")
        for name in "ab":
            await until_voters(world, "cde", name)
        await world.until(lambda: world.clusters.get("a") == world.clusters.get("b") == before)
        await world.stop()

    run_virtual(main())


@pytest.mark.long
@pytest.mark.nightly
def test_a_voter_that_was_replaced_returns_when_it_knows_none_of_the_voters() -> None:
    async def main() -> None:
        joining = replace(NEWCOMER, contacts=frozenset("bcd"))
        world = world_of(
            "abcdef", {"a": FOUNDER} | dict.fromkeys("bc", NEWCOMER) | dict.fromkeys("def", joining)
        )
        await world.start("a", "b", "c")
        await world.until(lambda: all(members(world, name) == "abc" for name in "abc"))
        world.kill("a")
        for new, left in ("d", "bcd"), ("e", "cde"), ("f", "def"):
            await world.start(new)
            await until_voters(world, left, new)
            world.kill(min(left))
        await world.start("a")
        await until_voters(world, "def", "a")
        await world.stop()

    run_virtual(main())


@pytest.mark.long
def test_a_voter_whose_node_returns_without_its_directory_is_replaced() -> None:
    async def main() -> None:
        world = await with_learner()
        world.kill("c")
        world.without_log = frozenset("c")
        await world.start("c")
        await until_voters(world, "abd")
        await world.stop()

    run_virtual(main())
