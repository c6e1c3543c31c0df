"""The planner of the controllers. It is pure, so hypothesis can generate whole histories for it."""

from dataclasses import replace
from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.core import Pid
from quorate.hashing import Ring
from quorate.registry.placement.choice import FACTOR, PlacementInput
from quorate.registry.placement.placement import (
    MAX_MOVES,
    PARTITION_PATIENCE,
    PATIENCE_S,
    SETTLE_S,
    SLICE,
    Planner,
)
from quorate.registry.placement.versions import version_order
from quorate.registry.records.members import ANYWHERE, Labels, Member, Where
from tests.registry.placement.placement_model import World

KINDS = ("Ledger", "Clock")
nodes = st.sampled_from(["a", "b", "c", "d"])
names = st.integers(0, 11).map(lambda number: b"%d" % number)


def member(node: str, **changes: object) -> Member:
    plain = Member(node, 1, Pid(node, 1, 1), exports=frozenset(KINDS))
    return replace(plain, **changes)  # type: ignore[arg-type]


def wanted(name: bytes, **changes: object) -> PlacementInput:
    plain = PlacementInput(name, name.decode(), "Ledger", want_revision=1)
    return replace(plain, **changes)  # type: ignore[arg-type]


@st.composite
def members(draw: st.DrawFn, node: str) -> Member | None:
    if draw(st.integers(0, 3)) == 0:
        return None
    return member(
        node,
        weight=draw(st.sampled_from([0.0, 1.0, 1.0, 2.0])),
        draining=draw(st.sampled_from([False, False, True])),
        exports=frozenset(draw(st.sets(st.sampled_from(KINDS), min_size=1))),
        cordoned=draw(st.sampled_from([False, False, False, True])),
        labels=Labels(zone=draw(st.sampled_from("xy")), version=draw(st.sampled_from("1112"))),
    )


@st.composite
def events(draw: st.DrawFn) -> tuple[object, ...]:
    match draw(st.sampled_from(["want", "want", "forget", "arrive", "arrive", "member", "time", "exclude"])):
        case "want":
            pin = draw(st.none() | nodes)
            where = draw(st.sampled_from([ANYWHERE, ANYWHERE, Where(zones=["x"])]))
            return (
                "want",
                draw(names),
                draw(st.sampled_from(KINDS)),
                pin,
                where,
                draw(st.sampled_from([None, "g"])),
            )
        case "member":
            node = draw(nodes)
            return "member", node, draw(members(node))
        case "time":
            return "time", draw(st.sampled_from([0.5, SETTLE_S, PATIENCE_S, 60.0]))
        case "exclude":
            return "exclude", draw(names), tuple(draw(st.lists(nodes, unique=True)))
        case other:
            return other, draw(names)


def play(world: World, event: tuple[object, ...]) -> None:
    match event:
        case "want", bytes(name), str(kind), str() | None as pin, Where() as where, str() | None as apart:
            known = world.singletons.get(name, wanted(name))
            world.change(
                name,
                replace(
                    known, kind=kind, pin=pin, where=where, apart=apart, want_revision=known.want_revision + 1
                ),
            )
        case "forget", bytes(name):
            world.change(name, None)
        case "arrive", bytes(name):
            known = world.singletons.get(name, wanted(name))
            if name in world.singletons and known.assigned in world.members:
                world.change(name, replace(known, owner=known.assigned))
        case "exclude", bytes(name), tuple(excluded):
            if name in world.singletons:
                world.change(name, replace(world.singletons[name], excluded=excluded))
        case "member", str(node), Member() | None as new:
            world.change_members({node: new})
        case "time", float(seconds):
            world.now += seconds


