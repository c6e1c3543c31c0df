"""Sorted keys: after any puts and removals, a range is what a sorted dictionary would return."""

import sys
from itertools import islice

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.state import keyspace
from quorate.consensus.state.keyspace import KeySpace, successor
from quorate.consensus.store import KeyValue
from tests.consensus.state import strategies


def item(key: bytes, number: int = 1) -> KeyValue:
    return KeyValue(key, b"%d" % number, number, number, 1)


steps = st.lists(
    st.tuples(st.sampled_from(["put", "put", "remove", "range"]), strategies.keys | st.binary(max_size=2)),
    max_size=60,
)


@pytest.mark.long
@given(steps, st.sampled_from([2, 3, 1024]))
def test_a_range_is_what_a_sorted_dictionary_gives(script: list[tuple[str, bytes]], run_limit: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(keyspace, "RUN_LIMIT", run_limit)
        space, model = KeySpace(), dict[bytes, KeyValue]()
        for number, (step, key) in enumerate([*script, ("range", b"")]):
            if step == "put":
                space.put(item(key, number))
                model[key] = item(key, number)
            elif step == "remove":
                assert space.remove(key) == model.pop(key, None)
            else:
                assert space.range(key) == [model[k] for k in sorted(model) if k.startswith(key)]
                assert space.count(key) == len(space.range(key))
                for after in (b"", key, *model):
                    later = [kv for kv in space.range(key) if kv.key > after]
                    assert space.page(key, after, 2) == later[:2]
            assert (len(space), space.get(key)) == (len(model), model.get(key))
            assert list(space) == [model[k] for k in sorted(model)]
        assert space.view() == model


few_keys = st.sampled_from([b"", *(b"%d" % number for number in range(12))])


@pytest.mark.long
@given(
    st.lists(st.tuples(st.sampled_from(["put", "put", "remove", "freeze", "read"]), few_keys), min_size=30)
)
def test_frozen_keys_stay_as_they_were_whatever_changes_while_they_are_read(script) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(keyspace, "RUN_LIMIT", 2)
        space, readers = KeySpace(), []
        for number, (step, key) in enumerate(script):
            if step == "put":
                space.put(item(key, number))
            elif step == "remove":
                space.remove(key)
            elif step == "freeze":
                readers.append((frozen := space.frozen(), iter(frozen), [], list(space)))
            else:
                for _, rest, read, _ in readers:
                    read.extend(islice(rest, 1))
        for frozen, rest, read, expected in readers:
            assert [*read, *rest] == list(frozen) == expected and len(frozen) == len(expected)


def test_a_space_keeps_nothing_for_frozen_keys_that_are_no_longer_used() -> None:
    space = KeySpace([old := item(b"a")])
    before, frozen = sys.getrefcount(old), space.frozen()
    space.put(item(b"a", 2))
    assert sys.getrefcount(old) == before
    del frozen
    assert sys.getrefcount(old) == before - 1


def test_a_space_that_was_filled_at_once_is_in_order() -> None:
    space = KeySpace([item(b"b"), item(b"a"), item(b"c")])
    assert [kv.key for kv in space.range(b"")] == [b"a", b"b", b"c"]


def test_hidden_keys_are_absent_wherever_they_are_looked_for_until_they_are_removed() -> None:
    kept, lost = item(b"b"), KeyValue(b"a", b"", 1, 1, 1, session=7)
    space = KeySpace([kept, lost])
    space.hide([7, 8], 1)
    frozen = space.frozen()
    assert (len(space), space.get(b"a"), space.get(b"b"), space.view()) == (1, None, kept, {b"b": kept})
    assert list(space) == list(frozen) == space.range(b"") == space.page(b"", b"", 1) == [kept]
    assert space.view(hidden=True) == {b"a": lost, b"b": kept}
    assert space.remove(b"a") == lost
    assert len(space) == 1
    space.unhide()
    assert list(space) == list(frozen) == [kept] and len(frozen) == 1


def test_the_successor_of_a_prefix_is_above_all_its_keys_and_not_above_others() -> None:
    assert successor(b"ab") == b"ac"
    assert successor(b"a\xff\xff") == b"b"
    assert successor(b"\xff\xff") is None
    assert successor(b"") is None


def test_a_copy_of_the_range_is_not_touched_by_later_changes() -> None:
    space = KeySpace([item(b"a")])
    before = space.range(b"")
    space.put(item(b"b"))
    space.remove(b"a")
    assert before == [item(b"a")]
