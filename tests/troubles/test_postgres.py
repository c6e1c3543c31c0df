"""The troubles of a real PostgreSQL, for each user of its connections: the log, the states, and both in one database.

Nodes log in as `app`, which is no superuser, and the default isolation level is "serializable".
"""

import asyncio
import os
import signal
import threading
import uuid
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress

import asyncpg
import pytest

from quorate import ConfigError, CookieError, CookieMismatch, Fence, Node
from quorate.consensus.engines.sql.port import DatabaseProblem, Identity
from quorate.consensus.engines.sql.postgres import PostgresLog
from quorate.consensus.engines.sql.postgres_lines import Lines
from quorate.consensus.engines.sql.postgres_url import read_url
from quorate.core.admin.client import AdminClient
from quorate.durable import state_store
from tests import servers
from tests.consensus.engines.sql.test_postgres import FORMAT_1
from tests.quorate.durable.stores.test_databases import RELEASED
from tests.support import run

from .ledger import LOOK_S, PATIENCE_S, Ledger, running, until

pytestmark = pytest.mark.long

IDENTITY = Identity(b"cluster", "a cookie for tests")
users = pytest.mark.parametrize("user", ["log", "states", "both"])
WAYS = [("log", "direct"), ("states", "direct"), ("both", "direct"), ("both", "pooled")]
ways = pytest.mark.parametrize(("user", "way"), WAYS)


@pytest.fixture(scope="module")
def server():
    async def add_roles(address):
        admin = await asyncpg.connect(address)
        await admin.execute(
            "CREATE ROLE app LOGIN; CREATE ROLE guarded LOGIN; GRANT CREATE ON DATABASE postgres TO app, guarded;"
            "ALTER ROLE test SET synchronous_commit = local; ALTER ROLE test SET default_transaction_isolation = 'read committed'"
        )
        await admin.close()

    with servers.folder() as folder:
        data = folder / "data"
        servers.run_postgres_program("initdb", "--no-sync", "--username=test", "--locale=C", data)
        (data / "pg_hba.conf").write_text("local all guarded password\nlocal all all trust\n")
        with servers.postgres(folder, data, "--default_transaction_isolation=serializable") as address:
            run(add_roles(address))
            yield address


class Place:
    """A schema for one test."""

    def __init__(self, server, folder):
        self.server, self.folder = server, folder
        self.schema = f"s{uuid.uuid4().hex}"
        self.stack = AsyncExitStack()
        self.backends = f"FROM pg_stat_activity WHERE application_name = '{self.schema}'"

    def run(self, main):
        async def closing():
            async with self.stack:
                self.admin = await self.connect()
                await main()

        run(closing())

    async def connect(self):
        connection = await asyncpg.connect(f"{self.server}&search_path={self.schema}")
        self.stack.callback(connection.terminate)
        return connection

    def url(self, way="direct", login="app", pool_size=20):
        address = self.server if way == "direct" else way
        if way == "pooled":
            address = self.stack.enter_context(servers.pgbouncer(self.server, pool_size))
        return f"{address.replace('test@', f'{login}@')}&schema={self.schema}&application_name={self.schema}"

    def node(self, user, url, **options):
        store = f"sqlite://{self.folder}/quorate.db" if user == "states" else url
        return running(store=store, states=None if user == "log" else url, tune_gc=False, **options)

    async def stores(self, user, url):
        stores = Stores(user, url)
        self.stack.push_async_callback(stores.close)
        await stores.open()
        return stores

    async def until(self, query):
        async with asyncio.timeout(PATIENCE_S):
            while not await self.admin.fetchval(query):  # noqa: ASYNC110 -- the server sends no events
                await asyncio.sleep(LOOK_S / 5)

    async def connections(self):
        return await self.admin.fetchval(f"SELECT count(*) {self.backends}")

    async def program(self, name, *arguments):
        await asyncio.to_thread(servers.run_postgres_program, name, "-d", self.server, *arguments)

    async def dump(self):
        path = self.stack.enter_context(servers.folder()) / "dump"
        await self.program("pg_dump", "-n", self.schema, "-Fc", "-f", path)
        return path

    @asynccontextmanager
    async def locked(self, tables=None):
        holder = await self.connect()
        tables = tables or await holder.fetchval(
            "SELECT string_agg(tablename, ',' ORDER BY tablename DESC) FROM pg_tables WHERE schemaname = $1",
            self.schema,
        )
        async with holder.transaction():
            await holder.execute(f"LOCK {tables}")
            yield holder

    @asynccontextmanager
    async def without_standby(self):
        await self.admin.execute("ALTER SYSTEM SET synchronous_standby_names = 'away'")
        await self.admin.execute("SELECT pg_reload_conf()")
        await self.until("SELECT current_setting('synchronous_standby_names') = 'away'")
        await self.connect()  # the server accepts it only after it has signalled all its processes
        await self.admin.execute("CHECKPOINT; CHECKPOINT")  # the checkpointer applies it
        try:
            yield
        finally:
            await self.admin.execute("ALTER SYSTEM RESET synchronous_standby_names")
            await self.admin.execute("SELECT pg_reload_conf()")