@pytest.mark.long
@settings(max_examples=100, deadline=None)
@given(st.sampled_from([1, 2, 8]), st.lists(events(), max_size=40))
def test_the_planner_keeps_the_rules_misses_nothing_and_comes_to_rest(
    max_moves: int, history: list[tuple[object, ...]]
) -> None:
    world = World({node: member(node) for node in "abc"}, max_moves=max_moves)
    for event in history:
        play(world, event)
        world.settle()
        world.check_done()
    world.finish_calmly()


@pytest.mark.long
@settings(max_examples=100, deadline=None)
@given(
    st.lists(st.sampled_from([None, None, "g"]), max_size=30),
    st.lists(nodes.flatmap(lambda node: st.tuples(st.just(node), members(node))), max_size=6),
)
def test_loads_end_up_bounded_and_siblings_apart(
    groups: list[str | None], changes: list[tuple[str, Member | None]]
) -> None:
    world = World({"a": member("a")})
    for number, apart in enumerate(groups):
        world.change(b"%d" % number, wanted(b"%d" % number, apart=apart))
    for node, now in changes:
        world.finish()
        world.change_members({node: now and replace(now, exports=frozenset(KINDS))})
    world.finish_calmly()
    world.check_balance()


def running(count: int, nodes: str, *, apart: str | None = None, **changes: object) -> World:
    """Singletons that the planner has placed on these nodes."""
    world = World({node: member(node, **changes) for node in nodes})
    for number in range(count):
        world.change(b"%d" % number, wanted(b"%d" % number, apart=apart))
    assert world.finish() == count, "a new singleton was moved"
    return world


@pytest.mark.parametrize("new", ["d", "de"])
def test_a_join_moves_no_more_than_the_share_of_the_new_nodes(new: str) -> None:
    world = running(600, "abc")
    world.change_members({node: member(node) for node in new})
    share = 600 / len(world.members)
    assert world.finish() == sum(world.loads()[node] for node in new) <= 1.05 * share * len(new)
    assert all(0.8 * share <= load <= FACTOR * share for load in world.loads().values())


def test_a_leave_moves_only_the_singletons_of_that_node() -> None:
    world = running(300, "abcd")
    there = world.loads()["d"]
    world.change_members({"d": None})
    assert world.finish() == there


@pytest.mark.parametrize("nodes", ["abc", "abcde"])
def test_a_deploy_that_starts_each_new_node_first_moves_each_singleton_once(nodes: str) -> None:
    world, moves = World({node: member(node, labels=Labels(version="1")) for node in nodes}), 0
    for number, node in enumerate(nodes * 100 + "a" * 10):
        world.change(b"%d" % number, wanted(b"%d" % number, assigned=node, assigned_revision=2, owner=node))
    for node in nodes:
        world.change_members({node.upper(): member(node.upper(), labels=Labels(version="2"))})
        assert world.finish() == 0
        world.change_members({node: replace(world.members[node], draining=True)})
        moves += world.finish()
        world.change_members({node: None})
    assert moves + world.finish_calmly() == len(world.singletons)
    world.check_balance()


def test_after_a_deploy_in_place_the_last_node_gets_its_share() -> None:
    world = running(500, "abcde", labels=Labels(version="1"))
    for node in "abcde":
        for now in (
            replace(world.members[node], draining=True),
            None,
            member(node, labels=Labels(version="2")),
        ):
            world.change_members({node: now})
            world.finish()
    world.finish_calmly()
    assert world.loads()["e"] == 100


def test_a_drain_begins_before_all_other_singletons_have_been_considered() -> None:
    world = running(4 * SLICE, "abcdefgh")
    world.change_members({"a": member("a", draining=True)})
    assert any(world.planner.next(world.now) for _ in range(5))  # four slices are for counting


def test_pinned_singletons_do_not_count_towards_the_shares() -> None:
    world = running(30, "ab")
    for number in range(300):
        world.change(b"p%d" % number, wanted(b"p%d" % number, pin="a"))
    world.finish()
    world.change_members({"c": member("c")})
    assert world.finish() == world.loads()["c"] == 10


