"""What is special about a store in a file."""

import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from quorate import ConfigError
from quorate.consensus import NoQuorum, Put, Timing
from quorate.consensus.engines.sql import sqlite_connection
from quorate.consensus.engines.sql.address import database_at
from tests.consensus.conformance.keys import put
from tests.support import run

from .engine import start_sql

FORKING = """
import asyncio, os, sys
from quorate.consensus import Timing
from tests.consensus.conformance.keys import put
from tests.consensus.engines.sql.engine import start_sql

async def own(name, then):
    async with start_sql(0, sys.argv[1], Timing(session_ttl_s=3600)) as c:
        store = c.start(name)
        await c.until(store.session.valid)
        await put(c, store, name.encode(), b"", store.session.id)
        then()
        sys.stdin.read()
        os._exit(0)

asyncio.run(own("parent", lambda: os.fork() or asyncio.run(own("child", lambda: print(flush=True)))))
"""


@pytest.fixture
def file(tmp_path):
    return tmp_path / "my store #1.db"


def problem_of(file, **options):
    async def main():
        async with start_sql(0, f"sqlite://{file}") as c:
            store = c.start("a", **options)
            await c.until(lambda: store.problem)
            assert store.problem.lasting
            return store.why_no_majority()

    return run(main())


def written(file):
    async def main():
        async with start_sql(0, f"sqlite://{file}") as c:
            await c.until(c.start("writer").session.valid)
            found = await put(c, c.stores[0], b"key"), await c.do(c.stores[0].range(b""))
            await c.do(c.stores[0].close())
            return found

    return run(main())


@pytest.mark.long
def test_the_lock_proves_a_death_also_while_a_forked_child_lives(file):
    async def main(parent):
        async with start_sql(1, f"sqlite://{file}") as c:
            (store,) = c.stores
            assert len(await c.do(store.range(b""))) == 2
            parent.kill()
            parent.wait()
            await c.until(lambda: store.peek(b"parent").value is None)
            assert await c.do(store.get(b"child")) is not None
            await c.until(lambda: len(list(Path(f"{file}-nodes").iterdir())) == 2)
            shutil.rmtree(f"{file}-nodes")
            await c.pass_time(1)
            assert await c.do(store.get(b"child")) is not None

    command = [sys.executable, "-c", FORKING, f"sqlite://{file}"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        assert parent.stdout.readline()
        run(main(parent))


@pytest.mark.long
def test_twenty_nodes_make_one_private_store(file):
    async def main():
        async with start_sql(20, f"sqlite://{file}", Timing.lan()) as c:
            await c.ready()
            assert len({store.cluster_id for store in c.stores}) == 1

    run(main())
    assert file.stat().st_mode & 0o077 == 0


def test_fences_grow_after_the_file_is_overwritten_with_its_backup(file):
    written(file)
    backup = file.read_bytes()
    lost, _ = written(file)
    file.write_bytes(backup)
    again, _ = written(file)
    assert again.version == lost.version and again.mod_revision > lost.mod_revision


@pytest.mark.parametrize("suffix", ["", "-wal", "-shm"])
def test_a_node_whose_file_is_deleted_loses_its_session_and_makes_no_other(file, suffix):
    deleted = file.with_name(file.name + suffix)

    async def main():
        async with start_sql(1, f"sqlite://{file}") as c:
            await c.ready()
            await c.pass_time(1)
            deleted.unlink()
            await c.until(lambda: not c.stores[0].session.valid())
            assert "deleted" in c.stores[0].why_no_majority() and not deleted.exists()

    run(main())


def test_a_writer_that_keeps_the_file_locked_is_named(file, monkeypatch):
    async def main():
        async with start_sql(1, f"sqlite://{file}") as c:
            await c.ready()
            monkeypatch.setattr(sqlite_connection, "LOCKED_S", 0.0)
            with closing(sqlite3.connect(file)) as other:
                other.execute("BEGIN IMMEDIATE")
                with pytest.raises(NoQuorum, match="another process has locked it"):
                    await c.do(c.stores[0].txn([], [Put(b"key", b"")]))
            assert (await put(c, c.stores[0], b"key")).version == 1

    run(main())


def test_a_network_file_system_is_refused(file, monkeypatch):
    mounts = [
        SimpleNamespace(mountpoint=str(at), fstype=kind) for at, kind in [(file.parent, "nfs4"), ("/", "xfs")]
    ]
    monkeypatch.setattr(psutil, "disk_partitions", lambda **_: mounts)
    assert "network file system (nfs4)" in problem_of(file) and not file.exists()


def test_a_wrong_path_is_named_and_left_alone(file):
    assert "no node has made a store" in problem_of(file, founds=False) and not file.exists()
    assert "No such file or directory" in problem_of(file / "below")
    file.write_text("a letter\n" * 100)
    assert "not a database" in problem_of(file) and file.read_text() == "a letter\n" * 100


def test_a_newer_format_is_refused(file):
    written(file)
    with closing(sqlite3.connect(file)) as other, other:
        other.execute("UPDATE quorate_head SET format = 2")
    assert "upgrade" in problem_of(file)


def test_format_1_opens(file):
    with closing(sqlite3.connect(file)) as other:
        other.executescript(Path(__file__).with_name("sqlite_format_1.sql").read_text())
    _, items = written(file)
    assert [(item.key, item.value) for item in items[:-1]] == [(b"%02d" % n, b"v%d" % n) for n in range(12)]


@pytest.mark.parametrize("url", ["sqlite://", "sqlite:///:memory:", "sqlite://a.db?mode=ro"])
def test_an_address_must_be_a_path(url):
    with pytest.raises(ConfigError, match="path of a file"):
        database_at(url)


@pytest.mark.skipif(sys.platform != "linux", reason="other systems only notice the loss")
def test_the_store_survives_that_its_own_process_reads_the_file(file):
    def last_row():
        program = "import sqlite3, sys; c = sqlite3.connect(sys.argv[1]); print(*c.execute(sys.argv[2]).fetchone()); c.close()"
        return int(
            subprocess.check_output([sys.executable, "-c", program, file, "SELECT max(n) FROM quorate_log"])
        )

    async def main():
        async with start_sql(1, f"sqlite://{file}") as c:
            await c.ready()
            file.read_bytes()
            file.with_name(f"{file.name}-shm").read_bytes()
            before = last_row()
            assert file.with_name(f"{file.name}-wal").exists()
            await put(c, c.stores[0], b"key")
            assert last_row() > before

    run(main())
    assert not [one for one in psutil.Process().open_files() if one.path.startswith(str(file))]
