"""What can happen to an SQLite file, against the log, the states and the voters' replica."""

import asyncio
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
from contextlib import asynccontextmanager, closing, contextmanager
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

import quorate
from quorate.consensus.engines.sql import sqlite_connection
from quorate.consensus.engines.sql.sqlite_hold import FileHold
from quorate.durable.stores import availability, voters
from quorate.durable.stores.journal import RECORDS
from quorate.registry.singletons.shards.site import HostConfig
from tests.core.links.support import free_port
from tests.registry.support import configure_hosts
from tests.support import run

from .ledger import Account, Ledger, running, until

pytestmark = [pytest.mark.long, pytest.mark.skipif(sys.platform != "linux", reason="needs its locks")]

COOKIE = "a cookie for these tests"
ENDINGS = ("", "-wal", "-shm")
# The lock of its data directory keeps a second node from a replica.
shared = pytest.mark.parametrize("user", ["log", "states"], indirect=True)


class User:
    """The nodes whose accounts are in `file`. The only voter has no other replica to copy."""

    def __init__(self, kind, root):
        self.kind, self.root = kind, root
        self.file = root / "data" / "states.db"
        self.file.parent.mkdir(mode=0o700, exist_ok=True)
        self.options = {"cookie": COOKIE, "tune_gc": False} | {
            "log": {"store": f"sqlite://{self.file}"},
            "states": {"store": f"sqlite://{root}/store.db", "states": f"sqlite://{self.file}"},
            "replica": {
                "name": f"a@127.0.0.1:{free_port()}",
                "data_dir": self.file.parent,
                "states": "voters",
            },
        }[kind]
        self.ledger = Ledger()

    def files(self):
        return [Path(f"{self.file}{ending}") for ending in ENDINGS]

    def node(self, *exports):
        return quorate.Node(exports=[Account, *exports], **self.options)

    @asynccontextmanager
    async def written(self, *exports):
        async with running(exports=exports, **self.options) as node:
            await self.write(node)
            yield node

    async def write(self, node):
        """Afterwards, the writes are only in the file."""
        await self.ledger.write(node)
        await until(lambda: not node.store.peek_range(RECORDS).value)

    async def given_up(self, node):
        """Wait until the node asks for its restart. Meanwhile, only a voter may acknowledge writes, into its log."""
        assert await self.ledger.attempt(node, 0.2) == 0 or self.kind == "replica"
        await until(lambda: not node.health().live)
        assert str(self.file) in node.health().why

    async def check(self):
        async with self.written() as node:
            await self.ledger.check(node)
        assert await elsewhere(self.file, "print(*c.execute('PRAGMA integrity_check').fetchone())") == "ok\n"

    async def backup(self, how):
        path = self.root / "backup.db"
        await elsewhere(self.file, BACKUPS[how].format(str(path)))
        return path


BACKUPS = {"vacuum": "c.execute('VACUUM INTO ?', [{!r}])", "backup": "c.backup(sqlite3.connect({!r}))"}


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    configure_hosts(monkeypatch, HostConfig(park_s=0.2))
    monkeypatch.setattr(availability, "RETRY_S", 0.1)
    monkeypatch.setattr(sqlite_connection, "LOCKED_S", 0.3)
    monkeypatch.setattr(voters, "ROUND_S", 0.02)


@pytest.fixture(params=["log", "states", "replica"])
def user(request, tmp_path):
    return User(request.param, tmp_path)


def program(file, code):
    return [
        sys.executable,
        "-S",
        "-c",
        f"import sqlite3; c = sqlite3.connect({str(file)!r}, timeout=60); {code}; c.close()",
    ]


async def elsewhere(file, code):
    """Run code in another process, with the connection `c`."""
    return await asyncio.to_thread(subprocess.check_output, program(file, code), text=True)


async def shell(*command):
    await asyncio.to_thread(subprocess.run, command, check=True)


