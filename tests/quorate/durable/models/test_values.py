"""What is loaded equals what was saved, or the message fails with the path."""

import enum
import re
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import InitVar, dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from fractions import Fraction
from functools import cached_property
from http import HTTPStatus
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypeVar
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pydantic
import pytest
from pydantic import (
    AfterValidator,
    Base64Bytes,
    Base64Str,
    BaseModel,
    Field,
    HttpUrl,
    PlainSerializer,
    PlainValidator,
    RootModel,
    SecretStr,
)

from quorate.core import EncodeError, Pid
from quorate.durable.models.copies import detached
from quorate.durable.models.schema import Schema
from quorate.durable.models.table import Table

from .support import Stored, holding

T = TypeVar("T")
Plan = enum.Enum("Plan", {"FREE": "free", "PRO": "pro"})
Size = enum.StrEnum("Size", "S M")
Rights = enum.Flag("Rights", "READ WRITE")


@dataclass
class Cat:
    name: str = ""


@dataclass
class Dog:
    name: str = ""


class Kitten(Cat):
    pass


@dataclass(frozen=True, slots=True)
class Tag:
    text: str


class Point(NamedTuple):
    x: int
    ys: list[int]


class Guarded(BaseModel, strict=True, extra="forbid", validate_assignment=True):
    token: str = Field("", exclude=True)
    user_id: int = Field(0, alias="userId")
    plan: Plan = Plan.FREE
    cat: Cat | None = None

    @pydantic.field_serializer("user_id")
    def hidden(self, value):
        return "***"

    @pydantic.computed_field
    @cached_property
    def twice(self) -> int:
        return 2 * self.user_id


class Small(BaseModel):
    size: Literal[Size.S] = Size.S


class Medium(BaseModel):
    size: Literal[Size.M] = Size.M


class Open(BaseModel, extra="allow"):
    a: int = 0


class Box(BaseModel, Generic[T]):
    content: T | None = None


@dataclass
class Crate(Generic[T]):
    content: T | None = None


class Tree(BaseModel):
    children: list["Tree"] = []


@pydantic.dataclasses.dataclass
class Checked:
    count: int = Field(0, ge=0)


class Foreign:
    def __init__(self, text):
        self.text = text

    def __repr__(self):
        return f"Foreign({self.text})"


AsText = Annotated[Foreign, PlainValidator(Foreign), PlainSerializer(lambda one: one.text)]

KEPT = [
    (list[float], [float("inf"), float("nan"), -0.0]),
    (Any, {1: (1, 2), "a": {b"\xff"}, None: 1 << 80}),
    (dict[str, int], {"z": 1, "a": 2}),
    (dict[str, int], {}),
    (dict[str, int], {"long" * 1000: 1}),
    (dict[Decimal, Plan], {Decimal("1.50"): Plan.PRO}),
    (dict[Plan, Rights], {Plan.PRO: Rights.READ | Rights.WRITE}),
    (datetime, datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))),
    (HttpUrl, HttpUrl("https://example.com/a")),
    (tuple[Path, IPv4Address, Fraction, complex], (Path("/a"), IPv4Address(1), Fraction(1, 3), 1j)),
    (re.Pattern, re.compile("a+")),
    (deque[int], deque([1, 2])),
    (Annotated[deque[int], AfterValidator(lambda one: deque(one, 2))], deque([1, 2], 2)),
    (defaultdict[str, list[int]], defaultdict(list, a=[1])),
    (Counter[str], Counter("aab")),
    (OrderedDict[str, int], OrderedDict(b=1, a=2)),
    (Mapping[str, Sequence[Cat]], {"a": [Cat("a")]}),
    (set[Tag], {Tag("a")}),
    (Point, Point(1, [2])),
    (Pid, Pid("a", 1, 2)),
    (Guarded, Guarded(token="t", userId=3, plan=Plan.PRO, cat=Cat())),
    (Open, Open(a=1, b=[2])),
    (Box[Cat], Box[Cat](content=Cat())),
    (Crate[Cat], Crate[Cat](Cat())),
    (Tree, Tree(children=[Tree()])),
    (Checked, Checked(3)),
    (RootModel[list[int]], RootModel[list[int]]([1])),
    (Literal[Size.M], Size.M),
    (Annotated[Small | Medium, Field(discriminator="size")], Medium()),
    (Small | Medium, Medium()),
    (Literal[HTTPStatus.OK], HTTPStatus.OK),
    (list[AsText], [Foreign("a")]),
]


@pytest.mark.parametrize(("hint", "value"), KEPT, ids=range(len(KEPT)))
def test_a_value_comes_back_as_it_was(hint, value):
    stored, shown = Stored(holding(hint)), repr(value)
    with stored.message() as state:
        state.x = value
    assert repr(stored.loaded().x) == repr(state.x) == repr(detached(state).x) == shown
    assert b"test_values" not in b"".join(stored.written.values())
    again = stored.deployed(stored.schema.model)
    with again.message():
        assert not again.state.changed()
    assert again.written == {}


