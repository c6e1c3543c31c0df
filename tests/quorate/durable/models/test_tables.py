"""`Table` fields."""

import enum
import weakref
from copy import deepcopy
from dataclasses import dataclass, field

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pydantic import BaseModel, Secret

from quorate.core import DecodeError, EncodeError
from quorate.durable.models import stored_table
from quorate.durable.models.copies import detached
from quorate.durable.models.table import Table

from .support import Stored, holding


@dataclass
class Payment:
    cents: int = 0
    notes: list[str] = field(default_factory=list)


class Purse(BaseModel):
    history: Table[int, Payment]
    archive: Table[int, Payment]


def filled(count):
    with (stored := Stored(Purse)).message() as state:
        state.history.update((key, Payment(key)) for key in range(count))
    return stored


def test_a_model_with_a_table_works_without_a_node():
    purse = Purse()
    purse.history[2] = Payment(2)
    purse.history.setdefault(1, Payment()).cents += 1
    assert list(purse.history.items()) == [(1, Payment(1)), (2, Payment(2))]
    assert Purse.model_validate_json(purse.model_dump_json()) == purse == deepcopy(purse) != Purse()
    assert "required" not in Purse.model_json_schema()


def test_a_reply_has_copies_of_the_rows():
    with (stored := filled(1)).message() as state:
        reply = detached(state)
        reply.history[0].notes.append("mine")
    assert type(reply.history) is dict
    assert reply.model_dump()["history"] == {0: {"cents": 0, "notes": ["mine"]}}
    assert stored.written == {}


def test_a_message_loads_and_writes_only_the_rows_that_it_touches():
    loads = []

    @dataclass
    class Counted(Payment):
        def __post_init__(self):
            loads.append(self.cents)

    @dataclass
    class Counting:
        history: Table[int, Counted]

    stored = filled(50).deployed(Counting)
    for _ in range(2):  # the first message has not left its rows in memory
        loads.clear()
        with stored.message() as state:
            state.history[7].notes.append(str(state.history[8].cents))
            del state.history[next(iter(state.history))]
        assert (loads, len(stored.written)) == ([7, 8, 7], 2)


def test_a_kept_row_and_a_kept_part_of_one_are_still_saved():
    with (stored := filled(2)).message() as state:
        row, notes = state.history[0], state.history[1].notes
        new = state.history[2] = Payment()
    notes.append("undone")
    stored.state.forget()
    with stored.message():
        row.cents = new.cents = 9
        notes.append("late")
    assert stored.loaded().history == {0: Payment(9), 1: Payment(1, ["late"]), 2: Payment(9)}


def test_a_table_can_be_moved_and_replaced():
    with (stored := filled(2)).message() as state:
        state.archive = state.history
        new = state.history = Table({5: Payment()})
    assert stored.loaded() == Purse(history={5: Payment()}, archive={0: Payment(0), 1: Payment(1)})
    with pytest.raises(EncodeError, match="Read it from self"), stored.message():
        new[6] = Payment()
    with stored.message():
        stored.state.replace(Purse())
    assert stored.parts.all() == []


@pytest.mark.parametrize("direction", [iter, reversed])
def test_a_loop_goes_on_across_commits(direction):
    stored, seen = filled(5), []
    stored.state.instance().history[5] = Payment()
    for key in direction(stored.state.instance().history):
        seen.append(key)
        with stored.message() as state:
            if key % 2:
                del state.history[key]
    assert seen == list(direction(range(6)))


def test_keys_have_their_declared_type():
    colour = enum.Enum("Colour", "RED")
    with (stored := Stored(holding(Table[tuple[colour, str], int], Table()))).message() as state:
        state.x[colour.RED, "a"] = 1
    assert list(stored.loaded().x) == [(colour.RED, "a")]
    with pytest.raises(EncodeError, match=r"history\[\.\.\.\].*key"):
        filled(0).loaded().history["1"] = Payment()


