from pathlib import Path

from quorate.consensus import KeyValue
from quorate.core import Codec
from quorate.registry.records.members import decode_member
from quorate.registry.shards.fitness import Fitness

STORED = Path(__file__).parents[2] / "released" / "member-unfit.msgpack"


def fail(fitness, keys, *, others=0, now=0.0):
    return [fitness.failed("cart", key.encode(), others, now) for key in keys][-1]


def test_bad_keys_do_not_count_beside_one_that_runs_or_after_a_good_start():
    assert not fail(Fitness(), "abcde", others=1)
    fitness = Fitness()
    fail(fitness, "ab")
    fitness.started_well("cart", b"z", 0.0)
    assert not fail(fitness, "cd")


def test_the_node_is_tried_again_ever_more_rarely():
    fitness = Fitness()
    assert fail(fitness, "abc")
    assert ([*fitness.unfit(119)], [*fitness.unfit(121)]) == (["cart"], [])
    assert fail(fitness, "abc", now=121)
    assert [*fitness.unfit(360)] == ["cart"]
    fitness.started_well("cart", b"z", 360)
    assert not fitness.unfit(360)


def test_keys_that_fail_elsewhere_count_no_more():
    fitness = Fitness()
    fail(fitness, "abc")
    fitness.fail_elsewhere("cart", [b"z"], 1)
    assert fitness.unfit(1)
    fitness.fail_elsewhere("cart", [b"a"], 1)
    assert not fitness.unfit(1)
    assert not fail(fitness, "abc", now=2)


def test_the_stored_member_record_is_read():
    member = decode_member(Codec(), KeyValue(b"k", STORED.read_bytes(), 1, 1, 1))
    assert (member.gives_up("cart"), member.gives_up("room")) == (True, False)
