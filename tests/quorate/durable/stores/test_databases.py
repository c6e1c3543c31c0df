"""SQLite, Redis and PostgreSQL themselves: failovers, evictions, stray nodes, and what the release 9c7a5bea has stored.

The files in `9c7a5bea/` are from `ledger.fill` on a single node of that release: its SQLite file, the snapshot of its Redis, and
the statements of `pg_dump --inserts`.
"""

import asyncio
import shutil
import sqlite3
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from pathlib import Path

import asyncpg
import pytest
import redis
from redis.asyncio import Redis
from redis.exceptions import ReadOnlyError

from quorate import CallError, DoesNotStart, Fence, Node, StaleFence
from quorate.cli import main as command
from quorate.durable import state_store
from quorate.durable.stores.port import StateWrite
from quorate.registry.errors import StateUnavailable
from tests import servers
from tests.consensus.engines.etcd.members import Members
from tests.core.links.support import free_port
from tests.support import run

from .ledger import Ledger, ledgers

pytestmark = pytest.mark.long

RELEASED = Path(__file__).with_name("9c7a5bea")
COOKIE = "a cookie for tests"
BEFORE, AFTER = {"a": 100, "b": 0, "c": 0}, {"a": 0, "b": 100, "c": 0}
kinds = pytest.mark.parametrize("kind", ["sqlite", "redis", "postgres"])


@pytest.fixture
def folder():
    with servers.folder() as path:
        yield path


@pytest.fixture
def stack(folder):
    with ExitStack() as running:
        yield running


@asynccontextmanager
async def running(states, name="a@127.0.0.1", **settings):
    if not any(map(settings.get, ("store", "data_dir", "cluster"))):
        settings["store"] = "memory"
    async with Node(name, cookie=COOKIE, states=states, exports=[Ledger], tune_gc=False, **settings) as node:
        await node.ready(timeout_s=60)
        yield node


async def sql(url, statements):
    connection = await asyncpg.connect(url)
    try:
        if statements.startswith("SELECT"):
            return [tuple(row) for row in await connection.fetch(statements)]
        return await connection.execute(statements)
    finally:
        await connection.close()


def start(kind, folder, stack, *, released=False):
    """The address of an empty database, or of that which the release has left."""
    if released:
        shutil.copy(RELEASED / "states.db", folder)
        shutil.copy(RELEASED / "dump.rdb", folder)
    if kind == "sqlite":
        return f"sqlite://{folder}/states.db"
    if kind == "redis":
        return stack.enter_context(servers.redis(folder, free_port()))
    url = stack.enter_context(servers.postgres(folder))
    if released:
        run(sql(url, (RELEASED / "postgres.sql").read_text()))
    return url


def snapshot_of(kind, url, folder, stack):
    """Copy the database. Returns a function that puts the copy in its place, at the same address."""
    if kind == "sqlite":
        with closing(sqlite3.connect(folder / "states.db")) as file:
            file.execute("VACUUM INTO ?", [str(folder / "copy.db")])
    elif kind == "redis":
        with redis.Redis.from_url(url) as client:
            client.save()
    else:
        servers.run_postgres_program("pg_basebackup", "-d", url, "-c", "fast", "-N", "-D", folder / "replica")

    def go_back():
        stack.close()
        if kind == "sqlite":
            with (
                closing(sqlite3.connect(folder / "copy.db")) as copy,
                closing(sqlite3.connect(folder / "states.db")) as file,
            ):
                copy.backup(file)
        elif kind == "redis":
            stack.enter_context(servers.redis(folder, int(url.rpartition(":")[2])))
        else:
            stack.enter_context(servers.postgres(folder, folder / "replica"))

    return go_back


@kinds
def test_no_change_lands_on_a_database_that_went_back(kind, folder, stack, caplog):
    url = start(kind, folder, stack)

    async def main():
        async with running(url) as node:
            all_ = [one.within(60) for one in await ledgers(node)]
            for ledger in all_:
                await ledger.call(Ledger.put, **BEFORE)
            go_back = await asyncio.to_thread(snapshot_of, kind, url, folder, stack)
            for ledger in all_:
                await ledger.call(Ledger.move, "a", "b")
            await asyncio.to_thread(go_back)
            # Concurrently, because all objects restart soon after the first refusal.
            moves = [ledger.call(Ledger.move, "b", "c") for ledger in all_]
            for error in await asyncio.gather(*moves, return_exceptions=True):
                assert isinstance(error, CallError) and "lost writes" in str(error)
            for ledger in all_:
                assert await ledger.call(Ledger.read) == BEFORE
                await ledger.call(Ledger.move, "a", "b")

    run(main())
    assert "has lost the last confirmed write of 'main'" in caplog.text
    assert "with changes of 'ada'" in caplog.text


