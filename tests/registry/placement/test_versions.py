"""The stored records from which placement learns the versions of the application."""

from pathlib import Path

from quorate.consensus import KeyValue
from quorate.core import Codec
from quorate.registry.records.members import decode_member
from quorate.registry.records.singleton_records import decode_spec, encode_spec

CODEC = Codec()
STORED = Path(__file__).parents[2] / "released" / "versions-1.msgpack"


def item(value):
    return KeyValue(b"key", value, 1, 1, 1, 0)


def test_the_checked_in_records_are_read():
    created, released, member = map(item, CODEC.decode(STORED.read_bytes()))

    assert [decode_spec(CODEC, one).version for one in (created, released)] == ["1.2", "1.2"]
    assert not decode_spec(CODEC, created).is_placed and decode_spec(CODEC, released).released == b""
    found = decode_member(CODEC, member)
    assert (found.state_forms, found.ended_deploys) == ({("cart", "model 1")}, {("cart", 5, True, "")})
    assert (found.max_singletons, found.immovable) == (3, {"cart"})


def test_a_change_of_a_spec_forgets_its_version_because_newer_code_may_have_run_since():
    created = decode_spec(CODEC, item(CODEC.decode(STORED.read_bytes())[0]))

    assert decode_spec(CODEC, item(encode_spec(CODEC, created))).version is None
