"""Balancing leaves alone what has just moved, nodes that have lost their sessions, and loops."""

import asyncio
from collections import Counter
from dataclasses import replace

import pytest

import quorate
from quorate.jepsen_like import simulate
from quorate.registry.placement.calm import FORGET_S, REST_S, STEADY_S, Calm
from quorate.registry.placement.placement import SETTLE_S

from .test_placement import member, running, wanted
from .test_shares import Room, SlowCart, boot, cluster, places


def on(world, *nodes):
    return {name: one.assigned for name, one in world.singletons.items() if one.assigned in nodes}


def drain(world, node):
    world.change_members({node: replace(world.members[node], draining=True)})
    world.finish()
    world.change_members({node: None})


def test_in_a_deploy_without_versions_nothing_leaves_a_new_node():
    world, arrived = running(100, "abcd"), {}
    for node in "abcd":
        world.change_members({node.upper(): member(node.upper())})
        world.finish()
        drain(world, node)
        assert arrived.items() <= on(world, *"ABCD").items()
        arrived = on(world, *"ABCD")
    assert world.finish_calmly() == 0


def test_what_has_just_moved_leaves_only_a_node_that_is_much_too_full_and_the_rest_follows():
    world = running(120, "ab")
    drain(world, "b")
    stayed = set(world.singletons) - {
        name for name in world.singletons if world.planner.calm.rests_until(name) > 0
    }
    world.change_members({"c": member("c")})
    world.finish()
    assert world.loads()["c"] >= 50 and set(on(world, "c")) <= stayed

    world.change_members({node: member(node) for node in "de"})
    world.finish()
    assert world.loads()["a"] == world.loads()["c"] == 45
    world.finish_calmly()
    assert set(world.loads().values()) == {30}


def wait_for_share(world, node, **fields):
    """Let a node join, and return how long it gets nothing."""
    world.change_members({node: member(node, **fields)})
    began = world.now
    while not world.settle():
        world.now += SETTLE_S
    waited_s = world.now - began
    world.finish_calmly()
    return waited_s


@pytest.mark.parametrize("names", ["bbbb", "bcde"])
def test_the_steady_time_doubles_with_each_loss_of_a_machine(names):
    world, waits = running(20, "a"), []
    for node in names:
        waits.append(wait_for_share(world, node, hostname="flaky"))
        world.change_members({node: None})
        world.finish()
        world.now += REST_S
    assert waits == [SETTLE_S, STEADY_S, 2 * STEADY_S, 4 * STEADY_S]
    assert wait_for_share(world, "new", hostname="other") == SETTLE_S


def waited_s(calm, now, **fields):
    calm.members_changed({"a": member("a"), "b": member("b", **fields)}, now, lambda node: False)
    return calm.closed_to("a", now)["b"] - now


def calm_with(*nodes):
    calm = Calm(SETTLE_S)
    calm.members_changed({one.node: one for one in (member("a"), *nodes)}, 0, bool)
    return calm


@pytest.mark.parametrize(
    ("drains", "had_shards", "wait_s"),
    [(True, True, SETTLE_S), (False, False, SETTLE_S), (False, True, STEADY_S)],
)
def test_an_orderly_stop_is_no_loss(drains, had_shards, wait_s):
    calm = calm_with(member("b", draining=drains))
    calm.members_changed({"a": member("a")}, 100, lambda node: had_shards)
    assert waited_s(calm, 101, session=1) == wait_s


def test_losses_count_once_for_all_nodes_of_a_machine_and_all_is_forgotten():
    calm = calm_with(*(member(node, hostname="web") for node in "bcd"))
    calm.members_changed({"a": member("a")}, 100, bool)
    calm.moved(b"x", 100)
    assert waited_s(calm, 101, session=1, hostname="web") == STEADY_S
    assert waited_s(calm, 200, session=2, hostname="web") == 2 * STEADY_S
    calm.members_changed({"a": member("a"), "b": member("b", session=2, draining=True)}, 300, bool)
    calm.forget(100 + FORGET_S)
    assert waited_s(calm, 100 + FORGET_S, session=3, hostname="web") == STEADY_S
    calm.forget(200 + FORGET_S)
    assert not calm._losses and not calm._rests


def test_drains_pins_and_siblings_do_not_wait():
    world = running(3, "abc", apart="g")
    world.change(b"pinned", wanted(b"pinned", pin="c"))
    for number in range(12):
        world.change(b"x%d" % number, wanted(b"x%d" % number))
    world.finish()
    world.change_members({"c": None})
    world.finish()
    world.change_members({"c": member("c", loops=frozenset({"Ledger"}))})
    world.finish()
    assert world.loads()["c"] == 2 and b"pinned" in on(world, "c")
    drain(world, "a")
    assert world.loads()["c"] >= 6 and not world.loads()["a"]


@pytest.mark.long
@pytest.mark.parametrize("kind", [Room, SlowCart])
def test_a_new_leader_knows_of_the_loss_and_a_node_gets_its_share_when_it_is_steady(kind):
    async def main():
        async with cluster(3, kind) as sim:
            await boot(sim, "n1", weight=0)  # it leads
            await boot(sim, "n2", "n3")

            async def load():
                return Counter((await places(sim, "n2", kind, range(20))).values())["n3"]

            assert await load()
            sim.crash("n3")
            await sim.run_for(8)
            assert not await load()
            await boot(sim, "n3")
            await sim.stop("n1")
            await sim.run_for(STEADY_S - 10)
            assert not await load()
            await sim.run_for(12)
            assert await load() >= 8

    simulate(main)


class Ticker(Room, name="ticker"):
    async def run(self):
        await asyncio.Event().wait()


@pytest.mark.long
def test_loops_move_only_in_a_drain():
    def loop(number):
        async def lead(own):
            await asyncio.Event().wait()

        lead.__name__ = lead.__qualname__ = f"loop{number}"
        return quorate.only_one(lead.__name__)(lead)

    async def main():
        async with cluster(2, Ticker, *map(loop, range(3))) as sim:
            await boot(sim, "n1")
            await places(sim, "n1", Ticker, "abc")
            await boot(sim, "n2")
            await sim.run_for(2 * SETTLE_S)
            assert sim.node("n1").singletons.running() == 6
            await sim.stop("n1")
            await sim.run_for(SETTLE_S)
            assert sim.node("n2").singletons.running() == 6

    simulate(main)


def test_a_worker_that_keeps_crashing_leaves_the_others_of_its_machine_steady():
    calm, steady = calm_with(), {"a": member("a"), "c": member("c", hostname="web")}
    for crash in range(4):
        now = 100 + 30 * crash
        calm.members_changed(steady | {"b": member("b", session=crash, hostname="web")}, now, bool)
        assert not crash or list(calm.closed_to("c", now)) == ["b"]
        calm.members_changed(steady, now + 29, bool)


def test_a_restart_that_is_quicker_than_the_end_of_the_lost_session_waits_too():
    old, new = member("b", hostname="web"), member("c", hostname="web")
    calm = calm_with(old)
    calm.members_changed({"a": member("a"), "b": old, "c": new}, 100, bool)
    calm.members_changed({"a": member("a"), "c": new}, 102, bool)
    assert calm.closed_to("a", 102) == {"c": 100 + STEADY_S}