@kinds
@pytest.mark.parametrize("disk", [True, False], ids=["with a disk", "in memory"])
def test_a_stray_node_is_refused_and_the_cluster_goes_on(kind, disk, folder, stack, tmp_path):
    url = start(kind, folder, stack)

    async def main():
        async with running(url, f"a@127.0.0.1:{free_port()}", data_dir=tmp_path if disk else None) as node:
            ledger = node.entity(Ledger, "ada").within(60)
            await ledger.call(Ledger.put, **BEFORE)
            async with running(url, "script@127.0.0.1") as stray:
                for key in ("ada", "unused"):
                    with pytest.raises(DoesNotStart, match="belongs to another cluster"):
                        await stray.entity(Ledger, key).within(60).call(Ledger.read)
            await ledger.call(Ledger.move, "a", "b")
            assert await ledger.call(Ledger.read) == AFTER

    run(main())


def test_a_cluster_that_was_restored_takes_the_database_over_by_a_command(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("QUORATE_COOKIE", COOKIE)
    url, name = f"sqlite://{tmp_path}/states.db", f"a@127.0.0.1:{free_port()}"

    async def main():
        async with running(url, name, data_dir=tmp_path / "old") as node:
            await node.entity(Ledger, "ada").within(60).call(Ledger.put, **BEFORE)
        restore = ["restore", str(tmp_path / "old"), "--data-dir", str(tmp_path / "new"), "--name", name]
        assert await asyncio.to_thread(command, restore) == 0
        async with running(url, name, data_dir=tmp_path / "new") as node:
            ledger = node.entity(Ledger, "ada").within(60)
            monkeypatch.setattr("typer.confirm", lambda *_, **__: False)
            assert await asyncio.to_thread(command, ["accept-states", "--node", name]) == 1
            with pytest.raises(DoesNotStart, match="quorate accept-states"):
                await ledger.call(Ledger.read)
            assert await asyncio.to_thread(command, ["accept-states", "--yes", "--node", name]) == 0
            assert await ledger.call(Ledger.read) == BEFORE

    run(main())
    assert f"the cluster now uses the state store of {name}" in capsys.readouterr().out


def test_a_cluster_that_was_copied_to_etcd_takes_the_database_over_once(tmp_path):
    servers.program("etcd")
    url, name = f"sqlite://{tmp_path}/states.db", f"a@127.0.0.1:{free_port()}"

    async def main():
        async with running(url, name, data_dir=tmp_path / "old") as node:
            await node.entity(Ledger, "ada").within(60).call(Ledger.put, **BEFORE)
            await node.drain(30)
        async with Members(tmp_path / "etcd", 1) as etcd:
            assert (
                await asyncio.to_thread(command, ["store", "copy", str(tmp_path / "old"), etcd.address]) == 0
            )
            async with running(url, name, store=etcd.address) as node:
                ledger = node.entity(Ledger, "ada").within(60)
                with pytest.raises(DoesNotStart, match="belongs to another cluster"):
                    await ledger.call(Ledger.read)
                await node.singletons.accept_state_store()
                await ledger.call(Ledger.move, "a", "b")
            async with running(url, name, store=etcd.address) as node:
                assert await node.entity(Ledger, "ada").within(60).call(Ledger.read) == AFTER

    run(main())


@kinds
def test_the_database_of_the_release_opens_but_not_for_a_new_cluster(kind, folder, stack, tmp_path):
    url = start(kind, folder, stack, released=True)

    async def main():
        async with running(url, f"a@127.0.0.1:{free_port()}", data_dir=tmp_path) as stray:
            with pytest.raises(DoesNotStart, match="belongs to another cluster"):
                await stray.entity(Ledger, "unused").within(60).call(Ledger.read)
        for state in (AFTER, BEFORE):
            async with running(url) as node:
                for ledger in await ledgers(node):
                    assert await ledger.within(60).call(Ledger.read) == state
                    await ledger.within(60).call(Ledger.move, "b", "a")

    run(main())


# Redis


def test_a_redis_that_may_lose_states_is_refused_until_it_gets_the_cure(folder, stack):
    forgetful = "--appendonly no --appendfsync everysec --maxmemory-policy allkeys-lru"
    url = stack.enter_context(servers.redis(folder, free_port(), *forgetful.split()))
    cure = "CONFIG SET appendonly yes appendfsync always maxmemory-policy noeviction"
    settings = {"cookie": COOKIE, "states": f"{url}?durable=true", "exports": [Ledger], "tune_gc": False}

    async def main():
        async with Redis.from_url(url) as client, Node("a@127.0.0.1", store="memory", **settings) as node:
            with pytest.raises(DoesNotStart, match=f"`{cure}`, and then `CONFIG REWRITE`"):
                await node.entity(Ledger, "ada").within(60).call(Ledger.put, a=1)
            assert not node.health().ready and await client.keys() == []
            await client.execute_command(*cure.split())
            await node.ready(timeout_s=60)
            await node.entity(Ledger, "bob").within(60).call(Ledger.put, a=1)

    run(main())


@pytest.mark.parametrize("forbidden", [["CONFIG"], ["CONFIG", "INFO"]], ids=" ".join)
def test_a_redis_that_hides_its_settings_needs_a_promise(forbidden, folder, stack):
    options = [word for name in forbidden for word in ("--rename-command", name, "")]
    url = stack.enter_context(servers.redis(folder, free_port(), *options))

    async def load(url):
        store = state_store(url)
        try:
            return await store.load(b"owner", b"key")
        finally:
            await store.close()

    with pytest.raises(StateUnavailable, match=r"`appendfsync always`.*durable=true"):
        run(load(url))
    assert run(load(f"{url}?durable=true")) == {}


@pytest.mark.parametrize(
    "evicted", [["parts:?*"], ["parts:?*", "keys"], ["parts:?*", "keys", "fence"]], ids=" ".join
)
def test_an_evicted_entity_is_refused_until_the_loss_is_accepted(evicted, folder, stack, tmp_path):
    url = start("redis", folder, stack)
    name = f"a@127.0.0.1:{free_port()}"

    async def evict(client):
        for ending in evicted:
            await client.delete(*await client.keys(f"quorate:{{70*}}:{ending}"))  # those of partitions

    async def main():
        async with Redis.from_url(url) as client:
            async with running(url, name, data_dir=tmp_path) as node:
                ledger = node.entity(Ledger, "ada").within(60)
                await ledger.call(Ledger.put, **BEFORE)
                await evict(client)
                with pytest.raises(CallError, match="has lost"):
                    await ledger.call(Ledger.move, "a", "b")
            async with running(url, name, data_dir=tmp_path) as node:
                ledger = node.entity(Ledger, "ada").within(60)
                with pytest.raises(DoesNotStart, match="quorate accept-states"):
                    await ledger.call(Ledger.read)
                await node.singletons.accept_state_store()
                assert await ledger.call(Ledger.read) == {}
                await ledger.call(Ledger.put, a=1)

    run(main())


def test_an_eviction_from_the_redis_of_the_release_is_noticed(folder, stack):
    url = start("redis", folder, stack, released=True)

    async def main():
        async with Redis.from_url(url) as client, running(url) as node:
            await client.delete(*await client.keys("quorate:*:parts:*"))
            for ledger in await ledgers(node):
                with pytest.raises(DoesNotStart, match="eviction"):
                    await ledger.within(60).call(Ledger.read)

    run(main())


@asynccontextmanager
async def moving_address(ports):
    """The port of an address whose new connections lead to the last of `ports`, as after a change in the DNS."""

    async def copy(reader, writer):
        with closing(writer), suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)

    async def connect(reader, writer):
        tasks.append(asyncio.current_task())
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", ports[-1])
        await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    tasks = []
    async with await asyncio.start_server(connect, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1]
        await asyncio.gather(*tasks)