def test_a_singleton_stays_if_the_target_of_its_move_dies() -> None:
    world = World({node: member(node) for node in "abc"})
    for owner in "abc":
        world.change(b"x", wanted(b"x", assigned="gone", assigned_revision=2, owner=owner))
        world.settle()
        assert world.singletons[b"x"].assigned == owner


def test_versions_are_ordered_as_people_read_them() -> None:
    versions = ["", "0.9", "1.9", "1.10a2", "1.10rc1", "1.10", "1.10.1", "2026-12-26"]
    assert all(version_order(low) < version_order(high) for low, high in pairwise(versions))
    assert version_order("1.2+abc") == version_order("1.2+def") == version_order("v1.2.0")
    assert version_order("1.10.0rc1") < version_order("1.10")


def test_siblings_are_spread_over_zones_and_close_up_when_one_is_removed() -> None:
    zones = {"a": "x", "b": "x", "c": "x", "d": "y"}
    world = World({node: member(node, labels=Labels(zone=zone)) for node, zone in zones.items()})
    for name in (b"1", b"2", b"3"):
        world.change(name, wanted(name, apart="g"))
    world.finish()
    assert max(world.loads().values()) == 1 and world.loads()["d"] == 1
    world.change(next(name for name, one in world.singletons.items() if one.assigned == "d"), None)
    assert world.finish() == 1 and world.loads()["d"] == 1


def test_a_new_leader_moves_no_sibling_that_is_well_placed() -> None:
    world = running(2 * SLICE, "abc", apart="g")
    world.planner = Planner(world.singletons.get)
    world.change_members({})
    assert world.finish() == 0


def world_of(count: int, *, owner: str, goal: str, **changes: object) -> World:
    """Nodes a, b, c, and `count` singletons on one of them that should be on another."""
    world = World({node: member(node) for node in "abc"})
    for number in range(count):
        name = b"%s%s%d" % (owner.encode(), goal.encode(), number)
        there = wanted(name, assigned=owner, assigned_revision=2, owner=owner, pin=goal)
        world.change(name, replace(there, **changes))  # type: ignore[arg-type]
    return world


def test_what_cannot_move_delays_nothing_else_for_long() -> None:
    """The singletons that move from a to b never arrive. Meanwhile c drains, and a has others that could move to b."""
    world = world_of(MAX_MOVES + 5, owner="a", goal="b")
    assert len(world.settle()) == MAX_MOVES
    for number in range(20):
        name = b"c%d" % number
        world.change(name, wanted(name, assigned="c", assigned_revision=2, owner="c"))
    world.change_members({"c": member("c", draining=True)})
    moved: set[bytes] = set()
    while len(moved) < 20:
        now = {name for name in world.settle() if name.startswith(b"c")}
        assert now, "the drain makes no progress"
        for name in now:
            world.change(name, replace(world.singletons[name], owner=world.singletons[name].assigned))
        moved |= now
    assert world.settle() == set()
    world.now += PATIENCE_S
    assert len(world.settle()) == 5


def test_slow_moves_of_partitions_do_not_bring_on_further_ones_soon() -> None:
    """They are slow because their entities take time to stop. More moves would make all of them slower."""
    world = World({node: member(node) for node in "ab"})
    for number in range(MAX_MOVES + 5):
        name = b"%d" % number
        world.singletons[name] = wanted(name, assigned="a", assigned_revision=2, owner="a", partition=True)
    world.change_members({"a": member("a", draining=True)})
    assert len(world.settle()) == MAX_MOVES
    world.now += PATIENCE_S
    assert world.settle() == set()
    world.now += PARTITION_PATIENCE * PATIENCE_S
    assert len(world.settle()) == 5


