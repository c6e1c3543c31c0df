"""A load also keeps what `==` does not see, or the save is refused."""

import asyncio
from collections import defaultdict
from dataclasses import field, make_dataclass
from datetime import datetime, time, timedelta, timezone
from decimal import Decimal
from enum import StrEnum
from typing import Annotated, Any

import pytest
from pydantic import AliasChoices, BaseModel, Field, Secret, create_model
from typing_extensions import TypedDict

from quorate.core import Codec, Exports
from quorate.core.values.canonical import fingerprint
from quorate.durable.entities.contents import plain_value
from quorate.durable.models.rows import encode_key
from quorate.durable.models.table import Table
from quorate.durable.models.upgrades import plain_state, upgraded_parts

from .support import Stored, holding

Size = StrEnum("Size", "S M")


class Patch(BaseModel):
    name: str | None = None
    mail: str | None = None
    tags: list[str] = []


class Frozen(BaseModel, frozen=True):
    name: str = ""
    price: Decimal = Decimal(0)


class Renamed(BaseModel):
    name: str = ""
    address: str | None = Field(None, validation_alias=AliasChoices("address", "mail"))


class Open(Patch, extra="allow"):
    @classmethod
    def model_construct(cls, _fields_set=None, **values):
        return super().model_construct(set(values), **values)


def saved(hint, value):
    with (stored := Stored(holding(hint, Table() if isinstance(value, Table) else None))).message() as state:
        state.x = value
    return stored


@pytest.mark.parametrize(
    ("hint", "value", "find"),
    [
        (Patch, Patch(name=None), lambda x: x),
        (Open, Open(name="a"), lambda x: x),
        (Renamed, Renamed(name="a"), lambda x: x),
        (Frozen, Frozen.model_construct({"name"}, name="a", price=0), lambda x: x),
        (list[Patch], [Patch(), Patch(name=None)], lambda x: x[1]),
        (list[Patch], [Patch(name="a")] * 2, lambda x: x[1]),
        (dict[int, tuple[Patch]], {1: (Patch(name="a"),)}, lambda x: x[1][0]),
        (set[Frozen], {Frozen(name="a")}, lambda x: next(iter(x))),
        (Secret[Patch], Secret[Patch](Patch(name="a")), lambda x: x.get_secret_value()),
        (Table[int, Patch], Table({1: Patch(name="a")}), lambda x: x[1]),
    ],
)
def test_the_fields_that_were_set_come_back(hint, value, find):
    stored = saved(hint, value)
    for state in (stored.state.instance(), stored.loaded()):
        assert find(state.x).model_fields_set == {"name"}


@pytest.mark.parametrize("value", [None, "a"])
@pytest.mark.parametrize("place", ["state", "field", "row", "rows"])
def test_setting_a_field_is_saved_or_undone(place, value):
    stored, find = {
        "state": lambda: (Stored(Patch), lambda state: state),
        "field": lambda: (saved(Patch, Patch()), lambda state: state.x),
        "row": lambda: (saved(Table[int, Patch], Table({1: Patch()})), lambda state: state.x[1]),
        "rows": lambda: (saved(dict, {}).deployed(holding(Patch)), lambda state: state.x),
    }[place]()
    with stored.message() as state:
        find(state).tags.append("in place")
    with pytest.raises(KeyError), stored.message() as state:
        find(state).name = value
        raise KeyError
    with stored.message() as state:
        find(state).mail = value
        assert stored.state.changed() == (value is not None)  # an equal value forbids no call
    for state in (stored.state.instance(), stored.loaded()):
        assert find(state).model_dump(exclude_unset=True) == {"mail": value}
        assert find(state).tags == ["in place"]
    assert (stored.parts.get(b"x\0" + encode_key("mail")) is not None) == (place == "rows")


def test_an_assigned_state_has_its_own_set_fields():
    with (stored := Stored(Patch)).message() as state:
        state.name = "a"
    with stored.message():
        stored.state.replace(Patch(mail="b"))
    assert stored.loaded().model_fields_set == stored.state.instance().model_fields_set == {"mail"}


def test_a_field_that_other_code_has_assigned_counts_as_set():
    with (stored := Stored(Patch)).message() as state:
        state.name = "a"
    stored.parts.set(b"mail", Codec().encode("b"))
    assert stored.loaded().model_fields_set == {"name", "mail"}


