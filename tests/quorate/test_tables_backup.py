"""`backup`, `restore` and `store copy` carry what a cluster has in its tables."""

import asyncio
import os
import shutil
import tracemalloc
from dataclasses import dataclass
from pathlib import Path

import pytest

import quorate
from quorate.cli import main
from quorate.cli.backup_file import FRAME, MARK
from quorate.cli.failures import DONE, FAILED, USAGE
from quorate.consensus import KeyValue
from quorate.consensus.engines.sql.address import database_at
from quorate.consensus.engines.sql.copying import reading, write_keys
from quorate.consensus.engines.sql.store import new_identity
from quorate.core.host.real import RealClock, RealEntropy
from quorate.durable.stores import buckets
from quorate.durable.stores.layout import Layout, Location, Phase
from quorate.durable.stores.records import Place
from quorate.durable.stores.tables import TABLES
from quorate.registry.records.keys import PARTS, STORED, sized
from tests import servers
from tests.consensus.engines.etcd.members import Members
from tests.support import run

from .test_admission import post
from .test_database_commands import until
from .test_node import names
from .test_tables import posted, postgres, sql, url, worker  # noqa: F401 -- fixtures

# ruff: noqa: F811 -- the fixtures are arguments

FORMAT_1 = Path(__file__).with_name("states-1.backup")  # four accounts of 5, and a page of far hints
COOKIE = "a cookie for tests"
ALL_PARTS = "SELECT owner, key, part, value FROM quorate_parts ORDER BY 1, 2, 3"
seen = set()


@dataclass
class Purse:
    cents: int = 0
    scan: bytes = b""


class Wallet(quorate.Durable[Purse], name="wallet"):
    def pay(self, cents: int, scan_bytes: int) -> None:
        self.state.cents -= cents
        self.state.scan = bytes(scan_bytes)
        self.node.entity(Shop, "shop").after_save(Shop.credit, cents)
        self.set_reminder(self.ring, after_s=0.1, every_s=0.1)

    def ring(self) -> None:
        seen.add((self.state.cents, len(self.state.scan)))


class Shop(quorate.Durable[Purse], name="shop"):
    def credit(self, cents: int) -> None:
        if "open" not in seen:
            raise RuntimeError("the shop is closed")
        self.state.cents += cents
        seen.add(self.state.cents)


class Alarm(quorate.Singleton, name="alarm"):
    async def arm(self):
        await self.set_reminder(self.ring, after_s=0.1, every_s=0.1)

    def ring(self):
        seen.add("alarm")


async def command(*arguments):
    return await asyncio.to_thread(main, list(map(str, arguments)))


async def leave_work(url, scan_bytes=5000):
    seen.clear()
    async with worker(store=url, exports=[Wallet, Shop, Alarm]) as node:
        await node.entity(Alarm, "a").within(30).call(Alarm.arm)
        await node.entity(Wallet, "ann").within(30).call(Wallet.pay, 7, scan_bytes)


async def finish_work(name=None, **settings):
    """The reminders ring, and the outbox is sent, without a call."""
    seen.clear()
    seen.add("open")
    async with worker(name, exports=[Wallet, Shop, Alarm], cookie=COOKIE, **settings):
        await until(lambda: len(seen) >= 4)
    assert seen == {"open", "alarm", (-7, 5000), 7}


@pytest.mark.long
def test_a_backup_has_states_reminders_and_outboxes(url, tmp_path, capsys):
    async def scene():
        file, (name,) = tmp_path / "backup", await names("a")
        await leave_work(url)
        assert await command("backup", "--store", url, "--out", file) == DONE
        assert await command("store", "copy", file, f"{url}_2") == DONE
        await finish_work(store=f"{url}_2")
        assert await command("restore", file, "--data-dir", tmp_path / "a", "--name", name) == DONE
        await finish_work(name, data_dir=tmp_path / "a")

    run(scene())
    assert "lacks the states" not in capsys.readouterr().err