def test_a_row_that_does_not_fit_fails_only_the_messages_that_read_it():
    with (old := Stored(holding(Table, Table()))).message() as state:
        state.x.update({1: {"cents": 1}, 2: {"cents": "many"}})
    rows = old.deployed(holding(Table[int, Payment], Table())).loaded().x
    assert rows[1] == Payment(1)
    with pytest.raises(DecodeError, match=r"state\.x\[2\]\.cents"):
        rows.get(2)
    with pytest.raises(DecodeError, match=r"key of self\.state\.x\[1\]"):
        old.deployed(holding(Table[str, Payment], Table())).loaded()


STEPS = st.tuples(
    st.sampled_from(["put", "change", "pop", "last", "clear", "commit", "undo"]), st.integers(0, 4)
)


@pytest.mark.long
@settings(max_examples=60, deadline=None)
@given(st.lists(STEPS, max_size=25))
def test_a_table_behaves_as_a_sorted_dict(steps):
    stored = filled(3)
    table, saved = stored.state.instance().history, dict(stored.loaded().history)
    plain = deepcopy(saved)
    for step, key in steps:
        if step == "commit":
            with stored.message():
                saved = deepcopy(plain)
        elif step == "undo":
            stored.state.forget()
            plain = deepcopy(saved)
        elif step == "last" and plain:
            assert table.popitem() == (max(plain), plain.pop(max(plain)))
        for one in (table, plain):
            if step == "put":
                one[key] = Payment(9)
            elif step == "change":
                one.setdefault(key, Payment()).notes.append("a")
            elif step == "pop":
                one.pop(key, None)
            elif step == "clear":
                one.clear()
        assert (list(table.items()), len(table)) == (sorted(plain.items()), len(plain))
        assert stored.loaded().history == saved


@pytest.mark.parametrize("view", ["keys", "values", "items"])
def test_a_view_can_be_reversed(view):
    table = filled(3).loaded().history
    assert list(reversed(getattr(table, view)())) == list(reversed(getattr(dict(table), view)()))


def test_a_table_is_merged_as_a_dict_is():
    with (stored := filled(2)).message() as state:
        table, other = state.history, {1: Payment(7), 2: Payment(8)}
        assert (table | other, other | table) == (dict(table) | other, other | dict(table))
        state.history |= other
        state.history |= [(3, Payment(9))]
        assert state.history is table
    assert len(stored.written) == 3
    assert stored.loaded().history == {0: Payment(0), 1: Payment(7), 2: Payment(8), 3: Payment(9)}


def test_a_copy_is_shallow_and_in_memory():
    with (stored := filled(2)).message() as state:
        copy = state.history.copy()
        del copy[0]
        copy[1].cents = 5
    assert stored.loaded().history == {0: Payment(0), 1: Payment(5)}


def test_an_assigned_list_fails_with_a_cure_that_has_the_type_of_the_field():
    with pytest.raises(EncodeError, match=r"Assign quorate\.Table\("), filled(0).message() as state:
        state.history = []


def test_a_dict_that_was_assigned_to_two_tables_is_let_go():
    with (stored := Stored(Purse)).message() as state:
        state.history = state.archive = {1: Payment(1)}
        row = weakref.ref(state.history[1])
    stored.state.changes()
    assert row() is None
    assert stored.loaded() == Purse(history={1: Payment(1)}, archive={1: Payment(1)})


def test_many_kept_rows_warn_even_if_only_encoding_shows_their_changes(monkeypatch):
    monkeypatch.setattr(stored_table, "MANY_ROWS", 3)
    monkeypatch.setattr(stored_table, "MANY_STEPS", 3)
    stored, kept = (
        Stored(holding(Table[int, Secret[list[int]]], Table())),
        [Secret[list[int]]([]) for _ in range(3)],
    )
    stored.state.instance().x.update(enumerate(kept))
    for _ in range(4):
        with stored.message():
            pass
    assert "keeps many rows in use" in "".join(stored.warnings)
