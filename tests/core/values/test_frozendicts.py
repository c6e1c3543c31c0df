"""msgpack sends a `frozendict` as a dict, so the receiver restores it, or its annotation gets advice."""

import re
import sys
import weakref
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, make_dataclass
from types import ModuleType
from typing import Annotated, Any, Final, NamedTuple, NewType

import pydantic
import pytest

import quorate
from quorate.core import Codec, DecodeError, EncodeError, Exports, canonical

ONE = frozendict(b=1, a=2)

type Rates = frozendict[str, int]
type Tree = frozendict[str, Tree] | int
type Named[T] = frozendict[str, T]
type Invalid = "Query" | None


@dataclass(frozen=True, slots=True)
class Query:
    options: Mapping[str, int]


class Pair(NamedTuple):
    options: Any


def codec_of(*things):
    exports = Exports()
    for one in things:
        exports.export(one)
    return Codec(exports)


def dataclass_of(hint):
    return make_dataclass("Holder", [("x", hint)], frozen=True)


def model_of(hint):
    return pydantic.create_model("Holder", __config__={"use_enum_values": True}, x=hint)


@pytest.mark.parametrize("define", [dataclass_of, model_of])
@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (frozendict, ONE),
        (frozendict[str, Any], frozendict(a={"b": 1})),
        (frozendict[str, frozendict[str, int]], frozendict(a=ONE)),
        (Annotated[Rates, "a note"] | str | None, ONE),
        (Rates | None, None),
        (Named[int], ONE),
        (NewType("Limits", frozendict[str, int]), ONE),
        (Tree, frozendict(a=frozendict(b=1))),
        (dict[str, list[Rates]], {"a": [ONE]}),
        (tuple[Rates, ...], (ONE, ONE)),
        (tuple[dict[str, int], Rates], ({"a": 1}, ONE)),
        (Rates | dict[str, int], {"a": 1}),
    ],
)
def test_a_field_that_declares_a_frozendict_has_one(define, hint, value):
    codec = codec_of(kind := define(hint))
    assert repr(codec.decode(codec.encode(kind(x=value))).x) == repr(value)


@pytest.mark.parametrize("limited", [True, False])
@pytest.mark.parametrize(
    "key", [ONE, frozendict(a=(ONE,)), frozendict({ONE: 1}), (1, ONE), Query(ONE), Pair(ONE)]
)
@pytest.mark.parametrize("around", [lambda key: {key: {}}, lambda key: ({key: 1},), lambda key: [{key}]])
def test_a_key_or_a_member_of_a_set_stays_frozen(around, key, limited):
    codec = codec_of(Query, Pair)
    assert repr(codec.decode(codec.encode(around(key)), limited=limited)) == repr(around(key))


def test_an_unknown_type_in_a_frozen_key_is_named():
    data = codec_of(Query).encode({frozendict(a=Query(ONE)): 1})
    with pytest.raises(DecodeError, match="Query"):
        Codec().decode(data)


def test_large_frozen_keys_with_one_hash_are_refused():
    common = dict.fromkeys(range(1, 300))
    keys = [frozendict(common | {0: step * (2**61 - 1)}) for step in range(40)]
    with pytest.raises(DecodeError, match="same hash"):
        Codec().decode(Codec().encode(dict.fromkeys(keys)))


def test_a_name_is_that_of_the_equal_dict():
    assert canonical(frozendict(a=2, b=1)) == canonical(dict(ONE)) == bytes.fromhex("82a16102a16201")


@pytest.mark.parametrize("name", [ONE, (1, ONE), frozenset({ONE}), frozendict(a=dict(ONE))])
def test_a_name_that_would_depend_on_its_order_is_refused(name):
    with pytest.raises(EncodeError, match="Use a dict"):
        canonical(name)


def test_large_bytes_in_a_frozendict_are_attached():
    attachments = []
    Codec().encode_attached([frozendict(a=bytes(300_000))], attachments)
    assert attachments == [bytes(300_000)]


def test_an_error_names_the_part_of_a_frozendict():
    with pytest.raises(EncodeError, match=r"message\['a'\] \(builtins.object\)"):
        Codec().encode(frozendict(a=object()))


def test_only_an_argument_or_a_result_that_would_be_a_dict_gets_advice(caplog):
    Holder = dataclass_of(frozendict[str, int])

    async def convert(
        rates: Rates, holder: Holder, seen: set[Rates], counts: dict[Rates, int]
    ) -> "list[Rates]": ...

    codec_of(convert)
    assert re.findall(r"convert declares a frozendict for `(\w+)`.*\[advice]", caplog.text) == [
        "rates",
        "return",
    ]


@pytest.mark.parametrize("other", [Invalid, "OnlyForCheckers"])
@pytest.mark.parametrize("hint", [Rates, "Rates"])
def test_an_annotation_that_cannot_be_evaluated_disturbs_no_field(hint, other):
    codec = codec_of(kind := make_dataclass("Holder", [("x", hint), ("y", other)], module=__name__))
    assert repr(codec.decode(codec.encode(kind(ONE, {})))) == repr(kind(ONE, {}))


def test_an_inherited_annotation_is_resolved_in_the_module_of_its_class(monkeypatch):
    monkeypatch.setitem(sys.modules, "shop_base", module := ModuleType("shop_base"))
    module.Rates = dict[str, int]
    base = make_dataclass("Base", [("x", "Rates"), ("y", "OnlyForCheckers")], module="shop_base")
    codec = codec_of(kind := make_dataclass("Holder", [("z", "Rates")], bases=(base,), module=__name__))
    assert repr(codec.decode(codec.encode(kind({}, 1, ONE)))) == repr(kind({}, 1, ONE))

    class Undecorated(base):
        x: dict[str, int]

    codec = codec_of(Undecorated)
    assert type(codec.decode(codec.encode(Undecorated({}, 1))).x) is dict


def test_a_proxy_among_the_attributes_of_a_class_is_not_used():
    fields, dead = [("x", "Rates"), ("y", "OnlyForCheckers")], weakref.proxy(set())
    codec = codec_of(kind := make_dataclass("Holder", fields, module=__name__))
    kind.settings = dead
    assert repr(codec.decode(codec.encode(kind(ONE, 1)))) == repr(kind(ONE, 1))


def test_a_call_is_recognised_whose_field_an_earlier_release_had_loaded_as_a_dict():
    @dataclass
    class Order:
        rates: Rates

    @dataclass
    class TillState:
        paid: int = 0

    class Till(quorate.Durable[TillState], name="till"):
        def pay(self, order: Order) -> int:
            self.state.paid += 1
            return self.state.paid

    with quorate.Sandbox(Till) as box:
        once = box.entity(Till, "k").once("pay-1")
        assert [once.call(Till.pay, Order(rates)) for rates in (dict(ONE), ONE)] == [1, 1]


def test_a_field_restores_those_in_a_deque():
    codec = codec_of(kind := dataclass_of(Final[deque[Rates]]))
    assert repr(codec.decode(codec.encode(kind(deque([ONE])))).x) == repr(deque([ONE]))