def test_writes_follow_a_switch_over_of_redis(folder, stack, tmp_path):
    ports = [free_port()]
    old_url = stack.enter_context(servers.redis(folder, ports[0], "--repl-diskless-sync-delay", "0"))
    new_port = free_port()
    new_url = stack.enter_context(
        servers.redis(tmp_path, new_port, "--replicaof", "127.0.0.1", str(ports[0]))
    )

    async def main():
        async with (
            Redis.from_url(old_url) as old,
            Redis.from_url(new_url) as new,
            moving_address(ports) as port,
            running(f"redis://127.0.0.1:{port}") as node,
        ):
            ledger = node.entity(Ledger, "ada").within(30)
            await ledger.call(Ledger.put, **BEFORE)
            await old.set("last", 1)
            assert await old.wait(1, 0) == 1
            await new.replicaof("NO", "ONE")
            await old.replicaof("127.0.0.1", new_port)
            with pytest.raises(ReadOnlyError):
                await old.set("last", 2)
            ports.append(new_port)
            await ledger.call(Ledger.move, "a", "b")
            assert await ledger.call(Ledger.read) == AFTER

    run(main())


# PostgreSQL

KEYED = "SELECT conrelid::regclass::text FROM pg_constraint WHERE contype = 'p' AND conname LIKE 'quorate%' ORDER BY 1"
TABLES = [("quorate_fences",), ("quorate_parts",)]
PUBLISH = "CREATE PUBLICATION everything FOR ALL TABLES"
# The shapes of the release's writes: rows without names of columns, and a conflict on the index of hashes.
EARLIER_WRITE = """
INSERT INTO quorate_fences VALUES ('earlier', '{fence}') ON CONFLICT DO NOTHING;
UPDATE quorate_fences SET fence = '{fence}' WHERE sha256(owner) = sha256('earlier');
INSERT INTO quorate_parts SELECT 'earlier', '', 'count', '{number}'
ON CONFLICT (sha256(owner), sha256(key), sha256(part)) DO UPDATE SET value = excluded.value
"""