@contextmanager
def paused_in_a_write(file):
    code = "c.execute('BEGIN IMMEDIATE'); print(flush=True); input()"
    with subprocess.Popen(program(file, code), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
        try:
            assert writer.stdout.readline()
            writer.send_signal(signal.SIGSTOP)
            yield writer
        finally:
            writer.kill()


@pytest.mark.parametrize(
    ("how", "command"),
    [("vacuum", "rm"), ("backup", "mv"), ("vacuum", "cp")],
    ids=["deleted", "replaced", "overwritten"],
)
def test_a_current_backup_takes_the_place_of_the_file_under_a_node(user, how, command):
    async def main():
        async with user.written() as node:
            backup = await user.backup(how)
            if command == "cp":  # without the moment in which the file is empty
                await shell("dd", f"if={backup}", f"of={user.file}", "bs=16M", "conv=notrunc", "status=none")
            else:
                await shell(command, *(user.files() if command == "rm" else [backup, user.file]))
            await user.given_up(node)
        if command == "rm":
            assert not user.file.exists()
            backup.rename(user.file)
        await user.check()

    run(main())


def test_an_earlier_plain_copy_is_written_over_the_file_under_a_node(user):
    async def main():
        await user.check()
        backup = shutil.copy(user.file, user.root / "backup.db")
        await user.check()
        async with user.written() as node:
            await shell("dd", f"if={backup}", f"of={user.file}", "bs=16M", "conv=notrunc", "status=none")
            await user.given_up(node)
        assert await elsewhere(user.file, dump) == await elsewhere(backup, dump)

    dump = "print(*c.iterdump())"
    run(main())


def test_the_writes_in_a_deleted_wal_are_saved(user):
    async def main():
        async with user.written() as node:
            await shell("rm", f"{user.file}-wal")
            await user.given_up(node)
        await user.check()

    run(main())


def test_a_file_that_is_moved_without_its_wal_has_all_writes(user):
    async def main():
        async with user.written() as node:
            moved = user.file.rename(user.root / "moved.db")
            await user.given_up(node)
        await shell("rm", "-f", *user.files())
        moved.rename(user.file)
        await user.check()

    run(main())


def test_the_own_process_copies_the_files_and_another_one_reads_them(user):
    async def main():
        async with user.written() as node:
            for one in user.files():
                shutil.copy(one, user.root)
            await elsewhere(user.file, "c.execute('SELECT * FROM sqlite_master').fetchall()")
            await user.write(node)
            await shell("cp", *user.files(), user.root)  # what a kill would leave
        for one in user.files():
            shutil.copy(user.root / one.name, one)
        await user.check()

    run(main())


def test_a_restore_through_sqlite_needs_no_restart(user):
    async def main():
        async with user.written() as node:
            await elsewhere(await user.backup("vacuum"), f"c.backup(sqlite3.connect({str(user.file)!r}))")
            await user.write(node)
            assert node.health().live
        await user.check()

    run(main())


@pytest.mark.parametrize(
    "trouble", ["hard links", "mount the folder", "malformed", "belongs to an earlier file"]
)
def test_a_node_does_not_begin_on_a_file_that_would_lose_writes(user, trouble, monkeypatch):
    wal, link = user.files()[1], user.root / "link.db"

    async def main():
        async with user.written():
            earlier_wal = wal.read_bytes()
        whole = user.file.read_bytes()
        if trouble == "hard links":
            link.hardlink_to(user.file)
        elif trouble == "mount the folder":
            mounts = [SimpleNamespace(mountpoint=str(user.file), fstype="ext4")]
            monkeypatch.setattr(psutil, "disk_partitions", lambda **_: mounts)
        elif trouble == "malformed":  # a copy is in progress
            user.file.write_bytes(whole[:8192])
        else:
            shutil.copy(await user.backup("vacuum"), user.file)
            wal.write_bytes(earlier_wal)
        before = user.file.read_bytes()
        async with user.node() as node:
            await until(lambda: trouble in node.health().why.replace(str(user.root), ""))
            assert await user.ledger.attempt(node, 0.1) == 0
        assert user.file.read_bytes() == before
        monkeypatch.undo()
        await shell("rm", "-f", link, wal)
        user.file.write_bytes(whole)
        await user.check()

    run(main())


def test_a_paused_writer_is_named_and_its_end_is_the_cure(user, caplog):
    async def main():
        async with user.written() as node, user.ledger.writing(node):
            with paused_in_a_write(user.file) as writer:
                await until(lambda: f"(pid {writer.pid})" in caplog.text)
                assert node.health().live
            await user.ledger.write(node)
        await user.check()

    run(main())


@shared
def test_a_blocked_interpreter_holds_no_lock(user, monkeypatch):
    """It can be blocked only between statements. So no write may be part of a longer transaction."""
    writes, connect = [], sqlite3.connect

    def traced(*arguments, **options):
        def trace(text):
            if text.split()[0] in ("INSERT", "UPDATE", "DELETE"):
                writes.append((text, database.in_transaction))

        database = connect(*arguments, **options)
        database.set_trace_callback(trace)
        return database

    async def main():
        await user.check()
        monkeypatch.setattr(sqlite3, "connect", traced)
        async with running(snapshot_after_bytes=4096, **user.options) as node:
            await user.write(node)
            async with user.ledger.writing(node):
                await until(lambda: any("DELETE FROM quorate_log" in text for text, _ in writes))

    run(main())
    assert [text for text, in_transaction in writes if in_transaction] == []


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_has_none_of_the_files(user):
    async def main():
        async with user.written() as node:
            if not (child := os.fork()):
                os._exit(any(Path(one.path) in user.files() for one in psutil.Process().open_files()))
            assert (await asyncio.to_thread(os.waitpid, child, 0))[1] == 0
            await user.write(node)
        await user.check()

    run(main())


AS_ANOTHER_USER = """
import asyncio, os, sys
import urllib.request  # pathlib imports it late, and the other user may be unable to read this Python
from quorate.durable.stores.sqlite import SqliteStates
async def main():
    states = SqliteStates(sys.argv[1])
    if os.getuid() == 0:
        os.setuid(65534)
    await states.read(b"owner", b"key")
asyncio.run(main())
"""


def test_a_user_who_may_not_open_the_file_is_told_how_to_share_it():
    with tempfile.TemporaryDirectory() as folder:  # other users cannot enter those of pytest
        file = Path(folder, "states.db")
        file.parent.chmod(0o777)
        file.touch(mode=0)
        command = [sys.executable, "-c", AS_ANOTHER_USER, file]
        assert "mode 0660" in subprocess.run(command, capture_output=True, text=True, check=False).stderr
        file.chmod(0o666)
        subprocess.run(command, check=True)


def test_the_wal_is_measured_although_the_shm_has_no_inode(tmp_path, monkeypatch):
    def as_under_wine(path, **options):
        found = os.stat(path, **options)
        return os.stat_result((found.st_mode, 0, *found[2:])) if path.name.endswith("-shm") else found

    for name in ("q.db", "q.db-wal", "q.db-shm"):
        (tmp_path / name).write_bytes(bytes(200))
    monkeypatch.setattr(Path, "stat", as_under_wine)
    hold = FileHold(tmp_path / "q.db")
    hold.take()
    hold.take_wal()
    found = hold.why_lost(), hold.wal_bytes
    (tmp_path / "q.db-wal").unlink()
    hold.release()
    assert found == ("", 200)


def test_all_new_files_are_private(user):
    async def main():
        async with user.written():
            assert {one.stat().st_mode & 0o777 for one in [*user.files(), *user.root.rglob("*-nodes/*")]} == {
                0o600
            }

    run(main())


@pytest.mark.parametrize("gone", ["files", "files and locks", "tables"])
def test_no_cluster_is_founded_while_a_node_of_the_deleted_store_runs(gone, tmp_path):
    user, owners, counts = User("log", tmp_path), [], []

    @quorate.only_one("poller")
    async def poll(own):
        owners.append(own)
        counts.append(len(owners))
        try:
            await asyncio.Event().wait()
        finally:
            owners.remove(own)

    async def main():
        async with user.written(poll) as old:
            await until(lambda: owners)
            if gone == "tables":
                await elsewhere(":memory:", f"c.backup(sqlite3.connect({str(user.file)!r}))")
            else:
                await shell("rm", "-r", *user.files(), *[f"{user.file}-nodes"] * ("locks" in gone))
            async with user.node(poll) as new:
                await until(lambda: "still run" in new.health().why)
                await old.close()
                await until(lambda: owners)

    run(main())
    assert set(counts) == {1}


def test_a_node_whose_folder_is_deleted_does_not_use_up_its_lease(tmp_path):
    user = User("log", tmp_path)

    async def main():
        async with running(timing=quorate.Timing(session_ttl_s=3600), **user.options) as node:
            await shell("rm", "-r", user.file.parent)
            await until(lambda: not node.store.session.valid())
            assert not node.health().live

    run(main())


def test_a_missing_table_of_states_is_not_made_again(tmp_path):
    user = User("states", tmp_path)

    async def main():
        await user.check()
        with closing(sqlite3.connect(user.file)) as other:
            other.execute("ALTER TABLE quorate_parts RENAME TO loading")
            async with user.node() as node:
                await until(lambda: "a restore is in progress" in node.health().why)
                assert await user.ledger.attempt(node, 0.2) == 0
                other.execute("ALTER TABLE loading RENAME TO quorate_parts")
                await user.ledger.check(node)

    run(main())
