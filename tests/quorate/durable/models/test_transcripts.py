"""Classes with the habits of pydantic-ai, openai and anthropic can be stored and sent."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import IO, Annotated

import pydantic
import pytest
from pydantic import AfterValidator, BaseModel, Field
from typing_extensions import TypedDict

from quorate.core import EncodeError
from quorate.durable.models.table import Table

from .support import Stored, holding, sent


@dataclass
class Call:
    name: str

    def __post_init__(self):
        self.letters = list(self.name)


@pydantic.dataclasses.dataclass
class Content:
    _kind: Annotated[str, Field(alias="kind")]


class Image(Content):
    pass


class Completion(BaseModel, extra="allow"):
    from_: str = Field("", alias="from")

    @classmethod
    def model_construct(cls, _fields_set=None, **values):
        values.pop("from_", None)
        return super().model_construct(_fields_set, **values)


class Block(TypedDict):
    data: str | IO[bytes]


class Param(TypedDict):
    content: str | Iterable[Block]


class Chat(BaseModel, arbitrary_types_allowed=True):
    rows: Table[int, Param]
    x: list[Param] = []


Content.__module__, Completion.__module__, Param.__module__ = "pydantic_ai.a", "openai.a", "anthropic.a"


def test_an_attribute_that_each_load_sets_is_not_stored():
    with (stored := Stored(holding(Call))).message() as state:
        state.x = Call("a")
    assert stored.loaded().x.letters == sent(Call, state.x).letters == ["a"]
    assert "letters" not in repr(stored.written)


@pytest.mark.parametrize(
    ("change", "text"),
    [
        (lambda call: call.letters.append("b"), "would be loaded as"),
        (lambda call: setattr(call, "name", "b"), "would be loaded as"),
        (lambda call: setattr(call, "nam", "b"), r"\.nam .*no such field"),
    ],
)
def test_a_change_that_a_load_would_lose_fails(change, text):
    with (stored := Stored(holding(Call))).message() as state:
        state.x = Call("a")
    with pytest.raises(EncodeError, match=text), stored.message() as state:
        change(state.x)
    assert vars(state.x) == vars(Call("a"))


@dataclass
class Calls:
    rows: Table[int, Call]
    last: Call | None = None


@pytest.mark.parametrize("place", [lambda state: state.last, lambda state: state.rows[1]])
@pytest.mark.parametrize(
    ("change", "is_change"),
    [
        (lambda call: call.letters.append("b"), True),
        (lambda call: setattr(call, "nam", "b"), True),
        (lambda call: delattr(call, "letters"), True),
        (lambda call: call.__post_init__(), False),
    ],
)
def test_such_a_change_is_noticed_outside_of_a_transaction(place, change, is_change):
    with (saved := Stored(Calls)).message() as state:
        state.last, state.rows[1] = Call("a"), Call("a")
    for stored in (saved, saved.deployed(Calls)):
        change(place(stored.state.instance()))
        assert stored.state.changed() == is_change
        stored.state.forget()
        assert vars(place(stored.state.instance())) == vars(Call("a"))
        assert not stored.state.changed()


def test_a_nan_that_is_derived_again_is_no_change():
    @dataclass
    class Series:
        def __post_init__(self):
            self.mean = float("nan")

    state = Stored(holding(Series, Series())).state
    state.instance().x.__post_init__()
    assert not state.changed()


def test_an_answer_keeps_all_but_the_id_of_its_request():
    answer = Completion(**{"from": "a", "more": 1})
    answer._request_id = "1"
    with (stored := Stored(holding(Completion))).message() as state:
        state.x = answer
    assert dict(stored.loaded().x) == dict(sent(Completion, answer)) == {"from_": "a", "more": 1}


def test_content_takes_the_subclass_that_a_load_gives_it():
    hint = Annotated[Content, AfterValidator(lambda one: Image(kind=one._kind))]
    with (stored := Stored(holding(hint))).message() as state:
        state.x = Content(kind="png")
    assert state.x == stored.loaded().x == sent(hint, state.x) == Image(kind="png")


@pytest.mark.parametrize("model", [Chat, holding(list[Param], [])])
def test_an_iterable_in_a_typed_dict_is_a_list(model):
    messages = [{"content": "a", "undeclared": 1}, {"content": [{"data": "b"}]}]
    with (stored := Stored(model)).message() as state:
        state.x += messages
    assert stored.loaded().x == messages
    with pytest.raises(EncodeError), stored.message() as state:
        state.x.append({"content": iter([])})