class Stores:
    """The log and the states as a node has them, so that a test can set the time limits of their calls."""

    def __init__(self, user, url):
        self.log = None if user == "states" else PostgresLog(url)
        other = "&connect_timeout=9" if user == "two logins" else ""
        self.states = None if user == "log" else state_store(url + other, beside=self.log)
        self.writes, self.reads = [], []

    async def open(self):
        if log := self.log:
            await log.open(IDENTITY)
            self.era = era = (await log.read(0, [])).era
            self.writes += [lambda: log.sign(era, 1, 1), lambda: log.append(era, 1, b"row")]
            self.reads += [lambda: log.read(0, [])]
        if states := self.states:
            self.writes += [
                lambda: states.save(b"owner", b"", Fence(0, 1, 1), {}),
                lambda: states.save(b"owner", b"key", Fence(0, 1, 1), {b"part": b"1", b"other": None}),
                lambda: states.delete(b"removed", Fence(0, 1, 1)),
            ]
            self.reads += [
                states.fences,
                lambda: anext(states.key_pages(b"owner")),
                lambda: states.load(b"owner", b"key"),
            ]
        for call in (*self.writes, *self.reads):
            await call()

    async def hurry(self):
        """Make all calls concurrently, and give up soon. Returns whether all have worked."""
        calls = [asyncio.wait_for(call(), 0.3) for call in (*self.writes, *self.reads)]
        errors = [
            one for one in await asyncio.gather(*calls, return_exceptions=True) if isinstance(one, Exception)
        ]
        assert all(isinstance(error, TimeoutError | DatabaseProblem) for error in errors), errors
        return not errors

    async def recover(self):
        async with asyncio.timeout(PATIENCE_S):
            while not await self.hurry():
                pass

    async def close(self):
        for store in filter(None, (self.states, self.log)):
            await store.close()


class Relay:
    """Stands before the server. It awaits `before()` ahead of each packet of a client."""

    def __init__(self, place):
        self.place, self.tasks, self.before = place, [], None

    async def url(self):
        server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.place.stack.callback(server.close)
        self.place.stack.callback(self.silence)
        return self.place.url(
            f"postgresql://test@127.0.0.1:{server.sockets[0].getsockname()[1]}/postgres?sslmode=disable"
        )

    def silence(self):
        """The present connections carry nothing any more, and neither end is told."""
        for task in self.tasks:
            task.cancel()

    async def _serve(self, reader, writer):
        back, forth = await asyncio.open_unix_connection(
            f"{read_url(self.place.server).hosts[0].name}/.s.PGSQL.5432"
        )
        for source, target in ((reader, forth), (back, writer)):
            self.place.stack.enter_context(closing(target))
            self.tasks.append(asyncio.create_task(self._copy(source, target, source is reader)))

    async def _copy(self, source, target, from_client):
        with suppress(OSError):
            while data := await source.read(1 << 16):
                if from_client and self.before:
                    await self.before()
                target.write(data)
            if from_client:  # the client sees the end only when the server has closed
                target.write_eof()
                return
        target.close()


