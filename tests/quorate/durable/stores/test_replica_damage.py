"""A damaged `states.db` gives the right rows or an error, and never other rows."""

import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from quorate.consensus import KeyValue
from quorate.durable.stores import journal, replica, tail
from quorate.durable.stores.replica import Damaged
from tests.support import run

CLUSTER = b"cluster"
OWNERS = [b"%02d/" % number for number in range(12)]

Files = dict[str, bytes]


def changes(revision: int) -> dict[bytes, bytes]:
    """The first part of each owner needs more than one page."""
    return {b"part-%d" % part: b"%d," % revision * (3 if part else 200) for part in range(4)}


RECORDS = [
    KeyValue(b"", journal.encode_record(owner, changes(revision)), revision, revision, 1)
    for revision, owner in enumerate(OWNERS * 2, 1)
]
ROWS = {
    owner + part: value
    for revision, owner in enumerate(OWNERS, len(OWNERS) + 1)
    for part, value in changes(revision).items()
}


def files_in(directory: Path) -> Files:
    return {path.name: path.read_bytes() for path in directory.iterdir() if not path.name.endswith("-shm")}


@pytest.fixture(scope="module")
def left(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Files]:
    """The files that a node leaves when it is killed, and when it stops. The pages are small, so that the trees are deep."""
    directory = tmp_path_factory.mktemp("replica")
    with closing(sqlite3.connect(directory / replica.FILE)) as database:
        database.executescript("PRAGMA page_size = 512;" + replica.SCHEMA)
        for record in RECORDS:
            with database:
                replica.apply(database, CLUSTER, 0, [record])
            if record is RECORDS[-4]:
                database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        killed = files_in(directory)
    return {"killed": killed, "stopped": files_in(directory)}


def read(directory: Path, files: Files) -> dict[bytes, bytes] | str:
    """Do what a node does with these files: apply the rest of the journal, and read each owner. Return the rows or the error."""
    shutil.rmtree(directory)
    directory.mkdir()
    for name, data in files.items():
        (directory / name).write_bytes(data)

    def work(database: sqlite3.Connection) -> dict[bytes, bytes]:
        replica.apply(database, CLUSTER, 0, RECORDS)
        pages = [replica.read_page(database, CLUSTER, 0, owner, b"") for owner in OWNERS]
        return {key: value for page in pages if page for key, value in page.rows}

    async def main() -> dict[bytes, bytes] | str:
        file = replica.open_file(directory / replica.FILE)
        try:
            return await file.run(work)
        except OSError as error:
            return str(error)
        finally:
            await file.close()

    return run(main())


def damaged(files: Files, step: int) -> Iterator[tuple[str, Files]]:
    for name, data in files.items():
        yield f"{name} deleted", {other: files[other] for other in files if other != name}
        for position in range(0, 8 * len(data), step):
            offset, bit = divmod(position, 8)
            flipped = data[:offset] + bytes([data[offset] ^ (1 << bit)]) + data[offset + 1 :]
            yield f"bit {bit} of byte {offset} of {name} flipped", files | {name: flipped}
        for offset in range(0, len(data), step):
            yield f"{name} cut at {offset}", files | {name: data[:offset]}


@pytest.mark.nightly
@pytest.mark.parametrize("end", ["killed", "stopped"])
@pytest.mark.parametrize("step", [1009, pytest.param(199, marks=pytest.mark.long)])
def test_no_damage_of_one_file_changes_what_is_read(
    left: dict[str, Files], end: str, step: int, tmp_path: Path
) -> None:
    assert read(tmp_path, left[end]) == ROWS
    for what, files in damaged(left[end], step):
        found = read(tmp_path, files)
        assert found == ROWS or "move states.db* away" in found, (what, found)


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE mark SET position = position + 1",
        "UPDATE rows SET value = x'00' WHERE rowid = (SELECT max(rowid) FROM rows)",
        "UPDATE rows SET value = CAST(value AS TEXT)",
        "DROP TRIGGER row_removed; DELETE FROM rows WHERE rowid = (SELECT max(rowid) FROM rows)",
    ],
)
def test_a_file_that_is_intact_for_sqlite_is_neither_read_nor_restored(
    left: dict[str, Files], statement: str, tmp_path: Path
) -> None:
    path = tmp_path / replica.FILE
    path.write_bytes(left["stopped"][replica.FILE])
    replica.check_file(path, CLUSTER, 1)
    with closing(sqlite3.connect(path)) as database:
        database.executescript(statement)
    with pytest.raises(OSError, match="checksum"):
        replica.check_file(path, CLUSTER, 1)
    assert "move states.db* away" in read(tmp_path, files_in(tmp_path))


def test_a_schema_that_is_not_text_is_damage_too(left: dict[str, Files], tmp_path: Path) -> None:
    data = left["stopped"][replica.FILE].replace(b"CREATE TABLE rows", b"CREATE \xd4ABLE rows")
    assert "move states.db* away" in read(tmp_path, {replica.FILE: data})
    with pytest.raises(OSError, match=replica.FILE):
        replica.check_file(tmp_path / replica.FILE, CLUSTER, 1)


