"""A validator that reads the clock rejects a value that it once accepted."""

from dataclasses import dataclass
from types import SimpleNamespace
from typing import Annotated

import pydantic
import pytest
from pydantic import AfterValidator, BaseModel, BeforeValidator, Field, field_validator, model_validator

from quorate.core import DecodeError, EncodeError
from quorate.durable.models.table import Table

from .support import Stored, holding

clock = SimpleNamespace(now=0)


@pytest.fixture(autouse=True)
def _reset_clock():
    clock.now = 0


def future(until):
    if until < clock.now:
        raise ValueError(f"{until} is past")
    return until


Future = Annotated[int, AfterValidator(future)]


class ByField(BaseModel):
    until: int
    next: "ByField | str" = ""

    @field_validator("until")
    @classmethod
    def check(cls, until, info):
        return future(until)


class ByModel(BaseModel, frozen=True):
    until: int

    @model_validator(mode="after")
    def check(self):
        future(self.until)
        return self


class ByHook(BaseModel):
    until: int

    def model_post_init(self, context):
        future(self.until)


@dataclass(slots=True)
class ByPostInit:
    until: int

    def __post_init__(self):
        future(self.until)


@pydantic.dataclasses.dataclass
class ByAnnotation:
    until: Future


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("hold", [ByField, ByModel, ByHook, ByPostInit, ByAnnotation])
def test_an_expired_value_can_be_read_moved_and_removed_but_not_added(hold, restarts):
    class Hall(BaseModel):
        holds: list[hold | str] = []
        rows: Table[int, hold]

    first, second, late = hold(until=1), hold(until=2), hold(until=3)
    with (stored := Stored(Hall)).message() as state:
        state.holds.append(first)
        state.rows[0] = second
    clock.now = 5
    stored = stored.deployed(Hall) if restarts else stored
    with stored.message() as state:
        state.holds.append(hold(until=9))
    with pytest.raises(EncodeError, match=r"holds\[\.\.\.\].*3 is past"), stored.message() as state:
        state.holds.append(late)
    with stored.message() as state:
        state.rows[1], state.holds[0] = state.holds[0], state.rows.pop(0)
    assert "is past" in stored.warnings[0]
    assert dict(stored.loaded()) == {"holds": [second, hold(until=9)], "rows": {1: first}}


def test_an_expired_value_loads_beside_a_record_that_a_validator_builds():
    built = Annotated[ByModel, BeforeValidator(lambda plain: ByModel(**plain))]
    with (stored := Stored(holding(tuple[Future, built]))).message() as state:
        state.x = 1, ByModel(until=9)
    clock.now = 5
    assert stored.loaded().x == (1, ByModel(until=9))


def test_an_expired_key_can_be_removed_but_not_added():
    with (stored := Stored(holding(Table[Future, int], Table()))).message() as state:
        state.x[1] = 7
    clock.now = 5
    table = stored.loaded().x
    assert table.popitem() == (1, 7)
    with pytest.raises(EncodeError, match="2 is past"):
        table[2] = 7


def test_a_validator_that_sees_a_table_still_guards_its_rows():
    class Limited(BaseModel):
        rows: Table[int, int]
        limit: int = 1

        @field_validator("limit")
        @classmethod
        def check(cls, limit, info):
            assert len(info.data["rows"]) <= limit, "full"
            return limit

    with (stored := Stored(Limited)).message() as state:
        state.rows[0] = 0
    with pytest.raises(EncodeError, match="full"), stored.message() as state:
        state.rows[1] = 1


def test_a_constraint_still_applies_to_a_stored_value():
    with (stored := Stored(holding(int))).message() as state:
        state.x = 1
    with pytest.raises(DecodeError, match="greater than 3"):
        stored.deployed(holding(Annotated[Future, Field(gt=3)])).loaded()
