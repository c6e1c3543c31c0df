"""The format of the parked states in the store."""

import pytest

from quorate.consensus import KeyValue
from quorate.core import Codec, DecodeError
from quorate.registry.records.left_states import possibly_left
from quorate.registry.records.parking import ParkedState, decode_deposit
from quorate.registry.records.singleton_records import History, Missing, encode_history

VERSION_1 = bytes.fromhex("010000001bccc915db9cc40673766965777307a26e31c4010b05c40101c09103c0c09090")


def test_a_record_of_version_1_opens():
    state = ParkedState(b"sviews", 7, "n1", b"\x0b", 5, b"\x01", holds=(3,), interrupted=True)
    assert decode_deposit(VERSION_1) == [state]


def test_a_later_version_is_refused():
    with pytest.raises(DecodeError, match="unknown version"):
        decode_deposit(b"\2" + VERSION_1[1:])


def test_a_copy_of_the_store_does_not_lack_a_deposited_state():
    history = History(9, None, (Missing(7, "n1", 5), Missing(8, "n2", 5)))
    values = {b"sh/sviews": encode_history(Codec(), history), b"sl/sviews": VERSION_1}
    items = [KeyValue(key, value, 10, 10, 1, 0) for key, value in values.items()]
    assert possibly_left(items, latest=True) == {"n2": ["views"]}