async def use(url, owner=b"owner"):
    """Insert, update and delete, with a store of its own."""
    store = state_store(url)
    try:
        for number, changes in enumerate([{}, {b"a": b"1", b"b": b"1"}, {b"a": b"2", b"b": None}]):
            await store.save(owner, b"", Fence(0, 1, number), changes)
        assert await store.load(owner, b"") == {b"a": b"2"}
        with pytest.raises(StaleFence):
            await store.save(owner, b"", Fence(0, 1, 0), {})
    finally:
        await store.close()


@pytest.mark.parametrize("how", ["dump", "promotion"])
def test_a_restored_database_refuses_an_owner_that_has_lost_nothing(how, folder, stack):
    url, program = start("postgres", folder, stack), servers.run_postgres_program
    claim, fence = Fence(0, 1, 1), Fence(0, 1, 2)

    def restore():
        if how == "promotion":
            go_back = snapshot_of("postgres", url, folder, stack)
            (folder / "replica" / "standby.signal").touch()
            go_back()
            program("psql", "-d", url, "-c", "SELECT pg_promote()")
        else:
            program("pg_dump", "-d", url, "-Fc", "-f", folder / "dump")
            program("pg_restore", "-d", url, "--clean", "--single-transaction", folder / "dump")

    async def main():
        store = state_store(url)
        try:
            await store.save(b"o", b"", claim, {})
            assert await store.fence(b"o") == claim
            await store.close()
            await asyncio.to_thread(restore)
            writes = [StateWrite(b"o", fence, claim, {b"": {b"a": value}}) for value in (b"1", None)]
            assert [await store.save_all([one]) for one in writes] == [[False], [False]]
            with pytest.raises(StaleFence):
                await store.write(b"o", b"", fence, {b"a": b"1"}, claim)
            assert await store.read(b"o", b"") == (claim, {})
            assert [await store.save_all([one]) for one in writes] == [[True], [True]]
        finally:
            await store.close()

    run(main())


@pytest.mark.parametrize("hidden", [False, True])
def test_an_owner_outlasts_a_restart_whether_or_not_the_timeline_is_hidden(hidden, folder, stack, caplog):
    url = start("postgres", folder, stack)
    script = "CREATE ROLE app LOGIN; GRANT CREATE ON SCHEMA public TO app;"
    run(sql(url, script + "REVOKE ALL ON FUNCTION pg_walfile_name FROM public" * hidden))
    claim, fence = Fence(0, 1, 1), Fence(0, 1, 2)

    async def main():
        store = state_store(url.replace("test@", "app@"))
        try:
            await store.save(b"o", b"", claim, {})
            assert await store.fence(b"o") == claim
            await store.close()
            stack.close()
            stack.enter_context(servers.postgres(folder, folder / "data"))
            await store.write(b"o", b"", fence, {b"a": b"1"}, claim)
            assert await store.read(b"o", b"") == (fence, {b"a": b"1"})
        finally:
            await store.close()

    run(main())
    assert caplog.text.count("GRANT EXECUTE") == hidden


def test_new_tables_have_primary_keys_and_can_be_published(folder, stack):
    url = start("postgres", folder, stack)

    async def main():
        await sql(url, PUBLISH)
        await asyncio.gather(*(use(url, b"%d" % number) for number in range(4)))
        assert await sql(url, KEYED) == TABLES

    run(main())


