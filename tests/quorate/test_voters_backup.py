"""`backup` carries the states of `states="voters"`, and says what it lacks."""

import sqlite3
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest

from quorate import Fence, Node
from quorate.cli import connect
from quorate.cli.backup_file import FRAME, MARK
from quorate.cli.failures import DONE, FAILED, USAGE
from quorate.core import RemoteError
from quorate.core.authentication.cookie import COOKIE_VARIABLE
from quorate.durable.stores import replica
from tests.core.links.support import free_port
from tests.quorate.durable.stores.support import states_of
from tests.quorate.durable.stores.test_voters import trimmed
from tests.support import run

from .test_admission import Account, post
from .test_database_commands import until
from .test_tables_backup import COOKIE, Alarm, Shop, Wallet, command, seen

FORMAT_2 = Path(__file__).with_name("states-2.backup")  # four accounts of 5, none of them in the journal


@pytest.fixture(autouse=True)
def settings(monkeypatch):
    monkeypatch.setenv(COOKIE_VARIABLE, COOKIE)
    monkeypatch.setattr(replica, "PAGE_ROWS", 2)


@pytest.fixture
def name():
    return f"a@127.0.0.1:{free_port()}"


@asynccontextmanager
async def voter(name, directory, states="voters", exports=(Account,)):
    settings = {"cookie": COOKIE, "preset": "local", "tune_gc": False}
    async with Node(name, data_dir=directory, states=states, exports=exports, **settings) as node:
        await node.ready()
        yield node


@asynccontextmanager
async def with_accounts(name, directory):
    async with voter(name, directory) as node:
        await post(node, 5)
        await trimmed(node)
        yield node


async def balances_in(name, directory):
    async with voter(name, directory) as node:
        return await post(node, 0)


@pytest.mark.long
def test_a_backup_has_states_reminders_and_outboxes(name, tmp_path, capsys):
    async def scene():
        file = tmp_path / "backup"
        seen.clear()
        async with voter(name, tmp_path / "old", exports=[Wallet, Shop, Alarm]) as node:
            await node.entity(Alarm, "a").within(30).call(Alarm.arm)
            await node.entity(Wallet, "ann").within(30).call(Wallet.pay, 7, 5000)
            await node.drain(30)
            await trimmed(node)
            assert await command("backup", "--node", name, "--out", file) == DONE
        assert await command("restore", file, "--data-dir", tmp_path / "new", "--name", name) == DONE
        seen.clear()
        seen.add("open")
        async with voter(name, tmp_path / "new", exports=[Wallet, Shop, Alarm]):
            await until(lambda: len(seen) >= 4)  # without a call
        assert seen == {"open", "alarm", (-7, 5000), 7}

    run(scene())
    assert "the states" not in capsys.readouterr().err


@pytest.mark.long
@pytest.mark.parametrize("how", [("restore", FORMAT_2, "--data-dir"), ("store", "copy", FORMAT_2)])
def test_format_2_opens(how, name, tmp_path):
    assert run(command(*how, tmp_path / "new", "--name", name)) == DONE
    assert run(balances_in(name, tmp_path / "new")) == {5}


@pytest.mark.parametrize("store", ["sqlite://{}/new.db", "etcd://127.0.0.1:1/new"])
def test_a_copy_into_a_store_that_cannot_take_the_states_is_refused(store, tmp_path, capsys):
    assert run(command("store", "copy", FORMAT_2, store.format(tmp_path))) == USAGE
    assert "only a data directory can take" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


@pytest.mark.long
def test_all_pages_are_of_one_moment(name, tmp_path):
    async def scene():
        async with voter(name, tmp_path) as node:

            async def write(number):
                parts = {b"%d" % part: b"%d" % number for part in range(5)} if number else {}
                await states_of(node).save(b"owner", b"", Fence(0, 1, number), parts)
                await trimmed(node)

            await write(0)
            await write(1)
            values, number, start = [], 0, b""
            while start is not None:
                reply = await node.lowlevel.admin.run("backup_states", [number, 1])
                number, start = reply["number"], reply["rest"]
                values += [value for key, value in reply["rows"] if b"owner" in key]
                await write(len(values) + 2)
            assert values == [b"1"] * 5

    run(scene())


@pytest.mark.long
@pytest.mark.parametrize(
    "damage", ["UPDATE rows SET value = x'00'", "DROP TRIGGER row_removed; DELETE FROM rows WHERE rowid % 2"]
)
def test_no_backup_is_made_of_a_damaged_replica(damage, name, tmp_path, capsys):
    async def scene():
        async with with_accounts(name, tmp_path / "old"):
            with closing(sqlite3.connect(tmp_path / "old" / replica.FILE)) as database:
                database.executescript(damage)
            assert await command("backup", "--node", name, "--out", tmp_path / "backup") == FAILED

    run(scene())
    assert "no backup was made" in capsys.readouterr().err
    assert not list(tmp_path.glob("*backup*"))


@pytest.mark.long
def test_a_backup_from_an_older_node_says_what_it_lacks(name, tmp_path, capsys, monkeypatch):
    request = connect.AdminClient.request

    async def without_the_operation(client, op, *args, **options):
        if op == "backup_states":
            raise RemoteError("ConfigError", f"node {name} has no operation {op!r}")
        return await request(client, op, *args, **options)

    async def scene():
        file, states = tmp_path / "backup", tmp_path / "old" / replica.FILE
        async with with_accounts(name, tmp_path / "old"):
            assert await command("backup", "--node", name, "--out", file) == DONE
        assert "lacks the states on the voters" in capsys.readouterr().err
        target = ("--data-dir", tmp_path / "new", "--name", name)
        assert await command("restore", file, "--states-file", states, *target) == DONE
        assert await balances_in(name, tmp_path / "new") == {5}

    monkeypatch.setattr(connect.AdminClient, "request", without_the_operation)
    run(scene())


@pytest.mark.long
def test_a_backup_says_that_it_lacks_a_separate_database(name, tmp_path, capsys):
    async def scene():
        async with voter(name, tmp_path / "old", states=f"sqlite://{tmp_path}/states.db") as node:
            await post(node, 5)
            assert await command("backup", "--node", name, "--out", tmp_path / "backup") == DONE

    run(scene())
    assert "lacks the states of Durable classes" in capsys.readouterr().err


@pytest.mark.parametrize(
    "change",
    [
        lambda data: data.partition(MARK)[0] + MARK,
        lambda data: data.partition(MARK)[0] + MARK[:5],
        lambda data: data[: -FRAME.size],
        lambda data: data + b"\n",
        lambda data: data.replace(b"balance", b"balancf"),
        lambda data: data.replace(MARK + b"\2", MARK + b"\1"),
    ],
)
def test_a_damaged_backup_founds_nothing(change, name, tmp_path, capsys):
    file = tmp_path / "backup"
    file.write_bytes(change(FORMAT_2.read_bytes()))
    assert run(command("restore", file, "--data-dir", tmp_path / "new", "--name", name)) == FAILED
    assert "incomplete or damaged" in capsys.readouterr().err
    assert not (tmp_path / "new").exists()