@pytest.fixture
def old_file(tmp_path: Path) -> Path:
    """A file of the first format, without checksums. It has yet to apply the last record."""
    with closing(sqlite3.connect(tmp_path / replica.FILE)) as database, database:
        database.execute("CREATE TABLE rows (key BLOB PRIMARY KEY, value BLOB NOT NULL)")
        database.execute("CREATE TABLE mark (cluster BLOB, position INTEGER, whole_at INTEGER, rest BLOB)")
        database.executemany("INSERT INTO rows VALUES (?, ?)", ROWS.items())
        database.execute("INSERT INTO mark VALUES (?, ?, ?, ?)", replica.Mark(CLUSTER, len(RECORDS) - 1))
    return tmp_path / replica.FILE


def test_a_file_without_checksums_is_used_without_being_rewritten(old_file: Path, tmp_path: Path) -> None:
    assert read(tmp_path, files_in(tmp_path)) == ROWS
    with closing(sqlite3.connect(old_file)) as database:
        checked = database.execute("SELECT key FROM rows WHERE crc != ?", (replica.NO_CRC,)).fetchall()
    assert checked == [(key,) for key in ROWS if key.startswith(OWNERS[-1])]  # written since
    replica.check_file(old_file, CLUSTER, len(RECORDS))


@pytest.mark.parametrize("statement", ["UPDATE rows SET value = x'00'", "DELETE FROM rows"])
def test_old_rows_have_checksums_once_they_were_checked(
    old_file: Path, statement: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replica, "PAGE_ROWS", 5)
    start: bytes | None = b""
    while start is not None:
        assert read(tmp_path, files_in(tmp_path)) == ROWS  # the node may be restarted after any page
        with closing(sqlite3.connect(old_file)) as database, database:
            page = replica.check_page(database, CLUSTER, start)
        assert page is not None
        start = page.rest
    assert read(tmp_path, files_in(tmp_path)) == ROWS
    with closing(sqlite3.connect(old_file)) as database, database:
        assert database.execute("SELECT key FROM rows WHERE crc = ?", (replica.NO_CRC,)).fetchall() == []
        database.execute(f"{statement} WHERE rowid = 1")
    assert "move states.db* away" in read(tmp_path, files_in(tmp_path))


@pytest.mark.parametrize("filler", [b"\x00", b"\xff"])
def test_a_row_whose_checksum_was_erased_does_not_pass_for_an_old_one(
    old_file: Path, filler: bytes, tmp_path: Path
) -> None:
    """In an upgraded file, the checksum follows the value, so one bad sector can erase both."""
    with closing(sqlite3.connect(old_file)) as database, database:
        database.execute("INSERT INTO rows VALUES (?, ?)", (b"large", b"x" * 9000 + b"THE END"))
    read(tmp_path, files_in(tmp_path))
    with closing(sqlite3.connect(old_file)) as database, database:
        database.execute("PRAGMA secure_delete = ON")  # or some builds leave the value in a free page
        replica.check_page(database, CLUSTER, b"")
    data = bytearray(old_file.read_bytes())
    while (at := data.find(b"THE END")) >= 0:
        data[at : at + 16] = filler * 16
    old_file.write_bytes(data)
    with closing(sqlite3.connect(old_file)) as database, pytest.raises(Damaged, match="checksum of a row"):
        replica.read_page(database, CLUSTER, 0, b"large", b"")


@pytest.mark.parametrize("statement", ["UPDATE rows SET value = 'text'", "UPDATE mark SET position = 'text'"])
def test_an_old_backup_with_a_wrong_type_is_refused(old_file: Path, statement: str) -> None:
    with closing(sqlite3.connect(old_file)) as database, database:
        database.execute(statement)
    with pytest.raises(OSError, match="wrong type"):
        replica.check_file(old_file, CLUSTER, 1)


def test_a_file_without_checksums_is_restored(old_file: Path, tmp_path: Path) -> None:
    before, target = old_file.read_bytes(), tmp_path / "new" / replica.FILE
    target.parent.mkdir()
    with pytest.raises(OSError, match="older than the store"):
        replica.check_file(old_file, CLUSTER, len(RECORDS))
    replica.check_file(old_file, CLUSTER, 1)
    replica.restore_file(old_file, target, 1, RECORDS, replica.Mark(CLUSTER, len(RECORDS)))
    assert old_file.read_bytes() == before
    assert read(target.parent, files_in(target.parent)) == ROWS


def test_a_replica_begins_again_without_room_for_its_old_rows(tmp_path: Path) -> None:
    path, mark = tmp_path / replica.FILE, replica.Mark(CLUSTER, rest=b"")
    many = [(b"%05d" % number, bytes(200)) for number in range(10_000)]
    with closing(sqlite3.connect(path)) as database:
        database.executescript(replica.SCHEMA)
        for rows in (many, list(ROWS.items())):
            database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
            with database:
                replica.store_page(database, mark, replica.Page(1, rows, None))
        assert path.with_name(f"{path.name}-wal").stat().st_size < path.stat().st_size / 10
    assert read(tmp_path, files_in(tmp_path)) == ROWS


def test_a_replica_needs_no_temporary_directory() -> None:
    """With the triggers, replacing a large row needs a statement journal. Containers often have nowhere to put it."""
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript(replica.SCHEMA)
        assert database.execute("PRAGMA temp_store").fetchone() == (2,)


def test_a_tail_of_format_1_is_read():
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript((Path(__file__).parent / "tail-1.sql").read_text())
        database.executescript(replica.SCHEMA)
        assert tail.read(database, b"cluster", 5) == [(7, b"one"), (7, b"two"), (9, b"three")]
        assert tail.read(database, b"another cluster", 5) == []
