"""What can happen to a Redis with states. Evictions and a switch-over are in `tests/quorate/durable/stores/test_databases.py`."""

import asyncio
import os
import signal
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, asynccontextmanager, closing

import pytest
import redis

from quorate import DoesNotStart
from quorate.durable.stores import owned, redis_clients
from quorate.durable.stores.address import state_store
from quorate.durable.stores.port import Fence
from tests import servers
from tests.core.links.support import free_port
from tests.support import run

from .ledger import PATIENCE_S, Account, Ledger, running, until

pytestmark = pytest.mark.long

MANY_REFUSALS = 64  # more than all accounts get before a start would fail
WORKER = """
import asyncio, sys
from tests.troubles.ledger import Account, running

async def main():
    async with running(store=sys.argv[1], states=sys.argv[2]) as node:
        for number in range(-1, -5000, -1):
            await node.entity(Account, "account 0").within(60).call(Account.post, number)
            print(number, flush=True)

asyncio.run(main())
"""


class Server:
    """A Redis, the one connection of its `admin`, and the nodes that use it."""

    def __init__(self, folder, stack):
        self._folder, self._stack, self._port = folder, stack, free_port()
        self.store = f"sqlite://{folder}/store.db"
        self.ledger = Ledger(12)
        self.restart()

    def restart(self):
        self._stack.close()
        self.url = self._stack.enter_context(servers.redis(self._folder, self._port))
        self.admin = self._stack.enter_context(redis.Redis.from_url(self.url))

    async def restart_slowly(self):
        """Afterwards, the server loads its snapshot until `key-load-delay` is set to 0."""
        self.admin.mset({f"filler {n}": bytes(range(256)) * 4 for n in range(5000)})
        self.admin.config_set("rdbcompression", "no")
        self.admin.bgrewriteaof()
        await until(lambda: not self.admin.info("persistence")["aof_rewrite_in_progress"])
        self._stack.close()
        command = [
            servers.program("redis-server"),
            "--bind",
            "127.0.0.1",
            "--port",
            str(self._port),
            "--dir",
            self._folder,
            *("--appendonly", "yes", "--appendfsync", "always"),
        ]
        slowly = ["--key-load-delay", "20000", "--loading-process-events-interval-bytes", "1024"]
        self._stack.enter_context(servers.serving([*command, *slowly], "loading rdb", stop=signal.SIGKILL))
        self.admin = self._stack.enter_context(redis.Redis.from_url(self.url))

    def node(self):
        return running(store=self.store, states=self.url, tune_gc=False)

    @asynccontextmanager
    async def written(self):
        async with self.node() as node:
            await self.ledger.write(node)
            yield node

    async def check(self):
        async with self.written() as node:
            await self.ledger.check(node)


@pytest.fixture
def server(tmp_path):
    with ExitStack() as stack:
        yield Server(tmp_path, stack)


def test_calls_wait_while_the_server_loads_its_snapshot(server):
    async def main():
        await server.check()
        await server.restart_slowly()
        async with server.node() as node:
            calls = asyncio.create_task(server.ledger.attempt(node, PATIENCE_S))
            await until(
                lambda: (
                    server.admin.info("errorstats").get("errorstat_LOADING", {"count": 0})["count"]
                    > MANY_REFUSALS
                    or calls.done()
                )
            )
            assert "still loading" in node.health().why
            server.admin.config_set("key-load-delay", 0)
            assert await calls == len(server.ledger.keys), server.ledger.errors
        await server.check()

    run(main())


@pytest.mark.parametrize("first", [(), (b":fence",), (b":fence", b":keys"), (b":keys", b":parts:")], ids=str)
def test_no_account_starts_empty_between_a_flush_and_the_end_of_a_restore(server, first):
    async def main():
        async with server.written() as node:
            dump = {key: server.admin.dump(key) for key in server.admin.keys()}  # noqa: SIM118 -- no dict
            server.admin.flushall()
            for key in [key for key in dump if any(kind in key for kind in first)]:
                server.admin.restore(key, 0, dump.pop(key))
            assert await server.ledger.attempt(node) == 0
            for key in server.ledger.keys[:2]:
                with pytest.raises(DoesNotStart):
                    await server.ledger.account(node, key).within(PATIENCE_S).call(Account.numbers)
            for key, value in dump.items():
                server.admin.restore(key, 0, value, replace=True)
            await server.ledger.write(node)
        await server.check()

    run(main())


