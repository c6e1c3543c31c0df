"""msgpack sends a `frozendict` as a dict, so the receiver restores it, or its annotation gets advice."""

from collections.abc import Mapping
from dataclasses import dataclass, make_dataclass
from typing import Annotated, Any, NamedTuple

import pydantic
import pytest

from quorate.core import Codec, DecodeError, Exports, canonical
from quorate.core.values.canonical import fingerprint

ONE = frozendict(b=1, a=2)

type Rates = frozendict[str, int]
type Tree = frozendict[str, Tree] | int
type Named[T] = frozendict[str, T]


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


def test_equal_frozendicts_are_one_name_and_one_call():
    forms = [ONE, frozendict(a=2, b=1), dict(ONE)]
    assert len({canonical(("room", one)) for one in forms}) == 1
    assert canonical({ONE}) == canonical({frozendict(a=2, b=1)})
    assert len({fingerprint(Codec(), [one], {}, 16) for one in forms}) == 1


def test_large_bytes_in_a_frozendict_are_attached():
    attachments = []
    Codec().encode_attached([frozendict(a=bytes(300_000))], attachments)
    assert attachments == [bytes(300_000)]


def test_an_error_names_the_part_of_a_frozendict():
    with pytest.raises(Exception, match=r"message\['a'\] \(builtins.object\)"):
        Codec().encode(frozendict(a=object()))


def test_an_argument_or_a_result_gets_advice_but_a_field_does_not(caplog):
    Holder = dataclass_of(frozendict[str, int])

    async def convert(rates: Rates, holder: Holder) -> list[frozendict[str, int]]: ...

    codec_of(convert)
    assert sorted(one.getMessage().split()[0] for one in caplog.records) == [
        "convert.rates",
        "convert.return",
    ]
    assert all(one.getMessage().endswith("[advice]") for one in caplog.records)
