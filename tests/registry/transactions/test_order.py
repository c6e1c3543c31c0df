"""The order of a table's keys."""

from unittest.mock import patch
from uuid import UUID

import pytest

from quorate.registry.records.keys import decode_name, encode_name
from quorate.registry.transactions import parts

KEYS = {
    "counted": list(range(500)),
    "wide": [n**7 for n in range(500)],
    "text": sorted(f"{letter}{n}" for letter in "a\0é\uffff\U0001f600" for n in range(100)),
    "uuid": [UUID(int=n**14) for n in range(500)],
}
OTHERS = [-1, -1000, 200.5, True, None, 2**63, 2**70, -(2**70), "", b"x", (1, 2), UUID(int=7), 501]


def in_order(keys):
    table = parts.Parts()
    for key in keys:
        table.set(b"t\0" + key, b"")
    return table.in_order(b"t")


@pytest.mark.parametrize("kind", KEYS)
def test_common_keys_are_sorted_without_decoding_each(kind):
    keys = list(map(encode_name, KEYS[kind]))
    with patch.object(parts, "decode_name", wraps=decode_name) as decode:
        assert in_order(keys[::-1]) == keys
    assert decode.call_count < 150


@pytest.mark.parametrize("kind", KEYS)
def test_one_key_of_another_kind_finds_its_place(kind):
    keys = list(map(encode_name, KEYS[kind][:200]))
    for other in map(encode_name, OTHERS):
        assert in_order([other, *keys]) == sorted([other, *keys], key=parts.position)
