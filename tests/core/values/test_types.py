"""Types of the standard library, classes with fields and registered types arrive whole, or the sender is told."""

import io
import zoneinfo
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from fractions import Fraction
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from quorate import Exports, Singleton, register_type
from quorate.core import Code, Codec, ConfigError, DecodeError, EncodeError, canonical
from quorate.core.host import real
from quorate.registry.objects.singleton import state_types

from .samples import FRACTIONS, WITH_FIELDS, Blob, Colour, Mode, codec, forged

BERLIN = ZoneInfo("Europe/Berlin")
KEYLESS = ZoneInfo.from_file(io.BytesIO(b"TZif" + bytes(35) + b"\x01\0\0\0\x04" + bytes(6) + b"UTC\0"))


class Seasonal(tzinfo):
    """A time zone with rules, as those of dateutil."""

    def utcoffset(self, when: datetime | None) -> Any:
        return when and timedelta(hours=when.month > 6)

    dst = tzname = utcoffset


@pytest.mark.parametrize(
    "value",
    [
        *map(Decimal, ["1.10", "-0", "NaN", "sNaN5", "-Infinity", "1E-10000", "9" * 1000]),
        *(date.min, date.max, timedelta.min, timedelta.max, UUID(int=2**128 - 1)),
        time(1, 2, 3, 4, fold=1),
        time(1, tzinfo=BERLIN),
        time(1, tzinfo=timezone(timedelta(minutes=-90))),
        datetime(2024, 10, 27, 2, 30, fold=1),
        datetime(2024, 10, 27, 2, 30, tzinfo=UTC, fold=1),
        datetime(2024, 10, 27, 2, 30, tzinfo=BERLIN),
        datetime(2024, 3, 31, 2, 30, tzinfo=BERLIN, fold=1),  # a time that the clocks skip
        *map(ZoneInfo, ["UTC", "Etc/GMT+5", "America/Argentina/Buenos_Aires", "America/Port-au-Prince"]),
        *(Mode(0), Mode(3), Mode(64)),
        *(kind(content={1: (Fraction(1, 3), Colour.RED)}, label="x") for kind in WITH_FIELDS),
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_value_arrives_whole(value: object) -> None:
    assert repr(codec().decode(codec().encode(value))) == repr(value)


@pytest.mark.parametrize(
    ("value", "why"),
    [
        (Decimal("1e999999"), "exponent"),
        (Decimal("9" * 1001), "characters"),
        (KEYLESS, "IANA"),
        (datetime(2024, 1, 1, tzinfo=KEYLESS), "IANA"),
        (datetime(2024, 1, 1, tzinfo=Seasonal()), "fixed offset"),
        (time(1, tzinfo=Seasonal()), "fixed offset"),
        (Mode(2**300), "256 flags"),
        (type("Day", (date,), {})(2024, 1, 1), "not supported"),
        (type("Part", (Fraction,), {})(1, 3), "register_type"),
        (NamedTuple("Point", [("x", int)])(1), "not exported"),  # type: ignore[operator]  # created here
        *((kind(content=[len]), r"message\.content\[0\]") for kind in WITH_FIELDS),
        (Blob(len), "Blob"),  # type: ignore[arg-type]  # what `pack` returns cannot be sent
    ],
)
def test_what_would_not_arrive_whole_is_refused_at_the_sender(value: object, why: str) -> None:
    with pytest.raises(EncodeError, match=why):
        codec().encode(value)


@pytest.mark.parametrize(
    "key", ["/etc/passwd", "../../etc/passwd", "Europe/../UTC", "tzdata.zi", "localtime", "UTC\n", "A" * 999]
)
def test_a_peer_cannot_have_other_files_read_as_time_zones(key: str, monkeypatch: pytest.MonkeyPatch) -> None:
    opened: list[str] = []
    monkeypatch.setattr(real, "ZoneInfo", opened.append)
    for data in (forged(Code.ZONE, [key]), forged(Code.LOCAL_DATETIME, ["2024-01-01T00:00:00", 0, key])):
        with pytest.raises(DecodeError, match="not the key"):
            codec().decode(data)
    assert opened == []


def test_every_time_zone_can_be_sent_and_a_missing_one_is_named() -> None:
    # A file `localtime` is the machine's setting, not a zone. Conda has it in `build/etc`.
    keys = {key for key in zoneinfo.available_timezones() if key.rpartition("/")[2] != "localtime"}
    assert [key for key in keys if not real.ZONE_KEY.fullmatch(key)] == []
    for key in ("Europe/Atlantis", "Europe"):
        with pytest.raises(DecodeError, match=f"lacks the time zone '{key}'"):
            codec().decode(forged(Code.ZONE, [key]))


def test_only_types_whose_equal_values_have_equal_bytes_can_be_names() -> None:
    name = (UUID(int=5), date(2024, 1, 1), timedelta(hours=24))
    assert Codec().decode(canonical(name)) == name
    for value in (Decimal(1), time(1), BERLIN):
        with pytest.raises(EncodeError, match="a name cannot have this type"):
            canonical(("a", value))


def test_a_model_keeps_its_validated_values_its_extra_fields_and_which_fields_were_set() -> None:
    messages, exports = Exports(), Exports()

    @messages.export
    class Price(pydantic.BaseModel, frozen=True, extra="allow"):
        cents: int = pydantic.Field(alias="euros")
        currency: str = "EUR"

        @pydantic.field_validator("cents")
        @classmethod
        def convert(cls, euros: int) -> int:
            return euros * 100

    exports.export(messages)
    price = Price.model_validate({"euros": 2, "note": "x"})
    received = Codec(exports).decode(Codec(exports).encode(price))
    assert received == price
    assert received.model_dump(exclude_unset=True) == {"cents": 200, "note": "x"}


def test_a_class_can_be_exported_unless_it_has_hidden_state() -> None:
    class Struct(msgspec.Struct):
        n: int

    class Model(pydantic.BaseModel):
        n: int

    class Private(pydantic.BaseModel, frozen=True):
        _n: int = 0

    codec = Codec(exports := Exports())
    for kind in (Struct, Model):
        exports.export(kind)
        assert codec.decode(codec.encode(kind(n=1))) == kind(n=1)
    with pytest.raises(ConfigError, match="private"):
        exports.export(Private)


def test_a_registered_type_is_known_only_where_it_is_exported() -> None:
    data = codec().encode(Fraction(1, 3))
    with pytest.raises(EncodeError, match="register_type"):
        Codec().encode(Fraction(1, 3))
    with pytest.raises(DecodeError, match="no registered type 'Fraction'"):
        Codec().decode(data)
    with pytest.raises(DecodeError, match="cannot unpack 'Fraction': ZeroDivisionError"):
        codec().decode(forged(Code.REGISTERED, ["Fraction", [1, 0]]))


def test_a_type_has_one_form() -> None:
    exports = Exports()
    exports.export(FRACTIONS)
    exports.export(FRACTIONS)
    with pytest.raises(ConfigError, match="another form"):
        exports.export(register_type(Fraction, str, Fraction))
    for kind in (str, UUID):
        with pytest.raises(ConfigError, match="cannot be registered"):
            exports.export(register_type(kind, str, kind))


def test_pack_and_unpack_may_use_the_codec() -> None:
    exports = Exports()
    one = Codec(exports)
    exports.export(
        register_type(Blob, lambda blob: one.encode(blob.data), lambda data: Blob(one.decode(data)))
    )
    blob, numbers = one.decode(one.encode([(Blob(b"x"),), dict.fromkeys(range(10_000), ())]))
    assert (blob[0].data, len(numbers)) == (b"x", 10_000)


@dataclass
class Mutable:
    n: int


class Line(NamedTuple):
    colour: Colour
    share: Fraction
    mutable: Mutable


class Order(msgspec.Struct, frozen=True):
    lines: list[Line]


class Shop(pydantic.BaseModel, frozen=True, arbitrary_types_allowed=True):
    orders: dict[UUID, Order]


def test_the_types_in_a_declared_state_are_found_in_every_kind_of_class() -> None:
    mutables = register_type(Mutable, lambda mutable: mutable.n, Mutable)

    class Keeper(Singleton[Shop]):
        state_types = (FRACTIONS, mutables)

    assert set(state_types(Keeper)) == {Shop, Order, Line, Colour, FRACTIONS, mutables}
    exports = Exports()
    for part in state_types(Keeper):
        exports.export(part)
    state = Shop(orders={UUID(int=1): Order([Line(Colour.RED, Fraction(1, 3), Mutable(1))])})
    assert Codec(exports).decode(Codec(exports).encode(state, limited=False), limited=False) == state


def test_the_advice_of_an_encode_error_fits_its_cause() -> None:
    class Order(pydantic.BaseModel, frozen=True):
        n: int

    exports = Exports()
    exports.export(register_type(Fraction, lambda fraction: 1 / fraction, Fraction))
    for value, advice in (
        (
            Order(n=1),
            r"is not exported; export it on both nodes with node\.export\(\), or name it in an annotation",
        ),
        (object(), "is not supported; .*struct or pydantic model.*register_type"),
        (Fraction(0), "its `pack` function raised ZeroDivisionError: [^;]*$"),
    ):
        with pytest.raises(EncodeError, match=advice):
            Codec(exports).encode([value])
