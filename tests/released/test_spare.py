"""A record of the parking file whose state is spare."""

from pathlib import Path

from quorate.registry.records.parking import ParkedState, decode_records

STORED = Path(__file__).with_name("spare-1.parked")
SPARE = ParkedState(b"name", 7, "n1", b"\x02", 5, b"\x01", is_spare=True)


def test_a_spare_state_stays_spare():
    assert [state for state, _ in decode_records(STORED.read_bytes())] == [SPARE]
