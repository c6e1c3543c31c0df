"""Two versions of a message type read each other's fields."""

from dataclasses import make_dataclass
from enum import Enum, IntEnum, StrEnum
from typing import Annotated, Any, Literal

import pydantic
import pytest

from quorate.core import Codec, DecodeError, Exports

Status = Enum("Status", {"SOLD": "sold"})
Row = IntEnum("Row", {"FIRST": 1})
SOLD = Status.SOLD


def model(config=None, **fields):
    return pydantic.create_model("Seat", __config__=config, **fields)


def open_model(**fields):
    return model({"extra": "allow"}, **fields)


def dataclass(**fields):
    return make_dataclass("Seat", fields.items(), namespace={"__module__": __name__})


def renamed(*names):
    return Annotated[int, pydantic.Field(validation_alias=pydantic.AliasChoices(*names))]


def read(value, kind):
    sender, receiver = Exports(), Exports()
    sender.export(type(value), "seat")
    receiver.export(kind, "seat")
    return Codec(receiver).decode(Codec(sender).encode(value))


@pytest.mark.parametrize("define", [model, open_model, dataclass])
def test_a_field_is_found_under_each_of_its_names(define):
    seats = define(a=int)(a=7), define(b=renamed("b", "a"))(b=7), define(c=renamed("c", "b", "a"))(c=7)
    for sent in seats:
        assert tuple(read(sent, type(one)) for one in seats) == seats


def test_a_renamed_field_stays_unset():
    assert read(model(a=(int, 7))(), model(b=(renamed("b", "a"), 0))).model_fields_set == set()


@pytest.mark.parametrize("define", [model, dataclass])
@pytest.mark.parametrize(
    ("before", "plain", "after", "members"),
    [
        (Literal["sold"], "sold", Status, SOLD),
        (list[str | None], ["sold", None], list[Status | None], [SOLD, None]),
        (dict[str, set[int]], {"sold": {1}}, dict[Status, set[Row]], {SOLD: {Row.FIRST}}),
        (tuple[str, str], ("sold", "sold"), tuple[str, Status], ("sold", SOLD)),
        (tuple[str, ...], ("sold", "sold"), tuple[Status, ...], (SOLD, SOLD)),
    ],
)
def test_a_value_becomes_a_member_and_back(define, before, plain, after, members):
    old, new = define(x=before), define(x=after)
    assert repr(read(old(x=plain), new).x) == repr(members)
    assert repr(read(new(x=members), old).x) == repr(plain)


def test_a_field_that_may_hold_the_value_keeps_it():
    for kind in (model(x=Status | str), model({"use_enum_values": True}, x=Status)):
        assert read(kind(x="sold"), kind).x == "sold"


@pytest.mark.parametrize("hint", [Any, Row])
def test_only_a_plain_field_takes_an_undeclared_enum(hint):
    with pytest.raises(DecodeError, match="no enum"):
        read(model(x=Status)(x=SOLD), model(x=hint))


@pytest.mark.parametrize(
    ("hint", "value", "warnings"),
    [
        (Status, "sold", 1),
        (dict[int, list[Status | None]], {1: [None, SOLD, "sold"]}, 1),
        (Enum("Mixed", {"SOLD": "sold"}, type=str), "sold", 1),
        (Status, SOLD, 0),
        (Status, "no member", 0),
        (Status | str, "sold", 0),
        (str, "sold", 0),
        (Row, 1, 0),
        (StrEnum("Text", ["sold"]), "sold", 0),
    ],
)
def test_a_sender_is_warned_once_if_its_plain_value_arrives_as_something_else(hint, value, warnings, caplog):
    kind, exports = dataclass(x=hint), Exports()
    exports.export(kind, "seat")
    codec = Codec(exports)
    for _ in range(2):
        received = codec.decode(codec.encode(kind(value))).x
    assert (f"{received}" != f"{value}") == warnings
    assert caplog.text.count("Seat.x has a plain str") == caplog.text.count(" | str`") == warnings