class Cache(quorate.Singleton, name="cache"):
    def take_over(self, state):
        self.hits = state or 0

    def hand_over(self):
        return self.hits

    def hit(self):
        self.hits += 1


@pytest.mark.long
@pytest.mark.parametrize("hands_over", [False, True])
def test_a_live_backup_needs_force_only_if_a_state_may_be_unsaved(tmp_path, hands_over):
    async def scene():
        old, new, file = f"sqlite://{tmp_path}/old", f"sqlite://{tmp_path}/new", tmp_path / "backup"
        async with worker(store=old, exports=[Shop, Cache] if hands_over else [Shop]) as node:
            seen.add("open")
            await node.entity(Shop, 1).within(30).call(Shop.credit, 1)
            if hands_over:
                await node.entity(Cache, 1).within(30).call(Cache.hit)
            assert await command("backup", "--store", old, "--out", file) == DONE
        assert await command("store", "copy", file, new) == (FAILED if hands_over else DONE)

    run(scene())


@pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed")
@pytest.mark.long
def test_copies_carry_them_through_a_pooler_and_into_etcd(postgres, tmp_path):
    async def scene(pooler):
        first, pooled, last = f"sqlite://{tmp_path}/1", f"{pooler}&schema=pooled", f"sqlite://{tmp_path}/2"
        await leave_work(first)
        assert await command("store", "copy", first, pooled) == DONE
        assert await command("store", "copy", pooled, last) == DONE
        assert await sql(last, ALL_PARTS) == await sql(first, ALL_PARTS)
        async with Members(tmp_path / "etcd", 1) as members:
            assert await command("store", "copy", last, f"{members.address}/a") == DONE
            await finish_work(*await names("a"), store=f"{members.address}/a")

    with servers.pgbouncer(postgres) as pooler:
        run(scene(pooler))


def test_the_log_and_all_rows_are_of_one_moment(url):
    async def scene():
        database = database_at(url)
        async with worker(store=url) as node:
            await post(node, 5)
            before = await sql(url, ALL_PARTS)
            async with reading(database, RealClock(), lambda _: True) as (machine, pages):
                await post(node, 1, range(8))
                assert sorted([row async for page in pages for row in page.parts]) == before
                assert {one.key for one in machine.range(STORED)} == {STORED + row[0] for row in before}
        await database.close()

    run(scene())


@pytest.mark.long
def test_memory_does_not_grow_with_the_states(url, tmp_path):
    run(posted(url, 5))
    large = "zeroblob(300000)" if url.startswith("sqlite") else "repeat('x', 300000)::bytea"
    for _ in range(5):
        longer = f"part || '{os.urandom(4).hex()}'"
        run(sql(url, f"INSERT INTO quorate_parts SELECT owner, key, {longer}, {large} FROM quorate_parts"))
    tracemalloc.start()
    try:
        assert run(command("backup", "--store", url, "--out", tmp_path / "backup")) == DONE
        assert run(command("store", "copy", tmp_path / "backup", f"{url}_2")) == DONE
        assert tracemalloc.get_traced_memory()[1] < (tmp_path / "backup").stat().st_size / 2
    finally:
        tracemalloc.stop()


def test_format_1_opens_with_and_without_tables(url, tmp_path):
    async def scene():
        (name,) = await names("a")
        assert await command("store", "copy", FORMAT_1, url) == DONE
        rows = await sql(url, ALL_PARTS)
        assert any(key.startswith(b"\0page") for _, key, _, _ in rows)
        assert await posted(url, 1) == {6}
        assert await command("restore", FORMAT_1, "--data-dir", tmp_path / "a", "--name", name) == DONE
        async with worker(name, data_dir=tmp_path / "a", cookie=COOKIE) as node:
            for owner, key, part, value in rows:
                assert (
                    buckets.parts_in(await node.store.range(PARTS + sized(owner) + sized(key)))[part] == value
                )
            assert await post(node, 1) == {6}

    run(scene())


