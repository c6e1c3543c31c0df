"""The order of a table's keys."""

from datetime import UTC, datetime, timedelta, timezone
from unittest.mock import patch
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.durable.transactions import parts
from quorate.registry.records import key_order
from quorate.registry.records.keys import decode_name, encode_name

KEYS = {
    "counted": list(range(500)),
    "wide": [n**7 for n in range(500)],
    "text": sorted(f"{letter}{n}" for letter in "a\0é\uffff\U0001f600" for n in range(100)),
    "negative": [n**9 for n in range(-250, 250)],
    "tuple": [(word, n) for word in ("a", "ab") for n in range(-125, 125)],
    "time": [datetime(1969, 6, 1, tzinfo=UTC) + timedelta(days=n) for n in range(500)],
    "uuid": [UUID(int=n**14) for n in range(500)],
}
OTHERS = [-1, -1000, 200.5, True, None, 2**63, 2**70, -(2**70), "", b"x", (1, 2), UUID(int=7), 501]


def filled(keys):
    table = parts.Parts()
    for key in keys:
        table.set(b"t\0" + key, b"")
    return table


@pytest.mark.parametrize("kind", KEYS)
def test_keys_are_sorted_without_decoding_each(kind):
    keys = list(map(encode_name, KEYS[kind]))
    table = filled(keys[::-1])
    with patch.object(key_order, "decode_name", wraps=decode_name) as decode:
        assert list(table.in_order(b"t")) == keys
    assert decode.call_count == 0


@pytest.mark.parametrize("kind", KEYS)
def test_one_key_of_another_kind_finds_its_place(kind):
    keys = list(map(encode_name, KEYS[kind][:260]))
    for other in map(encode_name, OTHERS):
        assert list(filled([other, *keys]).in_order(b"t")) == sorted({other, *keys}, key=key_order.position)


NUMBERS = st.integers() | st.floats(allow_nan=False) | st.floats(-2, 2) | st.booleans()
ZONES = st.integers(-12, 12).map(lambda hours: timezone(timedelta(hours=hours)))
KINDS = [
    NUMBERS,
    st.lists(NUMBERS, max_size=2).map(tuple),
    st.tuples(st.text("\0\1é", max_size=2), st.binary(max_size=2), NUMBERS),
    st.datetimes(),
    st.datetimes(datetime.fromisoformat("1900-01-01"), datetime.fromisoformat("2100-01-01"), timezones=ZONES),
]


@pytest.mark.long
@given(st.one_of([st.lists(kind, min_size=4) for kind in KINDS]))
def test_positions_sort_as_python_does(keys):
    assert sorted(keys, key=lambda key: key_order.position(encode_name(key))) == sorted(keys)


@pytest.mark.long
@given(st.sets(st.integers(-9, 9)), st.lists(st.integers(-9, 9) | st.none(), min_size=30))
def test_sorted_keys_and_their_copies_change_independently(first, steps):
    with patch.object(key_order, "RUN", 2):
        pairs = [(key_order.SortedKeys(map(encode_name, first), key_order.position), set(first))]
        for turn, step in enumerate(steps):
            keys, numbers = pairs[turn % len(pairs)]
            if step is None:
                pairs.append((keys.copy(), set(numbers)))
            else:
                keys.change(encode_name(step), added=step not in numbers)
                numbers ^= {step}
            assert len(keys) == len(numbers)
    for keys, numbers in pairs:
        assert list(keys) == keys[:] == list(map(encode_name, sorted(numbers)))
