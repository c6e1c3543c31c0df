"""Each signal can be encoded and decoded, and all other input is rejected."""

import contextlib
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.core import (
    CallCycle,
    CalleeExited,
    CallError,
    CallTimeout,
    Codec,
    DecodeError,
    NodeDown,
    NoProcess,
    NotCallable,
    Pid,
    QuorateError,
    RemoteError,
    ResultLost,
    decode_result,
    encode_error,
    encode_value,
    pack,
)
from quorate.core.distribution import call_results, signals

numbers = st.integers(0, 2**63 - 1)
FIELDS: dict[type, st.SearchStrategy[Any]] = {
    int: numbers,
    str: st.text(max_size=30),
    bytes: st.binary(max_size=30),
    list: st.lists(st.tuples(st.text(max_size=20), numbers, numbers).map(list), max_size=4),
}
any_signal = st.one_of(
    [
        st.tuples(st.just(op), *[FIELDS[kind] for kind in types], *[st.text(max_size=5)] * values).map(list)
        for op, (types, values) in signals.SHAPES.items()
    ]
)


def decoded(frame: bytes) -> list[list[Any] | None]:
    return [signals.fields_of(signal) for signal in signals.decode(CODEC, frame)]


@pytest.mark.long
@given(st.lists(any_signal, min_size=1, max_size=3))
def test_signals_come_back_as_they_were(some: list[list[Any]]) -> None:
    batch = b"\xdc" + len(some).to_bytes(2) + b"".join(map(pack, some))
    assert decoded(batch) == [signal[1:] for signal in some]
    assert decoded(pack([*some[0], None, "a later field"])) == [some[0][1:]]


@given(any_signal, st.data())
def test_a_spoiled_signal_is_a_signal_or_a_decode_error(signal: list[Any], data: st.DataObject) -> None:
    frame = bytearray(pack(signal))
    frame[data.draw(st.integers(0, len(frame) - 1))] = data.draw(st.integers(0, 255))
    cut = data.draw(st.integers(0, len(frame)))
    for spoiled in (bytes(frame), bytes(frame[:cut])):
        with contextlib.suppress(DecodeError):
            decoded(spoiled)


@given(any_signal, st.integers(0, 12), st.one_of(st.none(), st.booleans(), st.floats(), st.just(-1)))
def test_a_field_of_another_type_is_a_decode_error(signal: list[Any], index: int, wrong: Any) -> None:
    signal[1 + index % len(signals.SHAPES[signal[0]][0])] = wrong
    with pytest.raises(DecodeError):
        decoded(pack(signal))


# -- replies ----------------------------------------------------------------------------------------------

CODEC = Codec()
PATH = (Pid("a@h:1", 1, 1), Pid("b@h:1", 1, 2), Pid("a@h:1", 1, 1))


@pytest.mark.parametrize(
    "error",
    [
        NoProcess("no process"),
        NotCallable("no method"),
        NodeDown("the link was lost"),
        CallCycle("a cycle", PATH),
        CalleeExited("it ended", ("because", 1)),
        RemoteError("ValueError", "text", "traceback"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_an_error_of_a_call_comes_back_as_it_was(error: CallError) -> None:
    _, decoded = decode_result(CODEC, *encode_error(CODEC, error))
    assert type(decoded) is type(error)
    assert str(decoded) == str(error)
    assert vars(decoded) == vars(error)


def test_any_other_error_comes_back_as_a_remote_error() -> None:
    _, decoded = decode_result(CODEC, *encode_error(CODEC, CallTimeout("too long")))
    assert isinstance(decoded, RemoteError)
    assert decoded.text == "too long"


def test_a_value_comes_back_and_one_that_cannot_travel_is_an_error() -> None:
    assert decode_result(CODEC, *encode_value(CODEC, (1, None))) == ((1, None), None)
    _, error = decode_result(CODEC, *encode_value(CODEC, [object()]))
    assert isinstance(error, ResultLost)
    assert "result[0]" in str(error)
    unknown = b"\xc7\x00\x63"
    _, error = decode_result(CODEC, call_results.VALUE, unknown)
    assert isinstance(error, ResultLost) and "carried out" in str(error)


def test_a_reason_that_cannot_be_read_here_spoils_neither_the_error_nor_the_link() -> None:
    unreadable = b"\xc7\x00\x63"
    body = CODEC.encode(["it ended", unreadable])
    _, error = decode_result(CODEC, call_results.EXITED, body)
    assert isinstance(error, CalleeExited)
    assert isinstance(error.reason, RemoteError)


def test_a_value_that_cannot_be_read_here_is_an_error_for_the_caller_alone() -> None:
    _, error = decode_result(CODEC, call_results.VALUE, b"\xc1")
    assert isinstance(error, QuorateError)


@pytest.mark.parametrize(
    ("kind", "value"), [(9, None), (1, "text"), (2, 5), (4, ["cycle", [1]]), (5, ["ended"]), (6, None)]
)
def test_an_answer_of_another_shape_is_a_decode_error(kind: int, value: object) -> None:
    with pytest.raises(DecodeError):
        decode_result(CODEC, kind, CODEC.encode(value))


def test_the_fields_of_an_undecodable_signal_share_one_budget() -> None:
    medium = [bytes(60_000)]
    (signal,) = signals.decode(
        CODEC, pack([signals.SEND_NAME, "x", msgpack.ExtType(99, b""), *[medium] * 12])
    )
    assert signal[:2] == [signals.SEND_NAME, "x"]
    assert signal.count(medium) == 1