@pytest.mark.parametrize(
    ("change", "why"),
    [
        (lambda data: data.partition(MARK)[0], "lacks the states"),
        (lambda data: data.partition(MARK)[0] + MARK, "incomplete or damaged"),
        (lambda data: data[: -FRAME.size], "incomplete or damaged"),
        (lambda data: data[:-100], "incomplete or damaged"),
        (lambda data: data + b"\n", "incomplete or damaged"),
        (lambda data: data.replace(b"balance", b"balancf"), "incomplete or damaged"),
        (lambda data: data.replace(MARK + b"\1\0", MARK + b"\1\xff"), "incomplete or damaged"),
        (lambda data: data.replace(MARK + b"\1", MARK + b"\2"), "incomplete or damaged"),
        (lambda data: data.replace(MARK + b"\1", MARK + b"\3"), "Upgrade Quorate"),
    ],
)
def test_a_damaged_backup_founds_nothing(change, why, tmp_path, capsys):
    file, target = tmp_path / "backup", f"sqlite://{tmp_path}/q.db"
    file.write_bytes(change(FORMAT_1.read_bytes()))
    restore = ["restore", file, "--data-dir", tmp_path / "a", "--name", "a@127.0.0.1:1"]
    for arguments in (restore, ["store", "copy", file, target]):
        assert run(command(*arguments)) == FAILED
        assert why in capsys.readouterr().err
    assert not (tmp_path / "a").exists()
    assert run(command("store", "copy", FORMAT_1, target)) == DONE


@pytest.mark.long
def test_a_copy_has_the_tables_also_if_a_node_has_named_their_address(tmp_path):
    source = f"sqlite://{tmp_path}/q.db"
    assert [run(posted(source, 5, states=states)) for states in (None, source)] == [{5}, {10}]
    assert run(command("store", "copy", source, f"{source}_2")) == DONE
    assert run(posted(f"{source}_2", 5)) == {15}


@pytest.mark.long
def test_a_copy_has_the_states_after_each_move(url):
    async def scene():
        log = database_at(url)
        await log.open(new_identity(RealEntropy()))  # without tables
        await log.close()
        source = url
        for balance, target in ((5, "tables"), (10, "coordination")):
            async with worker(store=source) as node:
                assert await post(node, 5) == {balance}
                assert await command("states", "move", target, "--store", source) == DONE
            assert await command("store", "copy", source, f"{source}_2") == DONE
            source += "_2"
        assert await posted(source, 5, in_tables=False) == {15}

    run(scene())


def test_a_copy_leaves_the_tables_of_another_cluster_alone(tmp_path, capsys):
    other, states = f"sqlite://{tmp_path}/other.db", f"sqlite://{tmp_path}/states.db"
    run(posted(other, 100, states=states))
    assert run(command("store", "copy", FORMAT_1, states)) == USAGE
    assert "tables of another cluster" in capsys.readouterr().err
    assert run(posted(other, 1, states=states)) == {101}


@pytest.mark.long
def test_a_state_that_needs_a_database_is_not_dropped(tmp_path, capsys):
    source = f"sqlite://{tmp_path}/q.db"
    run(leave_work(source, scan_bytes=3_000_000))
    assert run(command("store", "copy", source, tmp_path / "a", "--name", "a@127.0.0.1:1")) == USAGE
    assert "the state of 'ann' in wallet/" in capsys.readouterr().err
    assert not (tmp_path / "a").exists()


def test_no_backup_is_made_of_half_the_states(tmp_path, capsys):
    async def scene():
        source, tables = f"sqlite://{tmp_path}/q.db", Location("tables", (Place("sqlite", TABLES),))
        layout = Layout(tables, Location("coordination"), Phase.COPYING, 1).put()
        log = database_at(source)
        await write_keys(log, RealClock(), RealEntropy(), [KeyValue(layout.key, layout.value, 1, 1, 1)], 1)
        await log.close()
        assert await command("backup", "--store", source, "--out", tmp_path / "backup") == USAGE

    run(scene())
    assert "quorate states move" in capsys.readouterr().err
    assert not list(tmp_path.glob("*backup*"))
