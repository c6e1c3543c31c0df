"""Two versions of a model share one stored state."""

import asyncio
from dataclasses import dataclass, field, make_dataclass
from typing import Annotated
from uuid import UUID, uuid4

import pytest
from pydantic import AfterValidator, AliasChoices, BaseModel, Field, create_model, model_validator
from typing_extensions import TypedDict

from quorate.core import Codec, DecodeError, EncodeError
from quorate.durable.models.table import Table
from quorate.durable.models.upgrades import plain_state, upgraded_parts

from .support import Stored, holding


@dataclass(frozen=True)
class New:
    name: str = ""
    credit: int = 0


class Old(BaseModel, frozen=True):
    name: str = ""


def storing(hint, value):
    with (stored := Stored(holding(hint, type(value)()))).message() as state:
        state.x = value
    return stored


@pytest.mark.parametrize("mapping", [dict, Table])
@pytest.mark.parametrize(
    "old",
    [
        make_dataclass("Old", [("name", str)]),
        make_dataclass("Old", [("name", str)], slots=True),
        *(
            create_model("Old", name=str, __config__={"extra": extra, "validate_assignment": checks})
            for extra in ("ignore", "forbid", "allow")
            for checks in (False, True)
        ),
    ],
)
def test_unknown_fields_follow_their_object(old, mapping):
    new = storing(mapping[str, list[New]], mapping({"a": [New("a", 1), New("b", 2), New("c", 3)]}))
    former = new.deployed(holding(mapping[str, list[old]], mapping()))
    with former.message() as state:
        state.x["b"] = [old(name="fresh"), state.x["a"].pop(0)]
        state.x["a"].reverse()
    state.x["a"].clear()
    former.state.forget()
    with former.message() as state:
        state.x["b"][1].name = "A"
        state.x["a"][0].name = "C"
    assert new.loaded().x == {"a": [New("C", 3), New("b", 2)], "b": [New("fresh"), New("A", 1)]}


def test_unknown_fields_survive_model_copy_and_are_not_shown():
    new = storing(New, New("ada", 500))
    with new.deployed(holding(Old)).message() as state:
        state.x = state.x.model_copy(update={"name": "Ada"})
    assert state.x == Old(name="Ada")
    assert state.x.model_dump() == dict(state.x) == {"name": "Ada"}
    assert new.loaded().x == New("Ada", 500)


def test_unknown_fields_of_a_frozen_dataclass_warn_of_replace():
    former = storing(New, New("ada", 500)).deployed(
        holding(make_dataclass("Old", [("name", str)], frozen=True))
    )
    former.loaded()
    assert "['credit']" in former.warnings[0]


def test_unknown_keys_of_a_typed_dict_survive():
    class Named(TypedDict):
        name: str

    new = storing(list[New], [New("ada", 500)])
    with new.deployed(holding(list[Named])).message() as state:
        state.x[0]["name"] = "Ada"
    assert new.loaded().x == [New("Ada", 500)]


@pytest.mark.parametrize(
    "hint", [set[Old], Annotated[list[Old], AfterValidator(lambda old: sorted(old, key=repr))]]
)
def test_unknown_fields_survive_a_new_order(hint):
    people = [New(name, credit) for credit, name in enumerate("dcbae")]
    new = storing(list[New], list(people))
    with new.deployed(holding(hint)).message() as state:
        state.x.remove(Old(name="e"))
    assert set(new.loaded().x) == set(people[:-1])


class Credit(BaseModel):
    credit: int = 0
    other: str = ""


class Aliased(BaseModel, extra="forbid"):
    cents: int = Field(0, validation_alias=AliasChoices("cents", "credit"))


class Converted(BaseModel):
    cents: int = 0

    @model_validator(mode="before")
    @classmethod
    def renamed(cls, data):
        if "credit" in data:
            data["cents"] = data.pop("credit")
        return data


class ConvertedInACopy(BaseModel):
    cents: int = 0

    @model_validator(mode="before")
    @classmethod
    def renamed(cls, data):
        data = dict(data)
        if "credit" in data:
            data["cents"] = data.pop("credit")
        return data