def test_a_field_stays_unset_through_code_that_does_not_know_it():
    stored = saved(Patch, Patch(name="a"))
    with stored.deployed(holding(create_model("Old", name=str))).message() as state:
        state.x.name = "b"
    assert stored.loaded().x.model_dump(exclude_unset=True) == {"name": "b"}


def test_an_upgrade_sets_only_what_it_assigns():
    stored = saved(Patch, Patch(name="a"))
    old = asyncio.run(plain_state(stored.schema, stored.parts, Codec()))
    old["x"]["mail"] = "b"
    for part, data in asyncio.run(upgraded_parts(stored.schema, stored.parts, Codec(), old)).items():
        stored.parts.set(part, data)
    assert stored.loaded().x.model_fields_set == {"name", "mail"}


@pytest.mark.parametrize("hint", [Any, dict[str, Any]])
def test_code_without_the_class_finds_a_dict(hint):
    stored, fields = saved(Patch, Patch(name="a")), {"name": "a", "mail": None, "tags": []}
    assert Codec().decode(stored.written[b"x"]) == plain_value(stored.written[b"x"]) == fields
    with stored.deployed(holding(hint)).message() as state:
        assert state.x == fields
        state.x["mail"] = "b"
    assert stored.loaded().x == Patch(name="a", mail="b")


@pytest.mark.long
def test_unset_fields_do_not_count_for_the_size_limit():
    assert saved(list[Patch], [Patch() for _ in range(10_000)]).loaded().x[-1].model_fields_set == set()


def test_a_message_keeps_the_set_fields_of_a_model_with_its_own_construction():
    (exports := Exports()).export(Open)
    codec = Codec(exports)
    assert codec.decode(codec.encode(Open(name="a", more=1))).model_fields_set == {"name", "more"}


@pytest.mark.parametrize("value", [datetime(2020, 1, 2), time(3)])
def test_a_fixed_offset_keeps_its_name(value):
    named, bare = (value.replace(tzinfo=timezone(timedelta(hours=1), *name)) for name in (["CET"], []))
    assert saved(type(value), named).loaded().x.tzname() == "CET"
    assert fingerprint(Codec(), [named, {named}], {}, 8) == fingerprint(Codec(), [bare, {bare}], {}, 8)


def test_a_typed_dict_keeps_its_order():
    class Pair(TypedDict):
        a: int
        b: int

    assert list(saved(list[Pair], [{"b": 1, "a": 2}]).loaded().x[0]) == ["b", "a"]


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (set[Size], {"m"}),
        (frozenset[float], frozenset({1})),
        (dict[Size, int], {"m": 1}),
        (dict[tuple[Size, int], int], {("m", 1): 1}),
        (defaultdict[str, float], defaultdict(int)),
        (dict[str, int], {Size.M: 1}),
    ],
)
def test_keys_and_members_have_the_type_that_a_load_gives_them(hint, value):
    stored = saved(hint, value)
    assert repr(stored.state.instance().x) == repr(stored.loaded().x)


def test_a_defaultdict_keeps_its_default_or_warns():
    stored = saved(defaultdict[str, int], defaultdict(lambda: 100, a=1))
    assert "default_factory" in stored.warnings[0]
    assert stored.loaded().x == {"a": 1} and stored.state.instance().x["b"] == 100
    assert saved(defaultdict[str, int], defaultdict(lambda: 0)).loaded().x["a"] == 0
    cured = defaultdict[str, Annotated[int, Field(default_factory=lambda: 100)]]
    assert saved(cured, defaultdict(lambda: 100)).loaded().x["a"] == 100


@pytest.mark.parametrize("namespace", [{}, {"__post_init__": lambda self: None}])
def test_a_defaultdict_is_loaded_with_the_default_that_its_field_declares(namespace):
    declared = field(default_factory=lambda: defaultdict(lambda: 100))
    stored = Stored(
        make_dataclass("Quotas", [("x", defaultdict[str, int] | None, declared)], namespace=namespace)
    )
    with stored.message() as state:
        state.x["a"] -= 1
    assert (stored.loaded().x["a"], stored.loaded().x["b"], state.x["b"]) == (99, 100, 100)
    with stored.message() as state:
        state.x = None
    with stored.message() as state:
        state.x = defaultdict(int)
    assert ["another default" in text for text in stored.warnings] == [True]
