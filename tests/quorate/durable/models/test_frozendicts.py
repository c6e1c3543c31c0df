"""A `frozendict` in a model is a container like a tuple: it is fixed, but its values may change."""

from dataclasses import dataclass, make_dataclass
from decimal import Decimal

import pytest

from quorate.core import EncodeError
from quorate.durable.models.copies import detached

from .support import Stored, holding
from .test_values import Size

Lists = frozendict[str, list[int]]


@pytest.mark.parametrize(
    ("hint", "value", "kept"),
    [
        (frozendict[int, bytes], frozendict({2: b"\xff", 1: b""}), frozendict({2: b"\xff", 1: b""})),
        (frozendict[Size, Decimal], frozendict(s=1), frozendict({Size.S: Decimal(1)})),
        (frozendict[str, Decimal], frozendict(s=1), frozendict(s=Decimal(1))),
        (dict[str, bytes], frozendict(a=b"\xff"), {"a": b"\xff"}),
        (set[frozendict[str, Decimal]], {frozendict(a=1)}, {frozendict(a=Decimal(1))}),
    ],
)
def test_it_is_saved_and_loaded(hint, value, kept):
    with (stored := Stored(holding(hint))).message() as state:
        state.x = value
    assert repr(stored.loaded().x) == repr(stored.state.instance().x) == repr(kept)


def test_a_change_of_a_value_is_saved_or_undone_also_after_a_dict_became_frozen():
    with (stored := Stored(holding(dict[str, list[int]]))).message() as state:
        state.x = {"a": [1]}
    with (stored := stored.deployed(holding(Lists))).message() as state:
        state.x["a"].append(2)
    with pytest.raises(ZeroDivisionError), stored.message() as state:
        state.x["a"].append(3)
        raise ZeroDivisionError
    assert repr(stored.loaded().x) == repr(stored.state.instance().x) == "frozendict({'a': [1, 2]})"


def test_two_fields_share_no_value_after_the_message():
    model = make_dataclass("Two", [("x", Lists, frozendict()), ("y", Lists, frozendict())])
    with (stored := Stored(model)).message() as state:
        state.x = state.y = frozendict(a=[1])
    with stored.message() as state:
        state.y["a"].append(2)
    assert stored.loaded() == stored.state.instance() == model(frozendict(a=[1]), frozendict(a=[1, 2]))


def test_unknown_fields_of_its_values_are_kept():
    @dataclass
    class Old:
        n: int = 0

    @dataclass
    class New(Old):
        note: str = ""

    with (stored := Stored(holding(frozendict[str, New]))).message() as state:
        state.x = frozendict(a=New(1, "kept"))
    with stored.deployed(holding(frozendict[str, Old])).message() as state:
        state.x["a"].n = 2
    assert stored.loaded().x == {"a": New(2, "kept")}


def test_a_constant_that_is_assigned_to_a_dict_field_stays_as_it_is():
    constant = frozendict(a=[1])
    with (stored := Stored(holding(dict[str, list[int]]))).message() as state:
        state.x = constant
    with stored.message() as state:
        state.x["a"].append(2)
    assert (constant, stored.loaded().x) == ({"a": [1]}, {"a": [1, 2]})
    assert ["Assign a dict" in one for one in stored.warnings] == [True]


def test_a_caller_shares_none_of_its_values():
    copied = detached(original := frozendict(a=[1]))
    assert repr(copied) == repr(original)
    assert copied["a"] is not original["a"]


@pytest.mark.parametrize(
    ("hint", "value", "why"),
    [
        (Lists, {"a": [1]}, "would be loaded as frozendict"),
        (dict[frozendict[str, int], int], {frozendict(a=1): 1}, "a stored key cannot be a frozendict"),
    ],
)
def test_what_would_not_come_back_is_refused(hint, value, why):
    with pytest.raises(EncodeError, match=why), Stored(holding(hint)).message() as state:
        state.x = value
