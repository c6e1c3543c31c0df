"""What a model can store can be sent, to a node that declares it."""

import ipaddress
import re
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from fractions import Fraction
from itertools import count
from pathlib import Path, PurePath, PurePosixPath, PureWindowsPath
from typing import Annotated

import msgpack
import pydantic
import pytest
from pydantic import ByteSize, HttpUrl, PlainSerializer, PlainValidator, Secret, SecretBytes, SecretStr

import quorate
from quorate.core import Code, Codec, DecodeError, EncodeError, Exports, RemoteError, TooLarge
from quorate.core.values.canonical import fingerprint
from quorate.core.values.message_types import CONVERSIONS
from quorate.durable.entities.mask import Mask
from quorate.durable.models.layout import Layout
from quorate.jepsen_like import simulate

from .support import Stored, codec_for, holding, sent
from .test_messages import call, cluster, start
from .test_values import KEPT, AsText, Cat, Foreign, Plan

TEXTS = [
    (Path, Path("/a/b")),
    (PurePath, PurePosixPath("a")),
    (PureWindowsPath, PureWindowsPath("c:/a")),
    *((pydantic.IPvAnyAddress, ipaddress.ip_address(one)) for one in ("10.0.0.1", "::1")),
    *((pydantic.IPvAnyNetwork, ipaddress.ip_network(one)) for one in ("10.0.0.0/8", "::/64")),
    *((pydantic.IPvAnyInterface, ipaddress.ip_interface(one)) for one in ("10.0.0.1/8", "::1/64")),
    (Fraction, Fraction(-1, 3)),
    (Fraction, Fraction(2)),
    (complex, 1 + 2j),
    (HttpUrl, HttpUrl("https://example.com/a")),
    (pydantic.PostgresDsn, pydantic.PostgresDsn("postgres://a:b@c,d/e")),
    (ByteSize, ByteSize(5)),
]
SAMPLES = [
    *TEXTS,
    (SecretStr, SecretStr("sesame")),
    (SecretBytes, SecretBytes(b"\xff")),
    (Secret[Cat], Secret(Cat("a"))),
    (deque[Cat], deque([Cat("a")])),
    (Counter[str], Counter("aab")),
    (OrderedDict[str, Plan], OrderedDict(b=Plan.PRO, a=Plan.FREE)),
    (defaultdict[str, list[int]], defaultdict(list, a=[1])),
]
All = tuple[*(hint for hint, _ in SAMPLES)]
ALL = tuple(value for _, value in SAMPLES)


def forged(name, plain):
    return msgpack.packb(msgpack.ExtType(Code.CONVERTED, msgpack.packb([name, plain])))


def test_each_row_of_the_table_has_a_sample():
    assert set(CONVERSIONS) <= set(map(type, ALL))


@pytest.mark.parametrize(("hint", "value"), SAMPLES, ids=[type(one).__name__ for one in ALL])
def test_a_converted_value_is_stored_and_sent_where_it_is_declared(hint, value):
    with (stored := Stored(holding(hint))).message() as state:
        state.x = value
    data = codec_for(hint).encode(value)
    without_model = stored.schema.values["x"](Layout(Codec(), [Plan]).decode(data))
    for again in (stored.loaded().x, sent(hint, value), without_model):
        assert (again, repr(again)) == (value, repr(value))
    with pytest.raises(DecodeError, match="on this node"):
        codec_for(int).decode(data)
    with pytest.raises(EncodeError, match="name it in an annotation"):
        codec_for(int).encode(value)


def test_the_stored_form_is_pydantics():
    for hint, value in TEXTS:
        with (stored := Stored(holding(hint))).message() as state:
            state.x = value
        assert stored.written == {
            b"x": msgpack.packb(pydantic.TypeAdapter(hint).dump_python(value, mode="json"))
        }


def test_each_value_that_a_model_keeps_can_be_sent():
    for hint, value in KEPT:
        if hint is not re.Pattern:
            assert repr(sent(hint, value)) == repr(value)


def test_the_bytes_are_the_same_in_each_version():
    assert codec_for(deque).encode(deque([1], 2)) == forged("collections.deque", [[1], 2])
    assert codec_for(defaultdict).encode(defaultdict(int)) == forged("collections.defaultdict", [{}, "int"])
    assert codec_for(Path).encode(Path("a")) == forged("pathlib.PosixPath", "a")


@pytest.mark.parametrize(
    ("hint", "name", "plain"),
    [
        (Fraction, "fractions.Fraction", "1e999999999"),
        (Path, "pathlib.PosixPath", "a/" * 2_000_000),
        (deque, "collections.deque", ["text", None]),
        (Counter, "collections.Counter", [1, 2]),
        (defaultdict, "collections.defaultdict", [{}, "exit"]),
        (HttpUrl, "pydantic.networks.HttpUrl", "no url"),
        (re.Pattern, "re.Pattern", "a"),
        (pydantic.ImportString, "pydantic.types.ImportString", "this"),
        (pydantic.ImportString[Foreign], f"{Foreign.__module__}.Foreign", "this"),
    ],
    ids=range(9),
)
def test_invalid_plain_data_is_refused_and_imports_nothing(hint, name, plain):
    codec, before = codec_for(hint), "this" in sys.modules
    with pytest.raises(DecodeError):
        codec.decode(forged(name, plain))
    assert ("this" in sys.modules) == before


