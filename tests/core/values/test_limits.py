"""Values whose decoding would block the event loop are refused before it does."""

import struct
import sys
import tracemalloc
from collections.abc import Callable
from decimal import Decimal
from enum import Flag, IntFlag
from itertools import product

import msgpack
import pytest

from quorate.core import Alias, Code, Codec, DecodeError, Exports, Pid, TooLarge, pack, unpack
from quorate.core.values.codec import decoder

from .samples import Box, codec, extension, forged

MODULUS = sys.hash_info.modulus


@pytest.mark.parametrize(
    "value",
    [
        [[]] * 1000,
        [([],) * 7] * 200,
        [Box(1)] * 100,
        [Pid("a@127.0.0.1:1", 1, 1)] * 100,
        [Decimal("9" * 1000)] * 30,
        dict.fromkeys(range(1000)),
        1 << 8 * 40_000,
    ],
    ids=["empty lists", "lists in small tuples", "dataclasses", "pids", "decimals", "dict", "int"],
)
def test_parts_count_by_the_time_that_they_take(value: object) -> None:
    few = codec(elements_limit=2000)
    with pytest.raises(TooLarge, match="2,000 parts"):
        few.encode(value)
    with pytest.raises(DecodeError, match="2,000 parts"):
        few.decode(few.encode(value, limited=False))


@pytest.mark.parametrize("size", [40_000, 100_000])
@pytest.mark.parametrize("where", ["top", "tuple", "raw"])
def test_arrays_with_false_lengths_are_not_allocated(size: int, where: str) -> None:
    data = (struct.pack(">BH", 0xDC, 30_000) * 100).ljust(size, b"\0")
    if where == "tuple":
        data = codec().encode(msgpack.ExtType(Code.TUPLE, data), limited=False)
    decode: Callable[[bytes], object] = unpack if where == "raw" else codec().decode
    tracemalloc.start()
    try:
        with pytest.raises(DecodeError):
            decode(data)
        assert tracemalloc.get_traced_memory()[1] < 10 * size
    finally:
        tracemalloc.stop()


def test_a_few_long_keys_with_equal_hashes_are_refused() -> None:
    keys = [(*[1000] * 200, number * MODULUS) for number in range(60)]
    huge = MODULUS << 100_000  # comparing it with a Decimal takes quadratic time
    for data in (
        forged(Code.SET, keys),
        codec().encode(dict.fromkeys(keys)),
        codec().encode({0: 0, huge: 0}),
    ):
        with pytest.raises(DecodeError, match="same hash"):
            codec().decode(data)


def test_coordinates_are_not_refused_although_minus_one_and_minus_two_have_one_hash() -> None:
    grid = set(product(range(-30, 30), repeat=2))
    for value in (grid, dict.fromkeys(grid), list(grid)):
        assert codec().decode(codec().encode(value)) == value


def test_a_huge_attachment_is_not_hashed() -> None:
    attachment = extension(Code.ATTACHMENT, 0)
    for data in (forged(Code.SET, [attachment]), codec().encode({(attachment,): 1})):
        with pytest.raises(DecodeError, match="too long"):
            codec().decode_attached(data, [bytes(40_000_000)])


@pytest.mark.parametrize(
    ("code", "body"),
    [
        (Code.DECIMAL, ["1e999999999"]),
        (Code.DECIMAL, ["1e-999999999"]),
        (Code.DECIMAL, ["9" * 1001]),
        (Code.DECIMAL, ["one"]),
        (Code.ENUM, ["Mode", 2**300]),
        (Code.DATETIME, "2024-01-01T00:00:00." + "0" * 100),
        (Code.TIMEDELTA, [2**63, 0, 0]),
        (Code.UUID, [b"short"]),
    ],
)
def test_numbers_and_times_out_of_bounds_are_refused(code: int, body: object) -> None:
    with pytest.raises(DecodeError):
        codec().decode(forged(code, body))


def test_a_peer_cannot_make_a_flag_class_remember_ever_more_values(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(decoder, "FLAG_VALUES_LIMIT", 10)
    exports = Exports()
    codec = Codec(exports)

    class Bits(IntFlag):
        A = 1

    class Plain(Flag):
        A, B, C, D, E = 1, 2, 4, 8, 16

    bits, plain = (exports.name_of(exports.export(kind)) for kind in (Bits, Plain))

    def encoded(name: object, value: int) -> bytes:
        return pack(msgpack.ExtType(Code.ENUM, pack([name, value])))

    assert [codec.decode(encoded(bits, value)) for value in range(32)] == list(range(32))
    with pytest.raises(DecodeError, match="combinations"):
        [codec.decode(encoded(plain, value)) for value in range(32)]
    assert len(Bits._value2member_map_) == len(Plain._value2member_map_) == 10
    assert codec.decode(encoded(plain, 31), limited=False) is Plain(31)


@pytest.mark.parametrize("kind", [Pid, Alias])
@pytest.mark.parametrize("numbers", [(-1, 1), (1, -1), (2**63, 1), (1, 2**70)])
def test_an_address_with_a_number_out_of_range_is_refused(kind: type, numbers: tuple[int, int]) -> None:
    with pytest.raises(DecodeError, match="must be from 0"):
        Codec().decode(Codec().encode(kind("a@h:1", *numbers)))
