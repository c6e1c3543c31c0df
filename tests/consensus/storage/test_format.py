"""The bytes on disk are a format: every later version must be able to read what this version writes.

If one of these tests has to change, a `FORMAT` number must go up, and the old bytes must still be read.
"""

from quorate.consensus.raft.types import Configuration, EntryBatch, HardState, SnapshotMeta, TermRun
from quorate.consensus.storage.datadir import DataDir, Identity, decode_identity, encode_identity
from quorate.consensus.storage.log_end import (
    LogEnd,
    decode_log_end,
    encode_log_end,
    encode_mark,
    read_log_end,
)
from quorate.consensus.storage.records import (
    Framing,
    Kind,
    pack_entries,
    pack_hard_state,
    unpack_entries,
    unpack_hard_state,
)
from quorate.consensus.storage.segments import SegmentHeader, encode_start, scan
from quorate.consensus.storage.session_file import SessionFile
from quorate.consensus.storage.snapshots import decode_head, encode_head
from quorate.jepsen_like.simulation.disk import SimDisk
from tests.support import run

DIR_ID = b"0123456789abcdef"

IDENTITY = (
    "71756f7269640a033ba9c14896a56140683a31c4103031323334353637383961626364656603c3cf0000018bcfe56800c400"
)
START = (
    "71756f726c6f670a01000000279a60b9b65172d9a405c38f0c0000000900000001000000000000000000000029000000"
    "0000000005000000000000009405a56140683a3103cd04d2"
)
HARD_STATE = (
    "b65172d991b5398c07000000090000000200000000000000000000000000000000000000060000000000000091a56240683a32"
)
ENTRIES = (
    "b65172d9c1f2206c13000000090000000300000000000000000000002a00000000000000050000000000000092940502"
    "060193c400c4057365742078c40179"
)
LOG_END = "b65172d97a7d42c900000000000000000600000000000000000000000300000000000000d204000000000000"
MARK = "d007000000000000753119f8"
SESSION = "d2040000000000009f4e7905"
SNAPSHOT_HEAD = (
    "71756f72736e617001000000270000008a4c3b94952a059392a56140683a31a56240683a3291a56340683a3391a56440"
    "683a34cd03e8cedeadbeef"
)


def test_an_identity_reads_back() -> None:
    identity = Identity("a@h:1", DIR_ID, 3, True, 1_700_000_000_000)
    assert encode_identity(identity).hex() == IDENTITY
    assert decode_identity(bytes.fromhex(IDENTITY), "x") == identity


def test_the_start_of_a_segment_reads_back() -> None:
    header = SegmentHeader(3, 9, HardState(5, "a@h:1"), 41, 5, 1234)
    assert encode_start(DIR_ID, header).hex() == START
    assert scan(bytes.fromhex(START), 3, DIR_ID, "x").header == header


def test_a_hard_state_reads_back() -> None:
    framing, state = Framing.of(DIR_ID, 3, 9), HardState(6, "b@h:2")
    assert framing.encode(Kind.HARD_STATE, 0, 0, 0, 6, pack_hard_state(state)).hex() == HARD_STATE
    record = framing.decode(bytes.fromhex(HARD_STATE), 0)
    assert record is not None and unpack_hard_state(record.term, record.payload) == state


def test_entries_read_back() -> None:
    framing = Framing.of(DIR_ID, 3, 9)
    batch = EntryBatch(42, (TermRun(5, 2), TermRun(6, 1)), [b"", b"set x", b"y"])
    assert framing.encode(Kind.ENTRIES, 0, 0, 42, 5, pack_entries(batch)).hex() == ENTRIES
    record = framing.decode(bytes.fromhex(ENTRIES), 0)
    assert record is not None and unpack_entries(record.index, record.payload) == batch


def test_the_end_of_the_log_reads_back() -> None:
    end = LogEnd(3, 1234)
    assert encode_log_end(DIR_ID, end).hex() == LOG_END
    assert decode_log_end(DIR_ID, bytes.fromhex(LOG_END)) == end


def test_a_mark_reads_back_after_the_record_of_its_own_segment_only() -> None:
    assert encode_mark(Framing.of(DIR_ID, 3, 9), 2000).hex() == MARK
    for record, end in [(LogEnd(3), LogEnd(3, 2000)), (LogEnd(4), LogEnd(4))]:
        disk = SimDisk()
        disk.open("log-end", create=True).append(encode_log_end(DIR_ID, record) + bytes.fromhex(MARK))
        assert read_log_end(disk, DIR_ID) == end


def test_torn_marks_are_skipped() -> None:
    disk, mark = SimDisk(), bytes.fromhex(MARK)
    torn = bytes(12 * 5000) + b"\xff" * 12 + mark[:5]
    disk.open("log-end", create=True).append(encode_log_end(DIR_ID, LogEnd(3)) + mark + torn)
    assert read_log_end(disk, DIR_ID) == LogEnd(3, 2000)


def test_a_session_reads_back_in_its_own_directory_and_store_only() -> None:
    async def main() -> None:
        disk = SimDisk()
        data_dir = DataDir(disk, disk.lock(), Identity("a@h:1", DIR_ID, 3, True, 0))
        file = SessionFile(data_dir)
        assert file.read() == 0
        await file.write(1234)
        assert disk.content("session").hex() == SESSION
        assert (file.read(), SessionFile(data_dir, b"etcd").read()) == (1234, 0)
        await data_dir.join(b"another cluster")
        assert file.read() == 0

    run(main())


def test_the_head_of_a_snapshot_reads_back() -> None:
    who = Configuration(frozenset({"a@h:1", "b@h:2"}), frozenset({"c@h:3"}), frozenset({"d@h:4"}))
    meta = SnapshotMeta(42, 5, who, 0xDEADBEEF, 1000)
    assert encode_head(meta).hex() == SNAPSHOT_HEAD
    assert decode_head(bytes.fromhex(SNAPSHOT_HEAD), "x") == (meta, len(SNAPSHOT_HEAD) // 2)
