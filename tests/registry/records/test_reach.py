from pathlib import Path

from quorate.core import Codec
from quorate.registry.records.reach import Reach, decode_reach, encode_reach

VERSION_1 = Path(__file__).parents[2] / "released" / "reach-1.msgpack"
REPORT = Reach(("a@host:1", "b@host:2"), 3, True, False)


def test_version_1_is_read_and_written():
    assert decode_reach(Codec(), VERSION_1.read_bytes()) == REPORT
    assert encode_reach(Codec(), REPORT) == VERSION_1.read_bytes()


def test_later_fields_are_ignored_and_another_format_is_no_report():
    codec = Codec()
    assert decode_reach(codec, codec.encode([1, list(REPORT.links), 3, True, False, "later"])) == REPORT
    assert decode_reach(codec, codec.encode([2, [], 0, True, False])) is None
    assert decode_reach(codec, b"\xc1") is None
