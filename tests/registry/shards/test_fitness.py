from pathlib import Path

from quorate.consensus import KeyValue
from quorate.core import Codec
from quorate.registry.records.members import Starts, decode_member
from quorate.registry.singletons.shards.fitness import Fitness, fingerprint

STORED = Path(__file__).parents[2] / "released" / "member-unfit.msgpack"


def fail(fitness, keys, *, has_state=True, allows_trial=True, now=0.0):
    """Returns whether a verdict has begun."""
    for key in keys:
        fitness.failed("cart", key.encode(), now, has_state=has_state)
    return fitness.judge("cart", now, allows_trial=allows_trial)


def test_keys_do_not_count_beside_one_that_runs_or_across_a_good_start():
    fitness = Fitness()
    fitness.starts("activation")
    fitness.began("activation", "cart")
    assert not fail(fitness, "abcde")
    fitness = Fitness()
    fail(fitness, "ab")
    fitness.started_well("cart", b"z", 0.0)
    assert not fail(fitness, "cd")


def test_after_a_good_start_only_keys_that_are_known_to_start_count():
    fitness = Fitness()
    for key in "abc":
        fitness.started_well("cart", key.encode(), 0.0)
    assert not fail(fitness, "uvwxyz", has_state=False)
    assert fitness.report(1.0) == Starts()
    assert fail(fitness, "abc", has_state=False, allows_trial=False)


def test_unknown_keys_lead_to_a_trial_only_while_that_is_allowed():
    fitness = Fitness()
    assert not fail(fitness, "abc", has_state=False, allows_trial=False)
    assert fail(fitness, "")
    fail(fitness, "", allows_trial=False, now=1)
    assert [*fitness.unfit(1)] == []


def test_the_node_is_tried_again_ever_more_rarely():
    fitness = Fitness()
    assert fail(fitness, "abc")
    assert ([*fitness.unfit(119)], [*fitness.unfit(121)]) == (["cart"], [])
    assert fail(fitness, "abc", now=121)
    assert [*fitness.unfit(360)] == ["cart"]
    fitness.started_well("cart", b"z", 360)
    assert [*fitness.unfit(360)] == []


def test_only_a_start_after_the_failure_on_another_node_is_reported():
    fitness, keys = Fitness(), [("cart", fingerprint("cart", key)) for key in (b"a", b"b")]
    fitness.started_well("cart", b"a", 0.0)
    fitness.watch(frozenset(keys))
    fitness.started_well("cart", b"b", 1.0)
    assert fitness.report(1.0).passed == {keys[1]}
    fitness.watch(frozenset())
    assert fitness.report(1.0) == Starts()


def test_the_stored_member_record_is_read():
    member = decode_member(Codec(), KeyValue(b"k", STORED.read_bytes(), 1, 1, 1))
    assert (member.gives_up("cart"), member.gives_up("room")) == (True, False)
    assert member.starts == Starts(
        failing=frozenset({("cart", fingerprint("cart", b"a"))}),
        passed=frozenset({("room", fingerprint("room", b"b"))}),
        retries=frozenset({b"smailer"}),
    )
