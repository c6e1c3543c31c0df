"""What fd751cf4 has stored opens, whole: on Raft, in SQLite and in PostgreSQL."""

import subprocess
from contextlib import contextmanager
from decimal import Decimal
from functools import partial

import pytest

from quorate import cli
from quorate.cli.failures import DONE
from tests import servers
from tests.support import run

from .program import KEYS, Books, Plain, Shared
from .shop import BACKEND, ROWS, SETUPS, Line, Order, loop_runs, orders, shop, until
from .support import check_checkpoints, facts, restore, state_of
from .test_second_release import check_cluster, check_durable


@pytest.mark.long
def test_a_cluster_has_every_kind_of_record(third):
    check_cluster(third / "cluster", facts(third), parked=True)


def test_a_backup_has_what_was_saved(third, tmp_path):
    assert restore(tmp_path / "restored", third / "store.backup") == DONE
    check_cluster(tmp_path / "restored", facts(third), parked=False)


@pytest.fixture
def server(setup, third):
    with server_with(third / "shop" / setup) as address:
        yield address


@contextmanager
def server_with(folder):
    """Yields the address of a PostgreSQL with the dump in this folder, if there is one."""
    if not (dump := folder / "dump.sql").exists():
        yield None
        return
    with servers.folder() as sockets, servers.postgres(sockets) as address:
        command = [servers.program("psql"), "--no-psqlrc", "-v", "ON_ERROR_STOP=1", "-f", dump, address]
        subprocess.run(command, check=True, capture_output=True)
        yield address


async def check_shop(node, written, lines):
    await check_checkpoints(node, written["fences"])
    await check_durable(node)
    for key in KEYS:
        assert await state_of(node, Shared, ("shared", key)) == Books(key)
        assert await node.entity(Plain, key).within(60).call(Plain.get) == Books(key)
    assert [one.name for one in node.singletons.status() if one.paused] == ["paused"]
    for order in await orders(node):
        assert await order.once("first").call(Order.add) == Line(Decimal(ROWS))
        assert await order.call(Order.lines) == {number: Line(Decimal(number)) for number in range(lines)}
        assert await until(partial(order.call, Order.rung_here)) == Line(Decimal(7))
        await order.call(Order.add)
    assert set(map(repr, await until(loop_runs))) == {repr(Books("cursor"))}
    (job,) = await node.jobs.list()
    assert (job.state, job.last_result, str(job.last_at)) == ("paused", "ok", written["last run"])


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("setup", SETUPS)
def test_each_store_has_every_kind_of_record_also_after_a_write(third, setup, server):
    written = facts(third)[setup]

    async def groups():
        return BACKEND.groups

    async def main():
        for lines in (ROWS + 1, ROWS + 2):
            BACKEND.groups.clear()
            async with shop(setup, third / "shop", server) as node:
                await check_shop(node, written, lines)
                (group,) = await until(groups)
                if setup.startswith(
                    "raft"
                ):  # the other stores are copies here, which have runners of their own
                    assert written["runner"].startswith(group)

    run(main())


@pytest.mark.parametrize("setup", ["sqlite", "sqlite_states"])
def test_a_backup_and_a_copy_say_whether_they_lack_states(third, setup, tmp_path, capsys):
    file = str(tmp_path / "backup")
    for command in (
        ["backup", "--store", f"sqlite://{third}/shop/{setup}/store.db", "--out", file],
        ["store", "copy", file, f"sqlite://{tmp_path}/new.db"],
    ):
        assert cli.main(command) == DONE
        assert ("in the state store (sqlite)" in capsys.readouterr().err) == (setup == "sqlite_states")
