"""Machines with several nodes each reach the database, but not each other. The largest group serves, and the others are not ready."""

import asyncio
from contextlib import suppress
from itertools import combinations

import pytest

import quorate
from quorate import CallError
from quorate.registry.records.keys import REACH
from tests.registry.conftest import no_bugs_in_the_log

from .test_isolated_node import WITHIN_S, Rare, Text, simulated

__all__ = ["no_bugs_in_the_log"]

BRIEF_LINKS = {"links": quorate.LinkConfig(idle_s=1, discovery_s=1)}


async def split(sim):
    """The first letter of a node's name is its machine."""
    for one, other in combinations(sim.names, 2):
        if one[0] != other[0]:
            sim.cut(one, other)
    await sim.run_for(4)  # until the links are down


async def try_call(sim, via, name):
    with suppress(CallError):
        await sim.call(via, name)


async def stays(sim, isolated, for_s=10):
    await sim.until(lambda: sim.isolated() == isolated)
    for _ in range(2 * for_s):
        await sim.run_for(0.5)
        assert sim.isolated() == isolated


def ready(sim):
    return [name for name in sim.names if sim.running(name) and sim.node(name).health().ready]


@simulated(["a1", "a2", "b1", "b2"])
async def test_of_equal_groups_the_older_serves_and_all_return_after_the_heal(sim, caplog):
    await sim.boot_all()
    await split(sim)
    assert await sim.call("a2", "b1", "!") == "b1!"
    assert await sim.call("a1", "b2") == "b2" and ready(sim) == ["a1", "a2"]
    assert f"{sim.full('b1')} is isolated: it reaches the store and {sim.full('b2')}, but" in caplog.text
    sim.heal()
    await stays(sim, [], for_s=3)
    assert await sim.call("b2", "b1") == "b1!" and ready(sim) == list(sim.names)
    assert sim.node("a1").store.peek_range(REACH).value == []
    assert caplog.text.count("is isolated") == 2


@pytest.mark.long
@simulated(["a1", "b1", "b2", "c1", "c2", "c3"])
async def test_the_largest_of_three_machines_serves_although_it_was_not_called(sim):
    await sim.boot_all(**dict.fromkeys(sim.names, BRIEF_LINKS))
    await split(sim)
    await try_call(sim, "a1", "b1")
    await stays(sim, ["a1", "b1", "b2"])
    assert [await sim.call("c1", name) for name in sim.names] == list(sim.names)


@pytest.mark.parametrize("neighbour", [{"weight": 0}, {"weight": 0, "topology": "hidden"}])
@simulated(["a1", "a2", "b1", "b2"])
async def test_a_neighbour_without_objects_does_not_prevent_the_isolation(sim, neighbour):
    await sim.boot_all(a2=neighbour)
    await split(sim)
    assert await sim.call("a2", "a1") == "a1"
    assert await sim.call("b1", "a1") == "a1"
    await stays(sim, ["a1"] if "topology" in neighbour else ["a1", "a2"], for_s=1)


@simulated(["a1", "b1"])
async def test_a_member_that_only_calls_and_reaches_nobody_stays_ready(sim):
    await sim.boot_all(a1={"weight": 0})
    await split(sim)
    await try_call(sim, "a1", "b1")
    assert ready(sim) == ["a1", "b1"]


@simulated(["a1", "b1", "b2"])
async def test_of_equal_groups_that_with_the_client_serves(sim):
    await sim.boot_all(b2={"weight": 0, "topology": "hidden"})
    await split(sim)
    assert await sim.call("b2", "a1") == "a1" and sim.isolated() == ["a1"]


@pytest.mark.long
@simulated(["a1", "a2", "b1", "b2"])
async def test_a_restart_changes_no_side_and_a_lost_machine_is_replaced(sim):
    await sim.boot_all()
    await split(sim)
    await sim.call("a1", "b1")
    for name in ("a1", "a2", "b1"):  # afterwards, b2 is the oldest
        await sim.stop(name)
        await sim.boot(name)
        await stays(sim, ["b1", "b2"], for_s=8)
    sim.crash("a1")
    sim.crash("a2")
    await stays(sim, [], for_s=1)
    assert ready(sim) == ["b1", "b2"]


@pytest.mark.long
@simulated(["a1", "b1", "b2"])
async def test_a_group_that_becomes_the_larger_takes_over(sim):
    await sim.boot_all()
    await sim.stop("b2")
    await split(sim)
    await sim.call("a1", "b1")
    await sim.boot("b2")
    await stays(sim, ["a1"])
    assert await sim.call("b2", "a1") == "a1"


@pytest.mark.long
@pytest.mark.parametrize("forbidding", ["ab", "a"])
@simulated(["a1", "a2", "a3", "b1"])
async def test_a_smaller_group_that_the_topology_keeps_apart_is_not_isolated(sim, forbidding):
    for name in sim.names:
        apart = {"topology": lambda here, there: here.zone == there.zone} if name[0] in forbidding else {}
        await sim.boot(name, zone=name[0], exports=[Text if name[0] == "a" else Rare], **apart)
    await sim.run_for(1)
    await sim.call("a3", "text")
    await sim.move("text", "a3")
    await sim.cut_off("a3")
    await sim.call("a1", "text")
    for _ in range(2 * WITHIN_S):
        await sim.run_for(0.5)
        assert sim.isolated() == ["a3"]


@simulated(["a1", "b1", "c1", "d1"])
async def test_nodes_that_a_third_one_connects_are_one_group(sim):
    await sim.boot_all(d1={"topology": "none"})
    sim.cut("a1", "b1")
    await sim.run_for(4)
    assert await sim.call("a1", "b1") == "b1"
    await stays(sim, [], for_s=5)


@pytest.mark.long
@simulated(["a1", "b1", "c1"])
async def test_a_complaint_within_a_group_isolates_nobody(sim):
    await sim.boot_all(**{name: {"links": quorate.LinkConfig(relay=False)} for name in sim.names})
    sim.cut("a1", "b1")
    await sim.run_for(4)
    await asyncio.gather(try_call(sim, "a1", "b1"), stays(sim, [], for_s=WITHIN_S))
    assert sim.complaints()


@pytest.mark.long
@simulated([f"a{number}" for number in range(4)] + [f"b{number}" for number in range(5)])
async def test_groups_are_found_although_each_node_dials_only_some_others(sim, monkeypatch):
    monkeypatch.setattr("quorate.registry.singletons.isolation.WITNESSES", 4)
    for name in sim.names:
        await sim.boot(name)
    await sim.call("a0", "text")
    await sim.move("text", "a0")
    await split(sim)
    await sim.call("b0", "text")
    await stays(sim, list(sim.names[:4]), for_s=20)
    sim.heal()
    await stays(sim, [], for_s=5)