@pytest.fixture
def place(server, tmp_path):
    return Place(server, tmp_path)


# Restores


@ways
def test_tables_are_neither_used_nor_completed_while_they_are_restored(place, user, way):
    async def main():
        stores = await place.stores(user, url := place.url(way))
        dump = await place.dump()
        await place.admin.execute(f"DROP SCHEMA {place.schema} CASCADE")
        for section in ("pre-data", "data", "post-data"):
            for call in (*stores.reads, *(stores.writes[-3:] if stores.states else ())):
                with pytest.raises(DatabaseProblem, match=r"[Rr]estore"):
                    await call()
            if section != "pre-data":
                with pytest.raises(DatabaseProblem, match="restore"):
                    await place.stores(user, url)
            await place.program("pg_restore", "--section", section, dump)
        assert not stores.states or await stores.states.load(b"owner", b"key") == {b"part": b"1"}
        assert not stores.log or (await stores.log.read(1, [])).rows[0].batch == b"row"

    place.run(main)


@pytest.mark.parametrize("witness", ["a node", "pg_restore"])
def test_no_cluster_is_founded_where_a_restore_has_dropped_the_store(place, witness):
    async def main():
        other = await place.stores("log", place.url())
        await place.admin.execute(f"DROP SCHEMA {place.schema} CASCADE")
        assert not await other.hurry()
        if witness == "pg_restore":
            await other.close()
            await place.until(f"SELECT count(*) = 0 {place.backends}")
            other = await place.connect()
            await other.execute("SET application_name = pg_restore")
        with pytest.raises(DatabaseProblem, match=f"has no store .* but {witness}"):
            await place.stores("both", place.url().replace("_name=", "_name=new"))
        assert await place.admin.fetchval("SELECT to_regclass('quorate_head')") is None
        await other.close()
        await place.until(f"SELECT count(*) = 0 {place.backends} OR application_name = 'pg_restore'")
        assert (await (await place.stores("both", place.url())).log.read(0, [])).last == 2

    place.run(main)


@ways
def test_the_documented_restore_works_beside_a_node(place, user, way):
    async def main():
        ledger, others, url = Ledger(), Ledger(), place.url(way)
        others.keys = ["busy"]
        others.acknowledged["busy"] = set()
        async with place.node(user, url) as node:
            await ledger.write(node)
            await others.write(node)
            dump = await place.dump()
            async with others.writing(node):
                await place.program("pg_restore", "--clean", "--if-exists", "--single-transaction", dump)
            await ledger.write(node)
        async with place.node(user, url) as node:
            await ledger.check(node)

    place.run(main)


def test_the_log_of_a_release_learns_to_lock_in_the_order_of_a_restore(place):
    async def main():
        await place.admin.execute(FORMAT_1.read_text().replace("format_1", place.schema))
        stores = await place.stores("log", place.url(login="test"))
        await stores.log.begin_era(stores.era, stores.era + 1)
        for call in (
            *stores.reads,
            lambda: stores.log.append(stores.era + 1, 1, b""),
            lambda: stores.log.sign(stores.era + 1, 1, 1),
        ):
            async with place.locked("quorate_signs, quorate_log") as restore:
                waiting = asyncio.create_task(call())
                await place.until(f"SELECT count(*) {place.backends} AND wait_event = 'relation'")
                await restore.execute("LOCK quorate_head NOWAIT")
            assert await waiting

    place.run(main)


def test_nodes_that_add_the_primary_keys_together_do_not_warn(place, caplog):
    async def main():
        await place.admin.execute(f"CREATE SCHEMA {place.schema} AUTHORIZATION app; SET ROLE app")
        await place.admin.execute(
            (RELEASED / "postgres.sql").read_text().replace("public.", f"{place.schema}.")
        )
        url = place.url("pooled")
        await asyncio.gather(*(place.stores("states", url) for _ in range(4)))
        assert await place.admin.fetchval(f"SELECT count(id) FROM {place.schema}.quorate_parts")

    place.run(main)
    assert "primary key" not in caplog.text


