"""The record of dropped states is bounded, and its stored form stays readable."""

from pathlib import Path

from quorate.consensus import KeyValue
from quorate.core import pack
from quorate.registry.records.drops import (
    ENTRIES_LIMIT,
    DropEntry,
    decode_drops,
    encode_drops,
    merged,
    own_entries,
)
from quorate.registry.records.failures import WINDOW_S
from quorate.registry.records.keys import DROPS
from quorate.registry.records.troubles import DROP, Trouble

VERSION_1 = Path(__file__).parents[2] / "released" / "drops-1.msgpack"
CRASH = Trouble(DROP, "cart", "crash", [b"sada"], True, 1, False, 2, 90.0, 100.0, "brief", "error", "")


def decoded(data):
    return decode_drops(KeyValue(DROPS, data, 1, 1, 1))


def test_version_1_is_read():
    assert decoded(VERSION_1.read_bytes()) == [DropEntry("a@host:1", 7, CRASH)]


def test_later_fields_are_ignored_and_another_version_counts_as_empty():
    assert decoded(pack([1, [["a", 7, *CRASH, "more"]]])) == [DropEntry("a", 7, CRASH)]
    assert decoded(pack([2, [["a", 7, *CRASH]]])) == decoded(b"\xc1") == decoded(pack([1, [["a"]]])) == []


def test_a_node_replaces_only_the_entries_of_its_present_run():
    earlier, own = own_entries("a", 1, [CRASH]), own_entries("a", 2, [CRASH])
    assert merged([*earlier, *own], own, 100) == [*earlier, *own]
    assert merged(earlier, own, 100 + WINDOW_S) == []


def test_a_flood_neither_outgrows_the_record_nor_hides_another_reason():
    rare = entries = own_entries("a", 1, [CRASH._replace(method="no_disk")])
    for number in range(3 * ENTRIES_LIMIT):
        flood = CRASH._replace(at=101.0 + number, names=[bytes(4000)] * 3)
        entries = merged(entries, own_entries(f"pod-{number}", 1, [flood]), 300)
    assert len(entries) == ENTRIES_LIMIT and rare[0] in entries and len(encode_drops(entries)) < 10_000