@pytest.mark.long
def test_the_more_singletons_there_are_the_more_may_move_at_a_time() -> None:
    world = World({node: member(node) for node in "abc"})
    for number in range(12_000):
        name = b"%d" % number
        world.singletons[name] = wanted(name, assigned="a", assigned_revision=2, owner="a", pin="a")
    world.change_members({"a": member("a", draining=True)})
    assert len(world.settle()) == 2 * 24  # to b and to c


def test_drains_and_pins_come_before_the_ring() -> None:
    world = World({"a": member("a"), "b": member("b", weight=0.0)}, max_moves=1)
    for name in (b"ring 1", b"ring 2", b"pinned", b"ring 3"):
        pin = "b" if name == b"pinned" else None
        world.change(name, wanted(name, assigned="a", assigned_revision=2, owner="a", pin=pin))
    world.settle()
    world.change_members({"a": member("a", weight=0.0001), "b": member("b", weight=100.0)})
    world.now += SETTLE_S
    assert world.settle() == {b"pinned"}


def test_a_healthy_singleton_stays_until_nobody_has_come_or_gone_for_a_while() -> None:
    world = running(2, "a")
    world.change_members({"b": member("b")})
    world.change_members({"c": member("c")})
    assert world.settle() == set()
    world.now += SETTLE_S
    assert len(world.settle()) == 1


def test_what_has_no_living_node_is_assigned_immediately_where_the_ring_says() -> None:
    world = World({node: member(node) for node in "abc"}, max_moves=0)
    for one in (
        wanted(b"new"),
        wanted(b"old", assigned="gone", assigned_revision=9),
        wanted(b"away", pin="gone"),
    ):
        world.change(one.name, one)
        assert world.settle() == {one.name}
        assert world.singletons[one.name].assigned == Ring(["a", "b", "c"]).owner(one.key)
        world.change(one.name, None)


def test_many_singletons_are_looked_at_a_slice_at_a_time() -> None:
    world = World({node: member(node) for node in "abc"})
    for number in range(3 * SLICE):
        world.change(b"%d" % number, wanted(b"%d" % number))
    assert len(world.planner.next(world.now)) == SLICE


def test_one_more_singleton_has_the_planner_look_at_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    world, looked_at = running(100, "abc"), set[bytes]()

    def look(name: bytes) -> PlacementInput | None:
        looked_at.add(name)
        return world.singletons.get(name)

    monkeypatch.setattr(world.planner, "_look", look)
    world.change(b"new", wanted(b"new"))
    assert world.finish() == 1 and looked_at == {b"new"}


def test_each_excess_of_new_singletons_gets_time_to_pass_and_one_that_stays_is_moved():
    def put(number, node):
        name = b"%d" % number
        singletons[name] = wanted(name, assigned=node, owner=node)
        planner.changed(name)

    singletons = {}
    planner = Planner(singletons.get)
    planner.members_changed({node: member(node) for node in "abc"}, [], 0.0)
    for number in range(3):
        put(number, "a")
    assert planner.next(100.0) == []
    put(0, "b")  # its host has passed it on
    assert planner.next(100.0) == []
    put(3, "a")
    assert planner.next(100.0 + SETTLE_S) == []
    assert len(planner.next(100.0 + 2 * SETTLE_S)) == 1


def test_an_excess_that_comes_and_goes_delays_no_move_of_another_class():
    def put(name, **fields):
        singletons[name] = wanted(name, assigned="a", owner="a", **fields)
        planner.changed(name)

    singletons = {}
    planner = Planner(singletons.get)
    for number in range(9):
        put(b"lasting %d" % number)
    planner.members_changed({node: member(node) for node in "abc"}, singletons, 0.0)
    moved = []
    for second in range(int(SETTLE_S) + 2):
        brief = [b"brief %d" % number for number in range(3)]
        for name in brief:
            put(name, partition=True)
        moved += planner.next(second)
        for name in brief:
            del singletons[name]
            planner.changed(name)
        moved += planner.next(second)
    assert moved and all(one.name.startswith(b"lasting") for one in moved)