# Commits and pauses


@ways
def test_a_commit_that_was_not_replicated_is_in_doubt(place, user, way):
    async def main():
        stores = await place.stores(user, place.url(way))
        async with place.without_standby():
            for write in stores.writes * 2:
                writing = asyncio.create_task(write())
                await place.until(
                    f"SELECT pg_cancel_backend(pid) {place.backends} AND wait_event = 'SyncRep'"
                )
                with pytest.raises(DatabaseProblem, match="synchronous replication") as raised:
                    await writing
                assert raised.value.in_doubt

    place.run(main)


@users
@pytest.mark.parametrize("more", ["", "&pgbouncer=true"])
def test_a_node_that_is_paused_before_any_packet_locks_no_row(place, user, more):
    async def main():
        relay, turn, holders = Relay(place), asyncio.Lock(), []

        async def look():
            async with turn:
                waits = f"{place.backends} AND wait_event = 'ClientRead' AND query !~ 'pg_notify'"
                holders.append(await place.admin.fetchval(f"SELECT count(backend_xid) {waits}"))

        relay.before = look
        await place.stores(user, await relay.url() + more)
        async with turn:
            relay.silence()
        assert {*holders} == {0}

    place.run(main)


# Connections


@pytest.fixture
def live_network(monkeypatch):
    """However long this machine stalls, a connection is not written off as one of a dead network."""
    for bound in ("SILENT_S", "NEXT_LOGIN_S"):
        monkeypatch.setattr(f"quorate.consensus.engines.sql.postgres_line.{bound}", PATIENCE_S)


@pytest.mark.usefixtures("live_network")
@pytest.mark.parametrize("end", ["drop", "renew"])
def test_a_connection_is_replaced_only_when_its_process_has_ended(place, end):
    async def main():
        lines = Lines(read_url(place.url()))
        place.stack.push_async_callback(lines.close)
        [(pid,)] = await lines.signs.fetch("SELECT pg_backend_pid()")
        await place.until(f"SELECT count(*) {place.backends} AND wait_event = 'ClientRead'")
        os.kill(pid, signal.SIGSTOP)
        try:
            getattr(lines.signs, end)()
            counting = asyncio.create_task(lines.signs.fetch(f"SELECT count(*) {place.backends}"))
            await asyncio.wait([counting], timeout=0.5)
        finally:
            os.kill(pid, signal.SIGCONT)
        assert await counting == [(1,)]

    place.run(main)


@pytest.mark.parametrize(("user", "way"), [*WAYS, ("two logins", "direct")])
@pytest.mark.parametrize("trouble", ["locked", "without_standby"])
@pytest.mark.usefixtures("live_network")
def test_a_stall_takes_no_more_than_four_connections(place, user, way, trouble):
    async def main():
        stores = await place.stores(user, place.url(way))
        async with getattr(place, trouble)():
            for _ in range(6):
                assert not await stores.hurry()
                assert await place.connections() <= 4
        await stores.recover()

    place.run(main)


@pytest.mark.parametrize("trouble", ["locked", "without_standby"])
@pytest.mark.usefixtures("live_network")
def test_logins_that_outlast_their_callers_take_no_fifth_connection(place, trouble):
    async def main():
        relay = Relay(place)
        stores = await place.stores("two logins", await relay.url())
        async with getattr(place, trouble)():
            relay.before = lambda: asyncio.sleep(0.08)  # a busy server
            for _ in range(15):
                calls, counts = asyncio.create_task(stores.hurry()), []
                while (await asyncio.wait([calls], timeout=LOOK_S / 2))[1]:
                    counts.append(await place.connections())
                assert not calls.result() and max(counts, default=0) <= 4
            relay.before = None
        await stores.recover()

    place.run(main)


