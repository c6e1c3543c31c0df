"""Keys and states as text for operators."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal
from uuid import UUID

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from quorate.core import Codec
from quorate.durable.entities.catalog import Look
from quorate.durable.entities.contents import plain_state
from quorate.registry.records.keys import encode_name
from quorate.registry.records.literals import key_in, text_of_key
from tests.support import run

LEAVES = st.text() | st.text("'\"(b)[1.-, \\") | st.integers() | st.floats(allow_nan=False) | st.binary()
KEYS = st.recursive(
    LEAVES | st.none() | st.booleans() | st.uuids() | st.dates(),
    lambda inner: st.lists(inner, max_size=3).map(tuple) | st.lists(inner, max_size=3),
    max_leaves=4,
)


@pytest.mark.long
@settings(max_examples=150)
@given(KEYS)
@example("encoded('73')")
@example("\x1b[2J\u202e")
def test_each_key_has_a_printable_text_that_reads_back(key):
    text = text_of_key(encode_name(key))
    assert text.isprintable()
    assert key_in(text) == encode_name(key)


@pytest.mark.parametrize(
    ("key", "text"),
    [
        ("user-7", "user-7"),
        ("007", "007"),
        ("12e45", "12e45"),
        ("7", "'7'"),
        (-7, "-7"),
        (("a", UUID(int=1)), "('a', UUID('00000000-0000-0000-0000-000000000001'))"),
    ],
)
def test_usual_keys_look_as_they_are_typed(key, text):
    assert text_of_key(encode_name(key)) == text


@pytest.mark.parametrize(
    ("state", "shown"),
    [
        ({(1, 2): {b"\xff"}, 3: 2**70}, {"[1, 2]": [{"$bytes": "ff"}], "3": str(2**70)}),
        ({1: "a", "1": "b"}, [[1, "a"], ["1", "b"]]),
        ([Decimal("1.5"), date(2020, 1, 2), float("nan")], ["1.5", "2020-01-02", "nan"]),
        (datetime(2020, 1, 2, tzinfo=UTC), "2020-01-02 00:00:00+00:00"),
    ],
)
def test_a_state_becomes_strict_json(state, shown):
    found, _ = run(plain_state(Look(True, None, 0, Codec().encode(state), [], 0, 0, [], "")))
    assert json.loads(json.dumps(found, allow_nan=False)) == shown
