"""What all placements have in common, and what sets each of them apart."""

import random
from collections import Counter
from collections.abc import Callable
from math import ceil

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.hashing import BoundedLoad, Jump, Maglev, Placement, Rendezvous, Ring
from quorate.hashing.jump import jump

KEYS = [("session", number) for number in range(3000)]
NODES = [f"node-{number}@10.0.0.{number}:9100" for number in range(8)]
SMALL = 1009  # places of a Maglev table that is built quickly


def small_maglev(nodes: list[str]) -> Placement:
    return Maglev(nodes, places=SMALL)


def bounded(nodes: list[str]) -> Placement:
    return BoundedLoad(Ring(nodes), KEYS)


ALL: list[Callable[[list[str]], Placement]] = [Ring, Rendezvous, Jump, small_maglev, bounded]
every_placement = pytest.mark.parametrize("make", ALL)
node_lists = st.lists(st.sampled_from(NODES), min_size=1, unique=True)


@pytest.mark.long
@every_placement
@given(nodes=node_lists, key=st.sampled_from(KEYS), count=st.integers(0, 10))
@settings(max_examples=40, deadline=None)
def test_the_owners_are_distinct_nodes_and_the_first_is_the_owner(
    make: Callable[[list[str]], Placement], nodes: list[str], key: tuple[str, int], count: int
) -> None:
    placement = make(nodes)
    owners = placement.owners(key, count)
    assert placement.nodes == dict.fromkeys(nodes, 1.0)
    assert len(set(owners)) == len(owners) == min(count, len(nodes))
    assert set(owners) <= set(nodes)
    assert not owners or owners[0] == placement.owner(key)


@every_placement
def test_without_nodes_nothing_has_an_owner(make: Callable[[list[str]], Placement]) -> None:
    assert make([]).owner(KEYS[0]) is None
    assert make([]).owners(KEYS[0], 3) == []
    assert {move.source for move in make([]).moves(make(NODES), KEYS[:9])} == {None}


@every_placement
def test_shares_are_even(make: Callable[[list[str]], Placement]) -> None:
    placement = make(NODES)
    shares = Counter(placement.owner(key) for key in KEYS)
    assert len(shares) == len(NODES)
    assert max(shares.values()) < 1.35 * len(KEYS) / len(NODES)


@pytest.mark.parametrize("kind", [Ring, Rendezvous, Maglev])
def test_a_node_gets_keys_in_proportion_to_its_weight(kind: Callable[[dict[str, float]], Placement]) -> None:
    placement = kind({"small": 1.0, "large": 3.0, "none": 0.0})
    shares = Counter(placement.owner(key) for key in KEYS)
    assert "none" not in shares and "none" not in placement.owners(KEYS[0], 3)
    assert 2.4 < shares["large"] / shares["small"] < 3.6
    assert kind({"a": 0.0}).owner("key") is None


@pytest.mark.parametrize("make", [Ring, Rendezvous, small_maglev])
def test_the_order_of_the_nodes_does_not_matter(make: Callable[[list[str]], Placement]) -> None:
    assert not make(NODES).moves(make(NODES[::-1]), KEYS)


@given(
    st.dictionaries(st.sampled_from(NODES), st.floats(0.1, 4), min_size=1),
    st.sampled_from(NODES),
    st.floats(0, 4),
)
@settings(max_examples=50, deadline=None)
def test_rendezvous_moves_keys_only_to_or_from_the_node_that_changes(
    weights: dict[str, float], node: str, weight: float
) -> None:
    before, after = Rendezvous(weights), Rendezvous({**weights, node: weight})
    heavier = weight > weights.get(node, 0)
    for move in before.moves(after, KEYS[:300]):
        assert node == (move.target if heavier else move.source)


@pytest.mark.long
@given(node_lists)
@settings(max_examples=50, deadline=None)
def test_the_keys_of_a_node_that_leaves_go_to_their_second_owner(nodes: list[str]) -> None:
    for before, after in (
        (Rendezvous(nodes), Rendezvous(nodes[1:])),
        (Jump(nodes), Jump(nodes[:-1])),
        (Maglev(nodes, places=SMALL), Maglev(nodes[1:], places=SMALL)),
    ):
        left = (before.nodes.keys() - after.nodes.keys()).pop()
        for key in KEYS[:200]:
            if isinstance(before, Maglev) and before.owner(key) != left:
                continue  # a few of these move, too
            assert after.owner(key) == next((node for node in before.owners(key, 2) if node != left), None)


def test_jump_gives_the_buckets_of_the_paper() -> None:
    known = [(1, 1, 0), (42, 57, 43), (0xDEAD10CC, 1, 0), (0xDEAD10CC, 666, 361), (256, 1024, 520)]
    assert [jump(position, buckets) for position, buckets, _ in known] == [bucket for _, _, bucket in known]


def test_maglev_moves_few_keys_between_the_nodes_that_stay() -> None:
    moves = Maglev(NODES).moves(Maglev(NODES[1:]), KEYS)
    others = [move for move in moves if move.source != NODES[0]]
    assert len(others) < len(KEYS) / 30


def test_the_places_of_a_maglev_table_are_shared_out_evenly() -> None:
    shares = Counter(Maglev(NODES, places=SMALL)._table)
    assert max(shares.values()) - min(shares.values()) <= 1


@given(
    st.dictionaries(st.sampled_from(NODES), st.floats(0.1, 4), min_size=1),
    st.sets(st.integers(), max_size=60),
    st.floats(1, 3),
    st.randoms(use_true_random=False),
)
@settings(max_examples=100, deadline=None)
def test_no_node_gets_more_than_its_bounded_share(
    weights: dict[str, float], keys: set[int], factor: float, rng: random.Random
) -> None:
    placement, order = Rendezvous(weights), sorted(keys, key=lambda _: rng.random())
    bounded = BoundedLoad(placement, order, factor=factor)
    shares = Counter(bounded.owner(key) for key in keys)
    for node, share in shares.items():
        assert node is not None
        assert share <= ceil(factor * len(keys) * weights[node] / sum(weights.values()))
    assert not bounded.moves(BoundedLoad(placement, sorted(keys), factor=factor), sorted(keys))


def test_a_bounded_load_moves_little_more_than_it_must() -> None:
    before, after = (BoundedLoad(Ring(nodes), KEYS) for nodes in (NODES[1:], NODES))
    assert len(before.moves(after, KEYS)) < 2 * len(KEYS) / len(NODES)


def test_invalid_arguments_are_refused() -> None:
    for wrong in (-1.0, float("nan"), float("inf")):
        with pytest.raises(ValueError, match="the weight of a must be"):
            Rendezvous({"a": wrong})
    with pytest.raises(ValueError, match="places must be a prime number, not 1000"):
        Maglev(["a"], places=1000)
    with pytest.raises(ValueError, match="only once"):
        Jump(["a", "b", "a"])
    with pytest.raises(ValueError, match="factor must be at least 1"):
        BoundedLoad(Ring(["a"]), ["key"], factor=0.9)
    for keys in (["key"], []):
        with pytest.raises(KeyError):
            BoundedLoad(Ring(["a"]), keys).owner("another")
    for kind in (Ring, Rendezvous, Maglev):
        with pytest.raises(TypeError, match="nodes must be a list of names"):
            kind("node")
    with pytest.raises(TypeError, match="their order counts"):
        Jump({"a", "b"})  # type: ignore[arg-type]