@pytest.mark.usefixtures("live_network")
def test_states_that_are_given_as_an_object_count_towards_the_four_connections(place):
    async def main():
        states = state_store(place.url())
        place.stack.push_async_callback(states.close)
        async with running(store=place.url(), states=states, tune_gc=False) as node:
            await Ledger().write(node)
            async with place.without_standby():
                await place.until(f"SELECT count(*) > 0 {place.backends} AND query LIKE '%pg_stat_activity%'")
                while node.store.session.valid():
                    assert await place.connections() <= 4
                    await asyncio.sleep(LOOK_S)

    place.run(main)


@pytest.mark.parametrize("user", ["log", "states", "both", "two logins"])
def test_silent_connections_are_replaced_and_their_processes_ended(place, user, monkeypatch):
    monkeypatch.setattr("quorate.durable.stores.shared.SHARED_S", 1.0)

    async def main():
        relay = Relay(place)
        stores = await place.stores(user, await relay.url())
        before = await place.admin.fetchval(f"SELECT array_agg(pid) {place.backends}")
        relay.silence()
        await stores.recover()
        await place.until(f"SELECT count(*) = 0 {place.backends} AND pid = ANY (ARRAY{before})")

    place.run(main)


@pytest.mark.parametrize(
    ("more", "writers"), [("", 1), ("&connection_limit=1", 1), ("&connection_limit=8", 3)]
)
def test_the_url_raises_the_limit_and_renewals_wait_for_no_state(place, more, writers):
    async def main():
        stores = await place.stores("both", place.url("pooled") + more)
        await place.admin.execute(
            "CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0 AS "
            "'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NULL; END';"
            "CREATE TRIGGER stall BEFORE INSERT ON quorate_parts EXECUTE FUNCTION stall(); SELECT pg_advisory_lock(1)"
        )
        writes = asyncio.gather(*(stores.states.delete(b"%d" % n, Fence(0, 1, 1)) for n in range(10)))
        stalled = f"SELECT count(*) = {writers} {place.backends} AND wait_event = 'advisory'"
        await place.until(stalled)
        assert await stores.log.sign(stores.era, 1, 2)
        assert await place.admin.fetchval(stalled)
        await place.admin.execute("SELECT pg_advisory_unlock(1)")
        await writes

    place.run(main)


@pytest.mark.parametrize(
    ("user", "allowed"), [("log", 2), ("states", 1), ("both", 2), ("both", 3), ("both", -1)]
)
def test_many_first_calls_wait_for_the_connections_that_the_server_allows(place, user, allowed):
    async def main():
        role, ledger = place.schema, Ledger(100)
        await place.admin.execute(f"CREATE ROLE {role} LOGIN CONNECTION LIMIT {allowed} IN ROLE app")
        async with place.node(user, place.url(login=role), preset="wan") as node:
            assert await ledger.attempt(node, PATIENCE_S) == 100, ledger.errors
            assert await place.connections() <= 4

    place.run(main)


@users
def test_a_starved_pooler_is_named_with_the_cure(place, user, caplog):
    async def main():
        stores = await place.stores(user, url := place.url("pooled", pool_size=1))
        application = await asyncpg.connect(url.partition("&")[0])
        place.stack.callback(application.terminate)
        async with application.transaction():
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(stores.writes[1](), 0.1)
            await until(lambda: "a pool of its own" in caplog.text)
        await stores.recover()

    place.run(main)


