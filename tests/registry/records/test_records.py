"""The records in the store: what a node writes, and how it decodes records of later versions."""

import math
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus import KeyValue
from quorate.core import Codec, DecodeError, Pid
from quorate.hashing import WEIGHT_LIMIT
from quorate.registry.names import registration
from quorate.registry.records import members, singleton_records
from quorate.registry.records.members import Member
from quorate.registry.records.singleton_records import (
    MISSING_LIMIT,
    Checkpoint,
    History,
    Missing,
    OwnerRecord,
    SingletonSpec,
)

CODEC = Codec()
HOST = Pid("a@h:1", 2, 3)


def stored(value: bytes, key: bytes = b"n/sx") -> KeyValue:
    return KeyValue(key, value, 7, 8, 1, 9)


@pytest.mark.parametrize(
    ("value", "decode"),
    [
        (
            members.encode_member(CODEC, Member("a@h:1", 2, HOST, 2, exports=frozenset("L"))),
            members.decode_member,
        ),
        (registration.encode_record(CODEC, HOST, {"zone": "eu"}, 5), registration.decode_entry),
        (singleton_records.encode_spec(CODEC, SingletonSpec("L", "x")), singleton_records.decode_spec),
        (
            singleton_records.assignment(CODEC, b"name", "a@h:1", 0)[1][0].value,
            singleton_records.decode_assignment,
        ),
        (
            singleton_records.encode_owner(CODEC, OwnerRecord("a@h:1", 2, HOST, 0, 0)),
            singleton_records.decode_owner,
        ),
        (
            singleton_records.encode_checkpoint(CODEC, Checkpoint(5, b"state")),
            singleton_records.decode_checkpoint,
        ),
        (
            singleton_records.encode_history(
                CODEC, History(6, "a@h:1", (Missing(5, "b@h:1", 2, (3, 4)),), 3)
            ),
            singleton_records.decode_history,
        ),
        (
            singleton_records.encode_history(CODEC, History(6, None, (), 1, (3, 5))),
            singleton_records.decode_history,
        ),
        (
            singleton_records.encode_failure(
                CODEC, singleton_records.StartFailure("a@h:1", "why", 7, 5.0, 3, 60.0, (Pid("a@h:1", 1, 2),))
            ),
            singleton_records.decode_failure,
        ),
    ],
)
def test_a_record_with_a_field_more_reads_as_one_without(value: bytes, decode: Callable[..., Any]) -> None:
    more = CODEC.encode([*CODEC.decode(value), {"added": "later"}])
    assert decode(CODEC, stored(more)) == decode(CODEC, stored(value))
    with pytest.raises(DecodeError):
        decode(CODEC, stored(CODEC.encode([5] * 9)))


def test_a_whole_number_is_a_weight() -> None:
    record = stored(members.encode_member(CODEC, Member("a@h:1", 2, HOST, weight=2)))
    assert members.decode_member(CODEC, record).weight == 2.0
    plain = CODEC.encode(["a@h:1", 2, HOST, 2, False, []])
    assert members.decode_member(CODEC, stored(plain)).weight == 2.0


@pytest.mark.parametrize(("weight", "taken"), [(500.0, WEIGHT_LIMIT), (-1.0, 0.0), (math.nan, 0.0)])
def test_a_weight_that_no_ring_takes_is_the_nearest_that_it_does(weight: float, taken: float) -> None:
    """Else one node of another version could stop the placement of all singletons."""
    record = stored(members.encode_member(CODEC, Member("a@h:1", 2, HOST, weight)))
    assert members.decode_member(CODEC, record).weight == taken


@given(
    st.lists(st.sampled_from(["dies", "dies", "dies", "merges the oldest", "merges the newest"]), max_size=60)
)
def test_a_state_that_no_owner_has_had_is_missing_or_known_to_be_forgotten(steps: list[str]) -> None:
    """Otherwise its node assumes that a later owner has received it, and deletes it."""
    history, taken = History(), set[int]()
    for fence, step in enumerate(steps, 1):
        history = singleton_records.decode_history(
            CODEC,
            stored(singleton_records.encode_history(CODEC, replace(history, fence=fence, node="a@h:1"))),
        )
        if step != "dies" and history.missing:
            merged = history.missing[0 if step == "merges the oldest" else -1].fence
            history = history.without((merged,))
            taken.add(merged)
        history = history.ended(base=0)
        assert len(history.missing) <= MISSING_LIMIT
        for ended in range(1, fence + 1):
            if ended not in taken:
                assert history.lacks(ended) or not history.knows(ended)


GIVEN_UP = History(9, "a@h:1", (Missing(4, "b@h:1", 2, (3,)),), forgotten=1, given_up=(3, 6))


def test_a_history_keeps_the_states_that_were_given_up() -> None:
    value = singleton_records.encode_history(CODEC, GIVEN_UP)
    history = singleton_records.decode_history(CODEC, stored(value))
    assert history == GIVEN_UP
    assert [fence for fence in range(1, 10) if not history.knows(fence)] == [1, 3, 6]


def test_an_earlier_release_takes_no_state_that_was_given_up_for_received() -> None:
    """Up to 0.6.0, a node reads and writes four fields. It sets more states aside, and deletes none that no owner has had."""
    fields = CODEC.decode(singleton_records.encode_history(CODEC, GIVEN_UP))
    assert isinstance(fields, list)
    history = singleton_records.decode_history(CODEC, stored(CODEC.encode(fields[:4])))
    assert history == History(9, "a@h:1", GIVEN_UP.missing, forgotten=6)
    assert [fence for fence in range(1, 10) if not history.knows(fence)] == [1, 2, 3, 5, 6]


def test_a_history_forgets_the_oldest_states_that_were_given_up() -> None:
    history, last = History(), MISSING_LIMIT + 2
    for fence in range(1, last + 1):
        history = history.lacking(Missing(fence, "a@h:1", 0)).expired([fence])
    assert history == History(forgotten=2, given_up=tuple(range(3, last + 1)))


def test_a_member_record_with_a_field_that_is_no_longer_written_is_read() -> None:
    member = Member("a@h:1", 2, HOST, 2, cordoned=True)
    fields = CODEC.decode(members.encode_member(CODEC, member))
    assert isinstance(fields, list)
    assert members.decode_member(CODEC, stored(CODEC.encode([*fields, True]))).cordoned


def test_a_member_record_has_host_and_process_id_unless_it_is_of_an_earlier_release() -> None:
    fields = CODEC.decode(
        members.encode_member(CODEC, Member("a@h:1", 2, HOST, hostname="web", process_id=7))
    )
    assert isinstance(fields, list)
    new, old = (members.decode_member(CODEC, stored(CODEC.encode(some))) for some in (fields, fields[:21]))
    assert (new.hostname, new.process_id, old.hostname, old.process_id) == ("web", 7, "", 0)