def test_a_class_with_two_forms_is_refused():
    other = Annotated[Foreign, PlainValidator(Foreign), PlainSerializer(repr)]
    with pytest.raises(EncodeError, match="one alias"):
        codec_for(AsText, other).encode(Foreign("a"))
    with pytest.raises(DecodeError, match="different ways"):
        codec_for(AsText, other).decode(codec_for(AsText, holding(AsText)).encode(Foreign("a")))


def test_a_registration_keeps_its_bytes_and_reads_converted_values():
    (exports := Exports()).export(quorate.register_type(Fraction, float, Fraction))
    before = Codec(exports).encode(half := Fraction(1, 2))
    exports.infer(holding(Fraction))
    assert Codec(exports).encode(half) == before
    assert Codec(exports).decode(codec_for(Fraction).encode(half)) == half


@dataclass
class Computed:
    number: int = field(init=False)

    def __post_init__(self):
        self.number = 1


@pytest.mark.parametrize("value", [Path("a"), Computed()])
def test_an_error_with_a_converted_value_reaches_a_node_that_lacks_its_type(value):
    class Missing(Exception):
        pass

    (sender := Exports()).export(Missing)
    (receiver := Exports()).export(Missing)
    sender.infer(holding(type(value)))
    data = Codec(sender).encode(Missing(value))
    assert Codec(sender).decode(data).args == (value,)
    assert type(Codec(receiver).decode(data)) is RemoteError


def test_a_sent_secret_is_hidden_and_counts_in_a_digest():
    (exports := Exports()).infer(holding(SecretStr))
    codec = Codec(exports)
    assert "sesame" not in str(Mask(exports).decode(codec.encode(SecretStr("sesame"))))
    assert len({fingerprint(codec, [SecretStr(text)], {}, 8) for text in "aab"}) == 2


def test_a_field_that_init_does_not_take_arrives_as_it_was():
    numbers = count()

    @dataclass
    class Ticket:
        number: int = field(init=False)

        def __post_init__(self):
            self.number = next(numbers)

    assert sent(Ticket, Ticket()).number == 0


class Seat(pydantic.BaseModel):
    number: int
    plan: Plan


@pytest.mark.long
@pytest.mark.parametrize(
    ("make", "size"),
    [
        (lambda size: dict.fromkeys(map(str, range(size)), Plan.PRO), 65_000),
        (lambda size: [Seat(number=1, plan=Plan.PRO)] * size, 7000),
        (lambda size: [HttpUrl("https://example.com/".ljust(64, "a"))] * size, 8000),
    ],
)
def test_the_sizes_of_the_manual_can_be_sent_and_the_error_names_the_setting(make, size):
    codec, more = codec_for(Seat, HttpUrl), make(size * 11 // 10)
    assert codec.decode(codec.encode(make(size))) == make(size)
    with pytest.raises(TooLarge, match="message_elements"):
        codec.encode(more)
    with pytest.raises(DecodeError):
        codec.decode(codec.encode(more, limited=False))


@dataclass
class Kept:
    by_way: dict[str, All] = field(default_factory=dict)


class Keeper(quorate.Durable[Kept], name="keeper"):
    def put(self, value: All, way: str) -> All:
        self.state.by_way[way] = value
        return value

    def later(self, value: All) -> None:
        self.set_reminder(self.put, value, "reminder", after_s=30)
        quorate.Ref.of(self).after_save(Keeper.put, value, "outbox")

    async def ways(self) -> AsyncIterator[Kept]:
        yield self.state


@pytest.mark.long
@pytest.mark.parametrize("node", ["owner", "caller"])
def test_each_way_to_an_object_takes_all_types(node, caplog):
    async def streamed(ref):
        return [one async for one in ref.stream(Keeper.ways)]

    async def main():
        async with cluster() as sim:
            await start(sim, "owner", Keeper)
            assert await call(sim, node, Keeper, "put", ALL, "call") == ALL
            assert await call(sim, node, Keeper, "put", ALL, "once", key="k") == ALL
            await call(sim, node, Keeper, "later", ALL)
            await sim.stop("owner")
            await start(sim, "owner", Keeper)
            assert await call(sim, node, Keeper, "put", ALL, "once", key="k") == ALL
            await sim.run_for(35)
            items = await sim.start(node, streamed(sim.node(node).entity(Keeper, "tonight")))
            assert items == [Kept(dict.fromkeys(["call", "once", "reminder", "outbox"], ALL))]

    simulate(main)
    assert "from another node" not in caplog.text
