"""A deploy that renames or adds a field is rolled back, and then made again."""

import asyncio
from dataclasses import dataclass, make_dataclass, replace

import pytest
from pydantic import AliasChoices, BaseModel, Field, create_model

from quorate.core import Codec, DecodeError, EncodeError
from quorate.durable.models.table import Table
from quorate.durable.models.upgrades import plain_state, upgraded_parts

from .support import Stored, holding


def renamed(*names, **options):
    return Field(validation_alias=AliasChoices(*names), **options)


class Cents(BaseModel):
    cents: int = 0


class Balance(BaseModel):
    balance: int = renamed("balance", "cents", default=0)


@dataclass
class Funds:
    balance: int = renamed("balance", "funds", "cents", default=0)


class Forgotten(BaseModel):
    balance: int = 0


@pytest.fixture(params=[None, dict, Table])
def place(request):
    """Makes the state's model from a record's class, and finds or creates the record in a state."""
    if (mapping := request.param) is None:
        return lambda kind: kind, lambda state, kind: state
    return (
        lambda kind: holding(mapping[int, kind], mapping()),
        lambda state, kind: state.x.setdefault(1, kind(**({"balance": 0} if kind is Funds else {}))),
    )


@pytest.mark.parametrize("kind", [Balance, Funds])
def test_old_code_finds_what_was_created_after_a_rename(place, kind):
    model, record = place
    new = Stored(model(kind))
    for _ in range(2):
        with new.message() as state:
            record(state, kind).balance += 450
    with (old := new.deployed(model(Cents))).message() as state:
        record(state, Cents).cents += 1
    assert record(new.loaded(), kind).balance == 901
    assert new.warnings == old.warnings == []


def test_a_rename_without_an_alias_is_refused_and_changes_nothing(place):
    model, record = place
    with (old := Stored(model(Cents))).message() as state:
        record(state, Cents).cents = 5
    with pytest.raises(DecodeError, match=r"AliasChoices\('balance', 'cents'\).*keep declaring 'cents'"):
        record(old.deployed(model(Forgotten)).loaded(), Forgotten)
    assert record(old.deployed(model(Balance)).loaded(), Balance).balance == 5


def test_two_values_of_one_field_are_refused(place):
    class Both(Cents, Forgotten): ...

    model, record = place
    with (old := Stored(model(Both))).message() as state:
        record(state, Both).cents = record(state, Both).balance = 5
    with pytest.raises(DecodeError, match=r"both as 'balance' and as 'cents'.*upgrade"):
        record(old.deployed(model(Balance)).loaded(), Balance)


def test_a_value_under_the_new_name_stays_there(place):
    model, record = place
    with (old := Stored(model(Forgotten))).message() as state:
        record(state, Forgotten).balance = 5
    with old.deployed(model(Balance)).message() as state:
        record(state, Balance).balance += 1
    assert record(old.loaded(), Forgotten).balance == 6


def test_two_fields_that_start_from_one_are_stored_apart(place):
    class Split(Balance):
        limit: int = renamed("limit", "cents", default=0)

    model, record = place
    with (old := Stored(model(Cents))).message() as state:
        record(state, Cents).cents = 5
    with (new := old.deployed(model(Split))).message() as state:
        record(state, Split).balance += 1
    assert record(new.loaded(), Split) == Split(balance=6, limit=5)


def test_a_renamed_table_keeps_its_stored_name_also_in_an_upgrade():
    new = Stored(create_model("New", y=(Table[int, int], renamed("y", "x"))))
    with new.message() as state:
        state.y[1] = 2
    assert new.deployed(holding(Table[int, int], Table())).loaded().x == {1: 2}
    where = new.schema, new.parts, Codec()
    assert asyncio.run(plain_state(*where)) == {"x": {1: 2}}
    with pytest.raises(EncodeError, match="integer"):
        asyncio.run(upgraded_parts(*where, {"x": {1: None}}))


@pytest.mark.parametrize("mapping", [dict, Table])
@pytest.mark.parametrize("slots", [False, True])
def test_a_copy_that_drops_a_newer_field_warns(mapping, slots):
    noted = make_dataclass("Line", [("n", int), ("note", str)])
    line = make_dataclass("Line", [("n", int)], slots=slots)
    with (new := Stored(holding(mapping[int, noted], mapping()))).message() as state:
        state.x.update({key: noted(1, "gift") for key in range(3)})
    with (old := new.deployed(holding(mapping[int, line], mapping()))).message() as state:
        state.x[0].n += 1
        state.x[3], state.x[4] = state.x.pop(1), line(1)
    with old.message() as state:
        state.x.pop(2)
    assert old.warnings == []
    with old.message() as state:
        state.x[0] = replace(state.x[0], n=5)
    (warning,) = old.warnings
    assert "['note']" in warning
    assert "in place" in warning
