"""A history whose missing states have their times still opens, and so does one without them."""

from pathlib import Path

from quorate.consensus import KeyValue
from quorate.core import Codec
from quorate.registry.records.singleton_records import (
    Ending,
    History,
    Missing,
    decode_history,
    encode_history,
)

VERSION_1 = Path(__file__).parent / "missing-since-1.msgpack"
# An earlier release has listed the first state.
HISTORY = History(
    12, "c@host:1", (Missing(7, "a@host:1", 5), Missing(9, "b@host:1", 5, (7,), 1_800_000_000.5))
)


def test_a_history_with_the_times_of_its_missing_states_is_read():
    assert decode_history(Codec(), KeyValue(b"sh/shard", VERSION_1.read_bytes(), 12, 12, 1, 0)) == HISTORY


def test_the_time_follows_the_fields_that_earlier_releases_read():
    _, _, missing, *_ = Codec().decode(encode_history(Codec(), HISTORY))
    assert [one[:4] for one in missing] == [[7, "a@host:1", 5, ()], [9, "b@host:1", 5, (7,)]]


def test_a_history_has_a_calm_ending_only_if_it_says_so():
    calm = KeyValue(b"sh/shard", bytes.fromhex("980cc090000090c001"), 12, 12, 1, 0)
    assert decode_history(Codec(), calm) == History(12, ending=Ending.CALM)
    assert HISTORY.ending is Ending.INTERRUPTED
