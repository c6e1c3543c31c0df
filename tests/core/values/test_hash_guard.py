"""Keys that were chosen to make dicts slow are refused, and no others."""

import random
from itertools import count
from typing import Any

import pytest

from quorate.core import DecodeError
from quorate.core.values.codec import Codec
from quorate.core.values.hash_guard import crowded


def chosen_numbers(size: int) -> list[int]:
    """Numbers that fill a third of a hash table along CPython's search, and as many that have to pass most of these."""
    slot, numbers = 1, []
    place = [size] * size
    for index in range(size // 3):
        numbers.append(slot)
        place[slot] = index
        slot = (slot * 5 + 1) % size
    for number in count(size):
        slot, perturb = number % size, number
        while perturb and place[slot] < size:
            perturb >>= 5
            slot = (slot * 5 + perturb + 1) % size
        if place[slot] < size // 12:
            numbers.append(number)
            if len(numbers) > size * 5 // 8:
                break
    return numbers


CHOSEN = chosen_numbers(2**13)


@pytest.mark.parametrize(
    "value",
    [
        dict.fromkeys(CHOSEN),
        {"a": [dict.fromkeys(CHOSEN)]},
        (dict.fromkeys(CHOSEN),),
        dict.fromkeys(map(float, CHOSEN)),
        dict.fromkeys(CHOSEN + list(range(2**40, 2**40 + 30_000))),
    ],
    ids=["alone", "in a dict", "in a tuple", "as floats", "before others"],
)
def test_a_dict_of_chosen_numbers_is_refused(value: object) -> None:
    codec = Codec()
    data = codec.encode(value)
    with pytest.raises(DecodeError, match="chosen to make it slow"):
        codec.decode(data)
    assert codec.decode(data, limited=False) == value  # a singleton's state must not be lost
    assert codec.decode(codec.encode({1: 2})) == {1: 2}


def numbers(shape: str, amount: int) -> list[int]:
    stream = random.Random(1)
    if shape.startswith("random"):
        return [stream.getrandbits(int(shape[7:])) for _ in range(amount)]
    return [index * int(shape) for index in range(amount)]


@pytest.mark.long
@pytest.mark.parametrize(
    "shape",
    ["1", "-1", "1000", "4096", str(2**22), str(2**29), str(2**42), "random 20", "random 32", "random 63"],
)
def test_other_numbers_are_never_refused(shape: str) -> None:
    keys = numbers(shape, 40_000)
    assert not crowded(list(map(hash, keys)))
    value: dict[Any, Any] = dict.fromkeys(keys, 0)
    decoded = Codec().decode(Codec().encode(value))
    assert list(decoded) == list(value)


def test_keys_are_examined_only_if_a_dict_takes_longer_than_usual() -> None:
    now = 0.0
    step_s = 0.0

    def monotonic() -> float:
        nonlocal now
        now += step_s
        return now

    codec = Codec(monotonic=monotonic)
    data = codec.encode([dict.fromkeys(CHOSEN), dict.fromkeys(CHOSEN)])
    codec.decode(data)
    step_s = 0.001
    with pytest.raises(DecodeError, match="chosen to make it slow"):
        codec.decode(data)