def test_a_validator_can_rename_a_dict():
    class Renamed(BaseModel):
        y: dict[str, int] = {}

        @model_validator(mode="before")
        @classmethod
        def renamed(cls, data):
            if "x" in data:
                data["y"] = data.pop("x")
            return data

    with (new := storing(dict[str, int], {"a": 1}).deployed(Renamed)).message() as state:
        state.y["b"] = 2
    assert (new.loaded().y, new.parts.names()) == ({"a": 1, "b": 2}, [b"y"])


def test_a_validator_that_hides_its_renaming_fails_with_the_cure():
    new = storing(Credit, Credit(credit=5)).deployed(holding(ConvertedInACopy))
    with pytest.raises(DecodeError, match="pop the old name"), new.message() as state:
        state.x.cents += 1


@pytest.mark.parametrize("nested", [False, True])
@pytest.mark.parametrize("model", [Aliased, Converted])
def test_a_renamed_field_keeps_its_value(model, nested):
    def inner(state):
        return state.x if nested else state

    with (old := Stored(holding(Credit, Credit()) if nested else Credit)).message() as state:
        inner(state).credit, inner(state).other = 5, "kept"
    for cents in (6, 7):
        with (new := old.deployed(holding(model) if nested else model)).message() as state:
            inner(state).cents += 1
        assert inner(new.loaded()).cents == cents
    if model is Aliased:
        assert inner(old.loaded()) == Credit(credit=7, other="kept")
    else:
        with pytest.raises(DecodeError, match="renamed 'cents' to 'credit'"):
            old.loaded()


@pytest.mark.parametrize("mapping", [dict, Table])
def test_a_new_field_with_a_factory_keeps_its_first_value(mapping):
    @dataclass
    class Identified:
        name: str = ""
        id: UUID = field(default_factory=uuid4)

    new = storing(dict[int, Old], {1: Old()}).deployed(holding(mapping[int, Identified], mapping()))
    with new.message() as state:
        first = state.x[1].id
    assert new.loaded().x[1].id == first


def test_a_state_that_does_not_validate_names_its_path_and_is_not_written():
    new = storing(list[dict], [{}, {"credit": "much"}]).deployed(holding(list[New]))
    for _ in range(2):
        with pytest.raises(DecodeError, match=r"state\.x\[1\]\.credit .*upgrade"):
            new.state.instance()
        assert new.state.changes() == {}


def test_an_upgrade_turns_a_list_into_a_table():
    new = storing(list[New], [New("ada", 5)]).deployed(holding(Table[str, New], Table()))
    with pytest.raises(DecodeError, match="not rows"):
        new.loaded()
    where = new.schema, new.parts, Codec()
    plain = asyncio.run(plain_state(*where))
    assert plain == {"x": [{"name": "ada", "credit": 5}]}
    assert asyncio.run(upgraded_parts(*where, plain)) == {}
    with pytest.raises(EncodeError, check=lambda error: error.path.endswith("['ada'].credit")):
        asyncio.run(upgraded_parts(*where, {"x": {"ada": {"credit": None}}}))
    for part, data in asyncio.run(upgraded_parts(*where, {"x": {"ada": plain["x"][0]}})).items():
        new.parts.set(part, data)
    assert new.loaded().x == {"ada": New("ada", 5)}


@pytest.mark.parametrize(
    ("old", "new"), [(Table, Table), (dict, Table), (list, Table), (Table, dict), (Table, list), (dict, dict)]
)
def test_a_renamed_field_is_refused_with_the_cure(old, new):
    renamed = storing(old, old({"a": 1})).deployed(
        make_dataclass("Renamed", [("y", new, field(default_factory=new))])
    )
    with pytest.raises(DecodeError, match=r"AliasChoices\('y', 'x'\)"):
        renamed.loaded()


@pytest.mark.parametrize("old", [Table, dict])
def test_a_renamed_table_with_an_alias_keeps_its_rows(old):
    class Renamed(BaseModel):
        y: Table[str, int] = Field(default_factory=Table, validation_alias=AliasChoices("y", "x"))
        empty: Table[str, int]

    renamed = storing(old, old({"a": 1})).deployed(Renamed)
    assert (renamed.loaded().y, renamed.warnings) == ({"a": 1}, [])
