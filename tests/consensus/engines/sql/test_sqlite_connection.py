"""The connection that all users of SQLite share. `tests/troubles/test_sqlite.py` tries it under real nodes."""

import asyncio
import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest

from quorate.consensus.engines.sql import sqlite_connection
from quorate.consensus.engines.sql.port import DatabaseProblem
from quorate.consensus.engines.sql.sqlite_connection import WAL_BYTES, SqliteConnection
from quorate.consensus.engines.sql.sqlite_place import warn_of_reloader
from tests.support import run

SCHEMA = "PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS t (x); CREATE TABLE IF NOT EXISTS u (x)"
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs its locks")


@pytest.fixture
def file(tmp_path, monkeypatch):
    """Its connections notice nothing between statements, like those of a paused process."""
    monkeypatch.setattr(sqlite_connection, "IDLE_S", 3600.0)
    monkeypatch.setattr(sqlite_connection, "LOCKED_S", 0.0)
    return tmp_path / "a.db"


@asynccontextmanager
async def connected(file):
    connection = SqliteConnection(file, synced=True, set_up=lambda database: database.executescript(SCHEMA))
    try:
        yield lambda statement: connection.run(lambda database: database.execute(statement).fetchall())
    finally:
        await connection.close()


@on_linux
@pytest.mark.parametrize("trouble", ["-wal", "-shm", "a plain copy"])
def test_a_newcomer_waits_for_a_connection_that_has_other_files_and_gets_its_writes(file, trouble):
    async def main():
        async with connected(file) as old, connected(file) as new:
            await old("INSERT INTO t VALUES (1)")
            if trouble == "a plain copy":
                shutil.copy(file, file.with_name("copy")).replace(file)
            else:
                file.with_name(file.name + trouble).unlink()
            with pytest.raises(DatabaseProblem, match="still run") as waiting:
                await new("SELECT x FROM t")
            with pytest.raises(DatabaseProblem, match="replaced") as lost:
                await old("SELECT x FROM t")
            assert lost.value.needs_restart and not waiting.value.lasting
            assert await new("SELECT x FROM t") == [(1,)]

    run(main())


@on_linux
def test_a_backup_that_overwrites_the_file_is_not_mixed_with_later_writes(file):
    async def main():
        async with connected(file) as old:
            await old("INSERT INTO t VALUES (1)")
            with (
                closing(sqlite3.connect(file)) as source,
                closing(sqlite3.connect(f"{file}.backup")) as backup,
            ):
                source.backup(backup)
            await old("INSERT INTO u VALUES (2)")
            await old("PRAGMA wal_checkpoint(TRUNCATE)")
            shutil.copy(f"{file}.backup", file)
            with pytest.raises(DatabaseProblem, match="overwritten"):
                await old("INSERT INTO t VALUES (3)")
        async with connected(file) as new:
            assert await new("SELECT x FROM t UNION ALL SELECT x FROM u") == [(1,)]

    run(main())


@on_linux
def test_the_shm_stays_in_use_for_others_after_the_own_process_has_read_it(file):
    """Otherwise the next process would truncate it, while this one has it mapped."""
    as_first = f"import fcntl; fcntl.lockf(open('{file}-shm', 'r+'), fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 128)"

    def read_and_try():
        Path(f"{file}-shm").read_bytes()
        return subprocess.run([sys.executable, "-S", "-c", as_first], capture_output=True, check=False).stderr

    async def main():
        async with connected(file) as sql:
            await sql("SELECT x FROM t")
            assert b"BlockingIOError" in read_and_try()

    run(main())


def test_the_wal_stays_short_and_each_checkpoint_has_a_reader_beside_it(file, monkeypatch):
    opened, guarded, connect = [], [], sqlite3.connect

    def traced(*arguments, **options):
        opened.append(database := connect(*arguments, **options))
        database.set_trace_callback(
            lambda text: "wal_checkpoint" in text and guarded.append(opened[-1].in_transaction)
        )
        return database

    async def main():
        async with connected(file) as sql:
            assert await sql("PRAGMA wal_autocheckpoint") == [(0,)]
            for _ in range(16):
                await sql(f"INSERT INTO t VALUES (zeroblob({WAL_BYTES // 4}))")
                assert file.with_name("a.db-wal").stat().st_size < 2 * WAL_BYTES

    monkeypatch.setattr(sqlite3, "connect", traced)
    run(main())
    assert guarded == [True] * 4


