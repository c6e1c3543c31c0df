"""The text of a value for a log is that of `repr`, but costs little even if the value is huge."""

import tracemalloc
from dataclasses import dataclass
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.core import Codec, DecodeError, Request, safe_repr
from quorate.core.values.codec import Code

HUGE = bytes(1 << 22)
values = st.recursive(
    st.none() | st.integers() | st.text("abc") | st.text("abc").map(str.encode),
    lambda inner: st.lists(inner) | st.lists(inner).map(tuple) | st.dictionaries(st.integers(), inner),
    max_leaves=30,
)


@dataclass(frozen=True)
class Upload:
    data: Any


@pytest.mark.long
@given(values)
def test_it_is_the_beginning_of_the_repr(value: object) -> None:
    assert safe_repr(value, 40) == (repr(value) if len(repr(value)) <= 40 else repr(value)[:39] + "…")


@pytest.mark.parametrize(
    "value",
    [
        HUGE,
        ("file", {"data": HUGE}),
        [0] * 500_000,
        Upload((Upload(HUGE),)),
        Request("put", (HUGE,), {"more": HUGE}, None),
    ],
    ids=["bytes", "nested", "list", "dataclass", "call"],
)
def test_a_huge_value_is_not_written_out_first(value: object) -> None:
    tracemalloc.start()
    try:
        assert "raised" not in safe_repr(value)
        assert tracemalloc.get_traced_memory()[1] < 500_000
    finally:
        tracemalloc.stop()


def test_an_attachment_stands_for_one_value_only() -> None:
    first = msgpack.ExtType(Code.ATTACHMENT, b"\0")
    with pytest.raises(DecodeError, match="twice"):
        Codec().decode_attached(msgpack.packb([first, first]) or b"", [HUGE])