def test_nodes_add_the_primary_keys_together_while_an_earlier_version_writes(folder, stack, caplog):
    url = start("postgres", folder, stack, released=True)

    async def main():
        earlier, number = await asyncpg.connect(url), 0
        using = asyncio.gather(*(use(url, b"%d" % number) for number in range(4)))
        done = False
        while not done:
            done, number = using.done(), number + 1
            await earlier.execute(EARLIER_WRITE.format(fence=Fence(0, 1, number).text(), number=number))
        await using
        assert (
            await earlier.fetchval("SELECT value FROM quorate_parts WHERE owner = 'earlier'")
            == b"%d" % number
        )
        await earlier.close()
        assert await sql(url, KEYED) == TABLES
        await sql(url, PUBLISH)
        await use(url)

    run(main())
    assert "primary key" not in caplog.text


def test_the_primary_keys_are_added_under_one_lock_at_a_time(folder, stack):
    """Reads and writes lock the tables in opposite orders, so a transaction that locks out both could deadlock."""
    url = start("postgres", folder, stack, released=True)
    watch = """
    CREATE TABLE held (tables bigint);
    CREATE FUNCTION note() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO held SELECT count(*) FROM pg_locks WHERE pid = pg_backend_pid() AND mode = 'AccessExclusiveLock'
        AND relation IN ('quorate_fences'::regclass, 'quorate_parts'::regclass);
    END $$;
    CREATE EVENT TRIGGER note ON ddl_command_end WHEN TAG IN ('ALTER TABLE') EXECUTE FUNCTION note()
    """
    run(sql(url, watch))
    run(use(url))
    assert run(sql(url, "SELECT * FROM held")) == [(1,), (1,)]


@pytest.mark.parametrize("why", ["published", "large"])
def test_a_table_that_must_not_be_rewritten_can_be_published_too(why, folder, stack, caplog):
    url = start("postgres", folder, stack, released=True)
    fill = "INSERT INTO quorate_parts SELECT 'o', '', int4send(n), repeat('x', 1500)::bytea FROM generate_series(1, 25000) n"

    async def main():
        await sql(url, PUBLISH if why == "published" else fill)
        await use(url, b"first")
        assert await sql(url, KEYED) == ([] if why == "published" else TABLES[:1])
        if why == "large":
            await sql(url, PUBLISH)
        await use(url, b"second")
        for record in caplog.records:
            await sql(url, record.getMessage().rpartition("run as its owner: ")[2])
        assert await sql(url, KEYED) == TABLES
        await use(url, b"third")

    run(main())


def test_a_role_that_may_not_alter_the_tables_can_use_them(folder, stack, caplog):
    url = start("postgres", folder, stack, released=True)
    run(
        sql(
            url,
            "CREATE ROLE app LOGIN; GRANT SELECT, INSERT, UPDATE, DELETE ON quorate_fences, quorate_parts TO app",
        )
    )
    run(use(url.replace("test@", "app@")))
    assert "did not get a primary key: must be owner" in caplog.text


@kinds
def test_entities_that_the_release_has_stored_are_listed_shown_and_deleted(kind, folder, stack):
    url = start(kind, folder, stack, released=True)

    async def main():
        async with running(url) as node:
            entities = node.entities(Ledger)
            assert {key async for key in entities} == {"ada", 7}
            assert (await entities.show(7)).state == {"accounts": AFTER}
            [counted] = await node.lowlevel.admin.run("entity_classes", True)
            assert (counted["class"], counted["count"], node.singletons.partitions()) == ("ledger", 2, [])
            assert await entities.delete(7)
            assert [(one.key, one.value) async for one in entities.each(Ledger.read)] == [("ada", AFTER)]

    run(main())


def test_entities_whose_states_are_in_etcd_are_listed_and_deleted(tmp_path):
    async def main():
        async with Members(tmp_path / "etcd", 1) as etcd:
            async with running(None, store=etcd.address) as node:
                for key in ("ada", 7):
                    await node.entity(Ledger, key).within(60).call(Ledger.put, **BEFORE)
            async with running(None, store=etcd.address) as node:
                entities = node.entities(Ledger, timeout_s=60)
                assert {key async for key in entities} == {"ada", 7}
                assert await entities.delete(7)
                assert (await entities.count(), (await entities.show("ada")).state) == (
                    1,
                    {"accounts": BEFORE},
                )

    run(main())