@pytest.mark.parametrize(
    ("options", "variable", "name", "warns"),
    [
        (["--reload"], "", "q.db", True),
        ([], "true", "q.db", True),
        ([], "false", "q.db", False),
        (["--reload"], "", "../q.db", False),
        (["--reload", "--reload-paths=src"], "", "q.db", False),
    ],
)
def test_a_file_that_makes_granian_reload_is_reported(options, variable, name, warns, monkeypatch, caplog):
    monkeypatch.setitem(sys.modules, "granian", sys)
    monkeypatch.setattr(sys, "argv", ["granian", *options, "app:app"])
    monkeypatch.setenv("GRANIAN_RELOAD", variable)
    warn_of_reloader(Path(name).resolve())
    assert ("--reload-ignore-paths" in caplog.text) == warns


async def with_plain_backup(file):
    """Returns an earlier content of the file, with the same header and size."""
    async with connected(file) as sql:
        await sql("INSERT INTO t VALUES ('old')")
    backup = file.read_bytes()
    async with connected(file) as sql:
        await sql("UPDATE t SET x = 'new'")
    assert file.read_bytes()[:100] == backup[:100]
    os.utime(file, (0, 0))  # the clock of a file system is coarse
    return backup


@on_linux
@pytest.mark.parametrize("before", ["a read", "a write", "a checkpoint", "a crash"])
@pytest.mark.parametrize("how", ["cp", "slow cp", "cp and rm", "mv"])
def test_nothing_is_added_to_a_plain_backup_that_takes_the_place_of_the_file(file, before, how):
    async def main():
        backup = await with_plain_backup(file)
        if before == "a crash":
            code = f"import os, sqlite3; c = sqlite3.connect({str(file)!r}); c.executescript('INSERT INTO u VALUES (0)'); os._exit(0)"
            await asyncio.to_thread(subprocess.check_call, [sys.executable, "-S", "-c", code])
        async with connected(file) as one, connected(file) as other:
            if before != "a read":
                await one("INSERT INTO u VALUES (1)")
            if before == "a checkpoint":
                await one("PRAGMA wal_checkpoint")
            for sql in (one, other):
                await sql("SELECT x FROM t")
            target = file.with_name("copy") if how == "mv" else file
            target.write_bytes(b"" if how == "slow cp" else backup)
            os.utime(target.replace(file), (1, 1))
            if how == "cp and rm":
                file.with_name(f"{file.name}-wal").unlink()
                file.with_name(f"{file.name}-shm").unlink()
            for sql in (one, other):
                with pytest.raises(DatabaseProblem, match="Stop all of its nodes"):
                    await sql("INSERT INTO u VALUES (2)")
            if how == "slow cp":
                file.write_bytes(backup)
        async with connected(file) as sql:
            assert await sql("SELECT x FROM t UNION ALL SELECT x FROM u") == [("old",)]

    run(main())


@on_linux
@pytest.mark.parametrize(
    "routine", ["", "PRAGMA wal_checkpoint", "VACUUM; PRAGMA wal_checkpoint(TRUNCATE)"], ids=repr
)
def test_a_file_that_is_touched_or_maintained_is_not_overwritten(file, routine):
    async def main():
        async with connected(file) as sql:
            for number in range(3):
                await sql("INSERT INTO t VALUES (zeroblob(9000))")
                with closing(sqlite3.connect(file)) as other:
                    other.executescript(routine)
                os.utime(file, (number, number))
            assert await sql("SELECT count(*) FROM t") == [(3,)]

    run(main())


@on_linux
def test_a_change_of_a_file_that_is_too_large_to_compare_is_reported(file, monkeypatch, caplog):
    monkeypatch.setattr("quorate.consensus.engines.sql.sqlite_content.SAMPLE_BYTES", 4096)

    async def main():
        backup = await with_plain_backup(file)
        async with connected(file) as sql:
            await sql("SELECT x FROM t")
            file.write_bytes(backup)
            await sql("SELECT x FROM t")

    run(main())
    assert caplog.text.count("touched or written to") == 1