def test_lost_writes_are_reported_and_none_is_acknowledged_on_top_of_them(server, caplog):
    key = "account 0"

    async def main():
        async with server.written() as node:
            server.admin.save()
            await server.ledger.account(node, key).within(PATIENCE_S).call(Account.post, "lost")
            server.restart()
            await server.ledger.write(node)
        await server.check()

    run(main())
    assert "has gone back in time" in caplog.text and repr(key) in caplog.text


@pytest.mark.parametrize(("query", "limit"), [("", 4), ("?max_connections=6", 6)])
def test_a_stall_piles_up_no_connections(server, query, limit, monkeypatch):
    server.url += query
    counts, seen = [], set()

    def has_reconnected_often():
        # The server may accept a connection before it has noticed the end of the one that it replaces.
        clients, later = ({one["id"] for one in server.admin.client_list()} for _ in range(2))
        counts.append(len(clients & later) - 1)
        seen.update(clients)
        return len(seen) > 3 * limit

    async def main():
        async with server.written() as node:
            monkeypatch.setattr(owned, "ATTEMPT_S", 0.3)
            server.admin.client_pause(int(PATIENCE_S * 1000), all=False)
            async with server.ledger.writing(node):
                await until(has_reconnected_often)
            monkeypatch.undo()
            server.admin.client_unpause()
            await server.ledger.write(node)
        await server.check()

    run(main())
    assert max(counts) == limit


def test_calls_wait_for_a_full_server_and_then_share_one_connection(server):
    async def main():
        server.admin.config_set("maxclients", 1)
        async with server.node() as node:
            calls = asyncio.create_task(server.ledger.attempt(node, PATIENCE_S))
            await until(
                lambda: server.admin.info("stats")["rejected_connections"] > MANY_REFUSALS or calls.done()
            )
            await until(lambda: "maxclients" in node.health().why)
            server.admin.config_set("maxclients", 2)
            assert await calls == len(server.ledger.keys), server.ledger.errors
        await server.check()

    run(main())


def test_a_node_whose_password_stays_refused_is_not_live(server, monkeypatch, caplog):
    monkeypatch.setattr(redis_clients, "REFUSED_S", 0.5)
    server.admin.config_set("requirepass", "first-secret")
    server.url = server.url.replace("//", "//:first-secret@")

    async def main():
        async with server.written() as node:
            server.admin.config_set("requirepass", "second-secret")
            await server.ledger.write(node)
            assert node.health().live
            server.admin.client_kill_filter(_type="normal", skipme=True)
            assert await server.ledger.attempt(node, 0.2) == 0
            await until(lambda: not node.health().live)
            assert "password" in node.health().why and "-secret" not in node.health().why + caplog.text
            server.admin.config_set("requirepass", "first-secret")
            await until(lambda: node.health().ready)
        await server.check()

    run(main())


def test_a_worker_that_is_paused_in_a_write_does_not_block_its_successor(server):
    async def main(worker):
        acknowledged = int(worker.stdout.readline())
        server.admin.client_pause(int(PATIENCE_S * 1000), all=False)
        await until(lambda: server.admin.info("clients")["blocked_clients"])
        with closing(sqlite3.connect(server.store.removeprefix("sqlite://"), timeout=PATIENCE_S)) as store:
            store.execute("BEGIN IMMEDIATE")  # so that the worker is not paused with that lock
            worker.send_signal(signal.SIGSTOP)
            await asyncio.to_thread(os.waitpid, worker.pid, os.WUNTRACED)
        server.admin.client_unpause()
        async with server.written() as node:
            assert acknowledged in await server.ledger.read(node, "account 0")
            worker.kill()

    with subprocess.Popen(
        [sys.executable, "-c", WORKER, server.store, server.url], stdout=subprocess.PIPE
    ) as worker:
        try:
            run(main(worker))
        finally:
            worker.kill()


def test_cold_starts_share_their_round_trips(server):
    """With a few connections to a distant server, the last of many would otherwise wait too long."""
    owners, fence = [b"%d" % n for n in range(600)], Fence(1, 1, 1)

    async def start(store, owner):
        assert await store.fence(owner) is None
        await store.save(owner, b"", fence._replace(era=int(owner) + 1), {})
        return await store.read(owner, b"key")

    async def main():
        store = state_store(server.url)
        try:
            return await asyncio.gather(*(start(store, owner) for owner in owners))
        finally:
            await store.close()

    assert run(main()) == [(fence._replace(era=int(owner) + 1), {}) for owner in owners]
    assert server.admin.info("stats")["total_reads_processed"] < len(owners) / 2