@pytest.mark.parametrize("analyzed", ["small", "large"])
def test_no_statement_on_states_scans_a_large_table(place, analyzed):
    async def scanned():
        await place.until(f"SELECT count(*) = 0 {place.backends}")  # they report at their end
        return await place.admin.fetchval(
            "SELECT sum(seq_tup_read + idx_tup_fetch) FROM pg_stat_user_tables WHERE schemaname = $1",
            place.schema,
        )

    async def use(stores, size):
        if size == analyzed:
            await place.admin.execute("ANALYZE quorate_fences, quorate_parts")
        for call in [*stores.writes, *stores.reads[1:]] * 8:  # the server keeps a plan after five
            await call()

    async def main():
        stores = await place.stores("states", place.url())
        await use(stores, "small")
        await place.admin.execute(
            "INSERT INTO quorate_fences SELECT int4send(n), '0.0.0' FROM generate_series(1, 5000) n;"
            "INSERT INTO quorate_parts SELECT int4send(n % 1000), int4send(n), '', '' FROM generate_series(1, 20000) n"
        )
        await use(stores, "large")
        await stores.close()
        assert 0 < await scanned() < 5000

    place.run(main)


# Secrets


async def rotate(place, password):
    await place.admin.execute(f"ALTER ROLE guarded PASSWORD '{password}'")
    await place.admin.execute(f"SELECT pg_terminate_backend(pid) {place.backends}")


@users
@pytest.mark.parametrize("kind", ["def", "async def"])
def test_a_password_from_a_function_follows_a_rotation(place, user, kind, caplog):
    passwords = ["first secret"]

    def blocking():
        assert threading.current_thread() is not threading.main_thread()
        return passwords[0]

    async def awaited():
        return passwords[0]

    async def main():
        ledger, function = Ledger(), blocking if kind == "def" else awaited
        await rotate(place, passwords[0])
        async with place.node(user, place.url(login="guarded"), database_password=function) as node:
            await ledger.write(node)
            passwords[0] = "other s&cret"
            await rotate(place, passwords[0])
            await ledger.write(node)
            await ledger.check(node)
            if user != "states":  # for a watchdog
                await until(
                    lambda: read_url(node.store.database.url).parameters.get("password") == passwords[0]
                )

    place.run(main)
    assert "cret" not in caplog.text


@users
def test_a_node_is_not_live_while_its_fixed_password_is_outdated(place, user, monkeypatch):
    monkeypatch.setattr("quorate.consensus.engines.sql.postgres_connector.REFUSED_S", 0.2)

    async def main():
        ledger = Ledger()
        await rotate(place, "secret")
        async with place.node(user, place.url(login="guarded:secret")) as node, ledger.writing(node):
            await rotate(place, "other")
            await until(lambda: not node.health().live)
            assert "database_password" in node.health().why and "secret" not in node.health().why
            await rotate(place, "secret")
            await until(lambda: node.health().ready)

    place.run(main)


@pytest.mark.parametrize(
    ("function", "words"), [(lambda: {}["vault"], "KeyError"), (lambda: b"secret", "not bytes")]
)
def test_a_failed_function_is_named_and_tried_again(place, function, words):
    async def main():
        log = PostgresLog(place.url(), function)
        place.stack.push_async_callback(log.close)
        with pytest.raises(DatabaseProblem, match=f"database_password.*{words}") as raised:
            await log.open(IDENTITY)
        assert not raised.value.lasting

    place.run(main)


@pytest.mark.parametrize(
    ("store", "password"),
    [
        ("postgresql://127.0.0.1/app", "secret"),
        ("postgresql://app:secret@127.0.0.1/app", str),
        ("memory", str),
    ],
)
def test_a_password_that_cannot_be_used_is_refused(store, password):
    with pytest.raises(ConfigError, match="database_password") as raised:
        Node(store=store, database_password=password)
    assert "secret" not in str(raised.value)


def test_a_reader_of_the_database_cannot_join(place, monkeypatch):
    async def main():
        async with place.node("log", place.url()) as node:
            stored = await place.admin.fetchval("SELECT convert_from(cookie, 'UTF8') FROM quorate_head")
            with pytest.raises(CookieMismatch):
                await AdminClient(node.lowlevel.runtime, node.name, stored).connect()
        monkeypatch.delenv("QUORATE_COOKIE")
        with pytest.raises(CookieError, match="export QUORATE_COOKIE="):
            Node(store=place.url())
        async with Node(store=place.url(), topology="none") as alone:
            await alone.ready()

    place.run(main)