def test_a_secret_is_stored_with_its_content():
    with (stored := Stored(holding(SecretStr))).message() as state:
        state.x = SecretStr("sesame")
    assert stored.loaded().x.get_secret_value() == "sesame"


@pytest.mark.parametrize("model", [Guarded, Box[int], Crate[int], Tree, Checked])
def test_each_kind_of_record_can_be_the_state(model):
    with (stored := Stored(model)).message() as state:
        assert state == model()
    assert stored.written == {}


def test_validated_assignments_and_cached_properties_work():
    with (stored := Stored(Guarded)).message() as state:
        state.user_id, state.plan = 4, Plan.PRO
        assert state.twice == 8
    assert stored.loaded() == Guarded(userId=4, plan=Plan.PRO)


@pytest.mark.parametrize(
    ("hint", "value", "path", "text"),
    [
        (int, "5", "", "loaded as int"),
        (int, 2.5, "", "fractional"),
        (list[Cat], [Cat(), Cat(5)], "[1].name", "valid string"),
        (list[Cat | Dog], [Dog()], "[0]", "tells them apart"),
        (Cat, Kitten(), "", "loaded as Cat"),
        (Cat, {"name": "a"}, "", "loaded as Cat"),
        (Any, {"a": Cat()}, "['a']", "declare Cat"),
        (Any, [Plan.PRO], "[0]", "declare Plan"),
        (Any, [object()], "[0]", "no stored form"),
        (Any, [iter([1])], "[0]", "no stored form"),
        (Any, Table(), "", "declared as a Table"),
        (list[int], (1,), "", "loaded as list"),
        (dict[int, int], {"1": 1}, "['1']", "missing after a load"),
        (dict[str, int], defaultdict(int), "", "declare defaultdict"),
        (dict[str, str], {"a": "\ud800"}, "['a']", "surrogates"),
        (deque[int], deque(maxlen=2), "", "maxlen"),
        (re.Pattern, re.compile("a", re.IGNORECASE), "", "would be loaded as"),
        (Annotated[int, AfterValidator(lambda n: n * 100)], 1, "", "would be loaded as another value"),
        (Annotated[int, AfterValidator(lambda n: 1 // n)], 0, "", "ZeroDivisionError"),
    ],
)
def test_a_value_that_would_not_come_back_fails_with_its_path(hint, value, path, text):
    stored = Stored(holding(hint))
    with pytest.raises(EncodeError, match=text) as caught, stored.message() as state:
        state.x = value
    assert caught.value.path == "self.state.x" + path
    assert state.x is None


def test_an_equal_value_takes_the_declared_type_immediately():
    with Stored(holding(tuple[list[Decimal], Size])).message() as state:
        state.x = [0], "m"
    assert repr(state.x) == repr(([Decimal(0)], Size.M))


@dataclass
class Home:
    cats: list[Cat] = field(default_factory=list)
    last: Cat | None = None
    visits: int = 0


def test_a_misspelt_attribute_fails_and_is_removed():
    stored = Stored(Home)
    with pytest.raises(EncodeError, match=r"state\.visit .*cats, last, visits"), stored.message() as state:
        state.visit = 1
    with stored.message() as state:
        state.cats.append(Cat())
    with pytest.raises(EncodeError, match=r"cats\[\.\.\.\]\.nam "), stored.message() as state:
        state.cats[0].nam = "Tom"
    assert vars(state.cats[0]) == {"name": ""}


@dataclass
class Line:
    count: Annotated[int, Field(ge=0)] = 0
    note: str = ""


@dataclass
class Short(Line):
    def __post_init__(self):
        assert self.count < 5


class Capped(BaseModel):
    count: int = 0
    note: str = ""

    @pydantic.model_validator(mode="after")
    def cap(self):
        assert self.count < 5
        return self


@pytest.mark.parametrize(
    ("hint", "kind", "count"),
    [
        (list[Line], Line, -1),
        (list[Line], Line, "1"),
        (list[Short], Short, 5),
        (list[Capped], Capped, 5),
        (
            Annotated[list[Line], AfterValidator(lambda lines: [one for one in lines if one.count < 5])],
            Line,
            5,
        ),
    ],
)
def test_an_assigned_attribute_obeys_each_rule_around_it(hint, kind, count):
    with (stored := Stored(holding(hint, [kind(), kind()]))).message() as state:
        state.x[1].count = 1
    with pytest.raises(EncodeError), stored.message():
        state.x[1].count = count
    with pytest.raises(EncodeError), stored.message():
        state.x[1].count, state.x[1].note = 3, "\ud800"
    for number in (2, 0):
        with stored.message():
            state.x[0].count = number
        assert stored.loaded().x == state.x == [kind(count=number), kind(count=1)]


def test_a_cycle_fails():
    with pytest.raises(EncodeError, match="contains itself"), Stored(Tree).message() as state:
        state.children.append(state)


def test_one_object_at_two_places_becomes_two_as_after_a_restart():
    stored = Stored(Home)
    with stored.message() as state:
        state.cats += [Cat("a")] * 2
    with stored.message() as state:
        state.last = state.cats[0]
    with stored.message() as state:
        state.cats[0].name = "b"
    assert state == stored.loaded() == Home([Cat("b"), Cat("a")], Cat("a"))


def test_a_kept_list_stays_part_of_the_state_through_a_rollback():
    stored = Stored(Home)
    with stored.message() as state:
        cats = state.cats
    cats.append(Cat("undone"))
    assert stored.state.changed()
    stored.state.forget()
    with stored.message():
        cats.append(Cat("kept"))
    assert stored.loaded().cats == [Cat("kept")]


def test_a_change_of_a_list_that_was_loaded_again_fails():
    stored = Stored(Home)
    cats = stored.state.instance().cats
    with stored.deployed(Home).message() as other:
        other.cats.append(Cat("new"))
    stored.state.forget()
    with pytest.raises(EncodeError, match=r"state\.cats .*instead of keeping it"), stored.message():
        cats.append(Cat("lost"))
    with stored.message() as state:
        assert state.cats == [Cat("new")]


def test_a_change_inside_a_foreign_object_is_saved_or_undone():
    with (stored := Stored(holding(AsText))).message() as state:
        state.x = Foreign("a")
    with stored.message():
        state.x.text = "b"
    state.x.text = "c"
    stored.state.forget()
    assert stored.state.instance().x.text == stored.loaded().x.text == "b"


def test_only_the_first_change_stores_the_other_fields():
    stored = Stored(Home)
    for visits, written in ((0, set()), (1, {b"cats", b"last", b"visits"}), (2, {b"visits"})):
        with stored.message() as state:
            state.cats, state.visits = [], visits
        assert stored.written.keys() == written


def test_a_default_that_differs_each_time_is_saved_when_it_is_first_read():
    class Account(BaseModel):
        id: UUID = Field(default_factory=uuid4)
        since: datetime = Field(default_factory=lambda: datetime.now(UTC))

    with (stored := Stored(Account)).message() as state:
        assert not stored.state.changed()
    assert stored.loaded() == state


def test_a_rule_across_fields_and_rows_is_checked_at_each_change():
    class Limited(BaseModel):
        limit: int = 1
        rows: Table[int, int]

        @pydantic.model_validator(mode="after")
        def within(self):
            assert sum(self.rows.values()) <= self.limit, "over the limit"
            return self

    with (stored := Stored(Limited)).message() as state:
        state.rows[1] = 1
    with pytest.raises(EncodeError, match="over the limit"), stored.message():
        state.limit = 0
    with pytest.raises(EncodeError, match="over the limit"), stored.message():
        state.rows[2] = 1
    assert stored.loaded() == state == Limited(rows={1: 1})


@pytest.mark.parametrize(("many", "length"), [(1000, 3), (20, 10_000)])
def test_a_large_field_warns_once_and_names_table(many, length):
    stored = Stored(Home)
    for count, warnings in ((10, 0), (many, 1), (1, 1)):
        with stored.message() as state:
            state.cats += [Cat("a" * length) for _ in range(count)]
        assert len(stored.warnings) == warnings
    assert re.search(r"state\.cats.*quorate\.Table", stored.warnings[0])


class Private(BaseModel):
    _cache: int = 0


@dataclass
class Seeded:
    seed: InitVar[int]


@dataclass
class Emptied:
    rows: Table[int, int]

    def __post_init__(self):
        self.rows = Table()


@dataclass
class Early:
    later: "Missing | None" = None  # noqa: F821


@pytest.mark.parametrize(
    ("model", "text"),
    [
        (dict[str, int], "must be a dataclass"),
        (Foreign, "Add @dataclass"),
        (Tag, r"Tag\.text needs a default"),
        (Open, "declare a dict field"),
        (Emptied, "would delete its rows"),
        (dataclass(type("Loose", (), {"items": []})), r"Loose\.items .*Give it an annotation"),
        (type("Heir", (Cat,), {"toys": field(default_factory=list)}), "Heir the decorator"),
        (holding(pydantic.FutureDatetime), "once it has passed"),
        (Early, "Missing, which is not defined"),
        (holding(int, "none"), r"default of Holder\.x"),
        (holding(list[Foreign]), r"Holder\.x .*attribute of the object"),
        (holding(Callable[[], int]), "not data"),
        (holding(Iterable[int]), "Declare a list"),
        (holding(Private), r"x\._cache .*Make it a field"),
        (holding(Literal[Plan.PRO]), "StrEnum"),
        (holding(Seeded), "InitVar"),
        (holding(dict[Tag, int]), "NamedTuple"),
        (holding(list[Table[int, int]]), "model itself"),
        (holding(Table[int, Table[int, int]], Table()), "tuple as its key"),
        (holding(Table[Decimal, int], Table()), "keys of this type"),
        (holding(Table[int, int], Table({1: 1})), "starts empty"),
    ],
)
def test_a_model_that_cannot_be_stored_is_refused_with_the_cure(model, text):
    with pytest.raises(TypeError, match=text):
        Schema(model)


@pytest.mark.parametrize("hint", [Base64Str, list[Base64Bytes]])
def test_a_field_that_each_load_would_decode_again_is_reported_with_its_model(hint, caplog):
    Stored(holding(hint))
    assert ".x can store only an empty value" in caplog.text
