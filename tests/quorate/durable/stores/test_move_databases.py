"""The command `quorate states`, and moves between the real state stores."""

import asyncio
import json
import logging
from functools import partial

import pytest
from redis.asyncio import Redis

from quorate import Timing
from quorate.cli import main
from quorate.durable.stores.records import SETTING
from quorate.durable.stores.tables import names_tables
from tests import servers
from tests.core.links.support import free_port
from tests.support import run

from . import test_databases
from .ledger import Ledger, ledgers
from .test_databases import COOKIE, sql, start

folder, stack = test_databases.folder, test_databases.stack
# A lost session would refuse a move. A longer lifetime would delay each test that has a data directory.
running = partial(test_databases.running, timing=Timing(session_ttl_s=8.0, request_s=30.0))


@pytest.fixture
def name(monkeypatch):
    monkeypatch.setenv("QUORATE_COOKIE", COOKIE)
    monkeypatch.setenv("QUORATE_NODE", name := f"a@127.0.0.1:{free_port()}")
    return name


async def states(*arguments):
    return await asyncio.to_thread(main, ["states", *arguments])


@pytest.mark.long
def test_the_command_takes_the_states_through_all_databases(name, folder, stack, capsys, caplog, monkeypatch):
    caplog.set_level(logging.INFO)
    postgres, sqlite = start("postgres", folder, stack), start("sqlite", folder, stack)
    redis = stack.enter_context(servers.redis(folder, free_port(), "--requirepass", "s3cret"))
    targets, expected = ["voters", postgres, sqlite, redis.replace("//", "//:s3cret@")], {}

    async def check(node):
        row = {f"row{len(expected)}": 1}
        for ledger in await ledgers(node):
            assert await ledger.within(60).call(Ledger.read) == expected
            await ledger.within(60).call(Ledger.put, **row)
        expected.update(row)

    async def body():
        async with running(None, name, data_dir=folder / "a") as node:
            assert await states("move", redis.replace("//", "//:not-s3cret@")) == 1
            for urls in ("", redis.replace("//", "//:not-s3cret@")):
                monkeypatch.setenv("QUORATE_STATES_URLS", urls)
                assert await states("move", targets[-1]) == 1
            monkeypatch.setenv("QUORATE_STATES_URLS", f"{postgres} {targets[-1]}")
            for target in targets:
                await check(node)
                assert await states("move", target) == 0
            assert not any(b"s3cret" in item.value for item in await node.store.range(b""))
        assert await sql(postgres, "SELECT count(*) FROM quorate_parts") == [(0,)]
        async with running(postgres, name, data_dir=folder / "a") as node:
            await check(node)
            assert await states("move", "coordination") == 0
            await check(node)
            assert await states("status", "--json") == 0

    run(body())
    out, err = capsys.readouterr()
    assert json.loads(out[out.index("{") :])["target"] == "the coordination store"
    assert f"the move has not begun: {name} cannot use {redis}" in err
    assert "s3cret" not in out + err + caplog.text


@pytest.mark.parametrize(
    ("target", "lasting", "message"),
    [
        ("table", False, "must be tables, voters"),
        ("mysql://app:s3cret@127.0.0.1/app", True, "postgresql://HOST/DATABASE"),
        ("voters", True, "raft or pysyncobj has voters"),
        ("coordination", False, "would forget a move"),
    ],
)
def test_a_target_that_cannot_work_is_refused(name, tmp_path, capsys, target, lasting, message):
    async def body():
        async with running(None, name, **({"store": f"sqlite://{tmp_path}/store.db"} if lasting else {})):
            assert await states("move", target) in (1, 2)

    run(body())
    assert message in (err := capsys.readouterr().err)
    assert "s3cret" not in err


@pytest.mark.long
def test_a_move_to_a_redis_that_forgets_is_refused(name, folder, stack, capsys):
    redis = stack.enter_context(servers.redis(folder, free_port(), "--maxmemory-policy", "allkeys-lru"))

    async def body():
        async with running(None, name, data_dir=folder / "a") as node:
            await node.entity(Ledger, 1).within(60).call(Ledger.put, a=1)
            assert await states("move", redis) == 1
            async with Redis.from_url(redis) as admin:
                await admin.config_set("maxmemory-policy", "noeviction")
            assert await states("move", redis) == 0
            assert await asyncio.to_thread(main, ["accept-states", "--yes"]) == 0

    run(body())
    out, err = capsys.readouterr()
    assert "`CONFIG SET maxmemory-policy noeviction`" in err
    assert f"The node's states are in {redis}" in out


@pytest.mark.long
@pytest.mark.parametrize("by_url", [False, True])
def test_states_in_the_database_of_the_store_become_its_tables(name, tmp_path, by_url):
    url = f"sqlite://{tmp_path}/store.db"

    async def body():
        async with running(url, name, store=url) as node:
            await node.entity(Ledger, 1).within(60).call(Ledger.put, a=1)
            assert await states("move", url if by_url else "tables") == 0
            await node.entity(Ledger, 2).within(60).call(Ledger.put, a=1)
            assert names_tables(await node.store.get(SETTING))  # so backups have them
        async with running(None, name, store=url) as node:
            assert await node.entity(Ledger, 1).within(60).call(Ledger.read) == {"a": 1}

    run(body())
