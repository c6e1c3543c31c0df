"""The log on a real PostgreSQL, directly and through PgBouncer."""

import asyncio
import os
import signal
import socket
import ssl
import subprocess
import sys
import uuid
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import asyncpg
import pytest

from benchmarks.site import free_ports
from quorate import Name, Node, QuorateError
from quorate.consensus.engines.sql.port import (
    NO_SNAPSHOT,
    READ_BYTES,
    READ_ROWS,
    TRIM_ROWS,
    DatabaseProblem,
    Identity,
    Row,
    SnapshotId,
)
from quorate.consensus.engines.sql.postgres import PostgresLog
from quorate.consensus.engines.sql.postgres_connector import Connector
from quorate.consensus.engines.sql.postgres_lines import Lines
from quorate.consensus.engines.sql.postgres_url import read_url
from quorate.consensus.store import SessionInfo
from quorate.durable.stores.address import state_store
from quorate.durable.stores.port import Fence
from tests import servers
from tests.core.host.test_hurry import JumpingClock, begun_late
from tests.quorate.durable.stores.ledger import Ledger
from tests.support import run

pytestmark = pytest.mark.long

FORMAT_1 = Path(__file__).with_name("postgres_format_1.sql")
IDENTITY = Identity(b"cluster", "a cookie for tests")
SESSIONS = [SessionInfo(number, "a@127.0.0.1:1", 1, 60) for number in range(1, 5)]
UNFRIENDLY = (
    "--default_transaction_isolation=serializable",
    "--synchronous_commit=off",
    "--client_min_messages=error",
)


@pytest.fixture(scope="module")
def server():
    with servers.folder() as folder:
        data = folder / "data"
        servers.run_postgres_program("initdb", "--no-sync", "--username=test", "--locale=C", data)
        (data / "pg_hba.conf").write_text(
            "local all guarded scram-sha-256\nlocal all,replication all trust\nhostssl all all 127.0.0.1/32 trust\n"
        )
        with servers.postgres(folder, data, *UNFRIENDLY) as address:
            yield address


@pytest.fixture(scope="module")
def pooler(server):
    with servers.pgbouncer(server) as address:
        yield address


@pytest.fixture(params=["server", "pooler"])
def either(request):
    return request.getfixturevalue(request.param)


class Place:
    """A schema for one test, and the connections to close afterwards."""

    def __init__(self, server):
        self.server = server
        self.schema = f"s{uuid.uuid4().hex}"
        self.stack = AsyncExitStack()

    def run(self, main):
        async def closing():
            async with self.stack:
                self.admin = await self.connect(self.server)
                await main()

        run(closing())

    async def connect(self, address):
        connection = await asyncpg.connect(f"{address}&search_path={self.schema}")
        self.stack.callback(connection.terminate)
        return connection

    def log(self, address=None, more=""):
        # In the query, `more` can override the user and the database.
        address = (address or self.server).replace("test@/postgres?", "?user=test&dbname=postgres&")
        log = PostgresLog(
            f"{address}&schema={self.schema}&application_name={self.schema}&connect_timeout=60{more}"
        )
        self.stack.push_async_callback(log.close)
        return log

    async def opened(self, address=None, more=""):
        log = self.log(address, more)
        await log.open(IDENTITY)
        return log, (await log.read(0, [])).era

    def backends(self, condition="true"):
        return f"FROM pg_stat_activity WHERE application_name = '{self.schema}' AND {condition}"


@pytest.fixture
def place(server):
    return Place(server)


async def until(attempt):
    """Returns the first true result. On a machine that stalls, any statement may run into its limit for locks."""
    async with asyncio.timeout(60):
        while True:
            with suppress(DatabaseProblem):
                if result := await attempt():
                    return result
            await asyncio.sleep(0.01)


async def refused(call, words, *, lasting=False, in_doubt=False):
    with pytest.raises(DatabaseProblem, match=words) as raised:
        await call
    assert (raised.value.lasting, raised.value.in_doubt) == (lasting, in_doubt)
    assert "secret" not in str(raised.value)


def test_twenty_workers_make_one_store_and_append_without_gaps(place, either):
    async def work(number):
        log = place.log(either)
        identity = await log.open(Identity(b"%d" % number, "cookie"))
        era = (await log.read(0, [])).era
        for _ in range(5):
            try:
                n = await log.append(era, number, b"batch")
            except DatabaseProblem as problem:
                if "lock timeout" in str(problem):  # the machine has stalled
                    continue
                raise
            view = await log.read(0, [])
            assert [row.n for row in view.rows] == list(range(1, view.last + 1))
            assert view.rows[n - 1] == Row(n, era, number, b"batch")
        return identity

    async def main():
        assert len(set(await asyncio.gather(*map(work, range(20))))) == 1

    place.run(main)


def test_only_the_current_era_writes(place, either):
    async def main():
        log, era = await place.opened(either)
        assert await log.append(era, 7, b"old") == 2
        await log.begin_era(era, era + 1)
        await log.begin_era(era, era + 2)
        assert await log.append(era, 8, b"late") is None
        assert not await log.sign(era, 1, 1)
        assert not await log.set_snapshot(era, SnapshotId(2, 1, 1))
        assert not await log.trim(era, 2, 9, [])
        for beat in (1, 5, 5, 3):
            assert await log.sign(era + 1, 2, beat)
        view = await log.read(1, SESSIONS)
        assert (view.era, view.current, view.snapshot, view.anchor) == (era + 1, True, NO_SNAPSHOT, (era, 0))
        assert (view.rows, view.beats) == ([Row(2, era, 7, b"old")], {2: 5})
        assert await place.admin.fetchval("SELECT count(*) FROM quorate_signs") == 1

    place.run(main)


def test_reads_and_trims_go_in_slices(place, either):
    async def main():
        log, era = await place.opened(either)
        for _ in range(3):
            await log.append(era, 1, bytes(READ_BYTES // 2))
        await place.admin.execute("INSERT INTO quorate_log SELECT generate_series(5, 1500), 0, 0, ''")
        assert [len((await log.read(after, [])).rows) for after in (1, 4)] == [2, READ_ROWS]
        old, new = SnapshotId(9, 1, 4), SnapshotId(1400, 1, 4)
        for snapshot in (old, old, new):
            await log.put_part(snapshot, 0, b"part")
        assert [await log.set_snapshot(era, one) for one in (new, new, old)] == [True, False, False]
        for session in SESSIONS:
            await log.sign(era, session.id, 1)
        assert await log.trim(era, 1400, 3, [2])
        assert (await log.read(0, [])).rows[0].n == TRIM_ROWS + 1
        assert not await log.trim(era, 1400, 3, [2])
        view = await log.read(1, SESSIONS)
        assert (view.anchor, view.rows[0].n, view.snapshot, view.beats) == (None, 1400, new, {2: 1, 4: 1})
        assert [await log.get_part(one, 0) for one in (old, new)] == [None, b"part"]
        await log.trim(era, 9999, 0, [])
        assert await log.append(era, 1, b"next") == 1501

    place.run(main)


def test_applications_with_their_own_schemas_share_a_database(place, either):
    async def use(query):
        url = f"{either.replace('postgresql', 'postgresql+psycopg2')}&connect_timeout=60&keepalives=1&{query}"
        log, states, own = PostgresLog(url), state_store(url), query.encode()
        place.stack.push_async_callback(log.close)
        place.stack.push_async_callback(states.close)
        assert await log.open(Identity(own, query)) == (own, query)
        assert (await log.read(0, [])).cluster == own
        for number, changes in enumerate([{}, {b"a": b"first"}, {b"a": own}]):
            await states.save(b"owner", b"", Fence(0, 1, number), changes)
        assert await asyncio.gather(*(states.load(b"owner", b"") for _ in range(3))) == [{b"a": own}] * 3
        assert await states.fences() == {b"owner": await states.fence(b"owner")}

    async def main():
        for form in ("schema=A \"'$$\\{", "search_path=$user,b", "options=-c%20search_path%3Dc"):
            await use(form + place.schema)

    place.run(main)


def test_every_setting_that_a_user_may_change_can_stand_in_the_url(place):
    async def main():
        for (name,) in await place.admin.fetch("SELECT name FROM pg_settings WHERE context = 'user'"):
            read_url(f"{place.server}&{name}=1")

    place.run(main)


def test_hints_reach_other_nodes_also_after_a_lost_connection(place, either):
    async def main():
        (writer, era), (reader, _) = await place.opened(either), await place.opened()
        changed = asyncio.Event()
        await reader.attend("a", 1, changed.set)

        async def listens():
            return await reader.read(0, []) and reader.notifies

        async def hears():
            return await listens() and await writer.append(era, 1, b"news") and changed.is_set()

        await until(listens)
        assert not changed.is_set()  # the test was a hint of its own
        await until(hears)
        await place.admin.execute(
            f"SELECT pg_terminate_backend(pid, 60000) {place.backends('query ~ $$quorate_read$$')}"
        )
        await until(listens)
        changed.clear()
        await until(hears)

    place.run(main)


def test_nothing_stays_on_the_connections_of_a_pooler(place, pooler):
    async def main():
        log = place.log(pooler)
        await log.attend("a", 1, lambda: None)
        await log.open(IDENTITY)
        await log.append((await log.read(0, [])).era, 1, b"news")
        assert not log.notifies
        other = await asyncpg.connect(pooler, statement_cache_size=0)
        place.stack.callback(other.terminate)
        for _ in range(10):
            left = await other.fetch(
                "SELECT pg_listening_channels() UNION SELECT name FROM pg_prepared_statements UNION "
                "SELECT name FROM pg_settings WHERE source = 'session' AND setting <> reset_val "
                "AND name !~ 'application_name|client_encoding|^transaction_'"
            )
            assert left == []

    place.run(main)


def test_a_sign_does_not_wait_for_an_append_or_a_silent_hint(place):
    async def main():
        log, era = await place.opened()
        await log.sign(era, 1, 1)
        pid = await place.admin.fetchval(f"SELECT pid {place.backends('query ~ $$quorate_sign$$')}")
        await until(
            lambda: place.admin.fetch(
                f"SELECT {place.backends(f'pid = {pid} AND wait_event = $$ClientRead$$')}"
            )
        )
        os.kill(pid, signal.SIGSTOP)
        place.stack.callback(os.kill, pid, signal.SIGCONT)
        await log.append(era, 1, b"its hint gets no reply")
        await place.admin.execute("BEGIN; SELECT FROM quorate_head FOR UPDATE")
        waiting = asyncio.create_task(refused(log.append(era, 1, b"late"), "blocked by a lock"))
        await asyncio.sleep(0)
        assert await log.sign(era, 1, 2)
        await waiting

    place.run(main)


def test_a_sign_and_a_read_are_one_transaction_each(place):
    async def transactions(line, call):
        """A process numbers its transactions. Now and then it runs one of its own, to refresh its caches."""
        number = (
            "SELECT split_part(virtualtransaction, '/', 2)::int FROM pg_locks WHERE pid = pg_backend_pid()"
        )
        counts = []
        for _ in range(10):
            before = (await line.fetch(number))[0][0]
            assert await call()
            counts.append((await line.fetch(number))[0][0] - before - 1)
        return min(counts)

    async def main():
        log, era = await place.opened()
        assert await transactions(log.lines.main, lambda: log.read(1, SESSIONS)) == 1
        assert await transactions(log.lines.signs, lambda: log.sign(era, 1, 1)) == 1

    place.run(main)


def test_the_cost_does_not_grow_beside_a_long_transaction(place):
    async def rows_visited():
        await until(
            lambda: place.admin.fetchval(f"SELECT count(*) = 0 {place.backends()}")
        )  # they report at their end
        return await place.admin.fetchval(
            "SELECT sum(idx_tup_read) FROM pg_stat_user_indexes WHERE schemaname = $1", place.schema
        )

    async def main():
        log, era = await place.opened()
        await place.admin.execute("ANALYZE quorate_head, quorate_log, quorate_signs")
        await (await place.connect(place.server)).execute("BEGIN; SELECT txid_current()")
        for beat in range(1, 1001):
            await log.sign(era, 1 + beat % 2, beat)
            await log.read(await log.append(era, 1, b"row"), SESSIONS)
        await log.close()
        assert await rows_visited() < 20 * 1000
        scans = "SELECT sum(seq_scan) FROM pg_stat_user_tables WHERE schemaname = $1"
        assert await place.admin.fetchval(scans, place.schema) < 20
        assert await place.admin.fetchval("SELECT pg_relation_size('quorate_head')") == 8192

    place.run(main)


def test_a_role_needs_only_the_use_of_existing_tables(place):
    async def main():
        role = place.schema
        await place.admin.execute(f"CREATE ROLE {role} LOGIN")
        log = place.log(more=f"&user={role}")
        await refused(log.open(IDENTITY), "needs CREATE", lasting=True)
        _, era = await place.opened()
        for grant in ("USAGE ON", "SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN"):
            await refused(log.open(IDENTITY), "permission", lasting=True)
            await refused(log.append(era, 1, b"row"), "permission", lasting=True)
            await place.admin.execute(f"GRANT {grant} SCHEMA {place.schema} TO {role}")
        assert await log.open(Identity(b"other", "other")) == IDENTITY
        assert await log.append(era, 1, b"row") == (await log.read(0, [])).last == 2
        assert await log.sign(era, 1, 1)

    place.run(main)


def test_a_failed_login_says_why(place, pooler):
    async def main():
        await place.admin.execute("CREATE ROLE guarded LOGIN PASSWORD 'a secret' CONNECTION LIMIT 0")
        for address, more, words, lasting in [
            (None, "&port=1&password=secret", "cannot be reached", False),
            (None, "&user=guarded&password=secret", "refused the login", True),
            (None, "&user=guarded", "refused the login", True),
            (None, "&user=guarded&password=a%20secret", "too many connections", False),
            (None, "&dbname=missing", "does not exist", True),
            (None, "&statement_timeuot=1", "statement_timeuot", True),
            (None, "", "has no store", True),
            (pooler, "&dbname=missing", "does not exist", True),
            (pooler, "&user=missing", "refused the login", True),
            (pooler, "&statement_timeout=1", "statement_timeout", True),
        ]:
            await refused(place.log(address, more).open(None), words, lasting=lasting)

    place.run(main)


def test_a_failed_statement_says_why(place):
    async def main():
        log, era = await place.opened()
        await refused(place.log(more="&default_transaction_read_only=on").sign(era, 1, 1), "is read-only")
        for action, words, in_doubt in [
            ("RAISE disk_full", "is full", False),
            ("PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(60)", "did not complete", True),
        ]:
            await place.admin.execute(
                f"CREATE OR REPLACE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {action}; END';"
                "CREATE OR REPLACE TRIGGER fail BEFORE INSERT ON quorate_log EXECUTE FUNCTION fail()"
            )
            await refused(log.append(era, 1, b"row"), words, in_doubt=in_doubt)
        await place.admin.execute("UPDATE quorate_head SET format = 2")
        await refused(log.open(IDENTITY), "format 2", lasting=True)
        await refused(log.read(0, []), "format 2", lasting=True)
        assert not await log.sign(era, 1, 1)
        await place.admin.execute("DROP TABLE quorate_head, quorate_log, quorate_signs, quorate_snapshots")
        await refused(log.read(0, []), "has lost")
        assert await log.open(IDENTITY) == IDENTITY
        await log.close()
        await refused(log.read(0, []), "closed")

    place.run(main)


def test_a_promoted_standby_refuses_the_old_era(place):
    async def main():
        log, era = await place.opened()
        address = place.stack.enter_context(servers.standby(place.server))
        await log.append(era, 1, b"lost")
        second = place.log(address)
        await refused(second.read(0, []), "read-only standby")
        both = place.log(f"{address},{place.server.partition('host=')[2]}")
        assert (await both.read(0, [])).last == 2
        await (await place.connect(address)).execute("SELECT pg_promote()")
        view = await second.read(2, [])
        assert (view.era, view.current, view.last, view.anchor) == (era, False, 1, None)
        assert await second.append(era, 1, b"late") is None
        assert not await second.sign(era, 1, 1)
        await second.begin_era(era, era + 1)
        assert await second.append(era + 1, 1, b"new") == 2

    place.run(main)


def test_a_silent_host_is_not_tried_first_again(place):
    async def main():
        silent = place.stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        silent.setblocking(False)
        log = place.log(place.server.replace("host=", f"host=127.0.0.1:{silent.getsockname()[1]},"))
        assert await log.own_host() == "127.0.0.1"
        attempt = asyncio.create_task(log.open(IDENTITY))
        place.stack.enter_context((await asyncio.get_running_loop().sock_accept(silent))[0])
        attempt.cancel()
        assert await log.open(IDENTITY) == IDENTITY
        with pytest.raises(BlockingIOError):
            silent.accept()

    place.run(main)


def test_a_hurried_write_does_not_overtake_its_warning(place, either, monkeypatch):
    monkeypatch.setattr("quorate.consensus.engines.sql.postgres_line.REPLICATION", "lock.c")

    async def main():
        log, _ = await place.opened(either)
        script = "DO $$ BEGIN SET LOCAL client_min_messages = warning; PERFORM pg_advisory_unlock(1); END $$"
        write = log.lines.main.run(lambda connection: connection.execute(script), writes=True)
        await refused(await begun_late(lambda hurry: write), "own a lock", in_doubt=True)

    place.run(main)


def test_a_write_that_a_synchronous_standby_lacks_is_never_confirmed(place):
    async def main():
        await place.opened()
        address = place.stack.enter_context(
            servers.standby(place.server, *UNFRIENDLY[1:], "--synchronous_standby_names=gone")
        )
        admin, log = await place.connect(address), place.log(address)
        await admin.execute("SELECT pg_promote(); CHECKPOINT")
        era, waiting = (await log.read(0, [])).era + 1, place.backends("wait_event = 'SyncRep'")
        for write in (lambda: log.begin_era(era - 1, era), *[lambda: log.sign(era, 1, 1)] * 2):
            await asyncio.gather(
                refused(write(), "synchronous replication", in_doubt=True),
                until(lambda: admin.fetch(f"SELECT pg_cancel_backend(pid) {waiting}")),
            )
        append = asyncio.create_task(log.append(era, 1, b"row"))
        await until(lambda: admin.fetch(f"SELECT {waiting}"))
        append.cancel()
        other = place.log(address)
        for _ in range(20):  # a cancel request would make the row visible
            assert (await other.read(0, [])).last == 1
        assert append.cancelled()

    place.run(main)


def test_another_warning_puts_no_write_in_doubt_and_is_logged_once(place, caplog):
    """The server warns of the nested BEGIN. Near a wraparound of transaction ids, it warns in every write."""
    script = "SET client_min_messages = warning; BEGIN; BEGIN; COMMIT"

    async def main():
        lines = Lines(read_url(place.server))
        place.stack.push_async_callback(lines.close)
        for _ in range(2):
            await lines.main.run(lambda connection: connection.execute(script), writes=True)

    place.run(main)
    assert caplog.text.count("there is already a transaction in progress") == 1


def test_a_statement_timeout_does_not_end_the_wait_for_a_synchronous_standby(place):
    async def main():
        _, era = await place.opened()
        address = place.stack.enter_context(servers.standby(place.server, "--synchronous_standby_names=gone"))
        admin = await place.connect(address)
        await admin.execute("SELECT pg_promote(); CHECKPOINT")
        log = place.log(address, "&statement_timeout=500&default_transaction_isolation=serializable")
        overdue = place.backends("wait_event = 'SyncRep' AND now() > query_start + '1s'")

        async def write():
            while True:
                try:
                    return await log.begin_era(era, era + 1)
                except DatabaseProblem as problem:
                    if "statement timeout" not in str(problem):  # or else the machine has stalled
                        return problem

        async def settled():
            return writing.done() or await admin.fetch(f"SELECT {overdue}")

        writing = asyncio.create_task(write())
        await until(settled)
        assert await admin.fetchval("SELECT era FROM quorate_head") == era
        await admin.execute(f"SELECT pg_cancel_backend(pid) {overdue}")
        problem = await writing
        assert problem.in_doubt
        assert "synchronous replication" in str(problem)

    place.run(main)


@pytest.mark.parametrize("setting", ["search_path", "role"])
def test_a_setting_that_another_client_of_a_pooler_leaves_does_not_move_the_tables(place, setting):
    async def main():
        name = place.schema
        await place.admin.execute(f"CREATE ROLE {name} SUPERUSER; CREATE SCHEMA {name}; CREATE SCHEMA test")
        place.stack.push_async_callback(place.admin.execute, "DROP SCHEMA test CASCADE")
        url = place.stack.enter_context(servers.pgbouncer(place.server))
        other = await asyncpg.connect(url, statement_cache_size=0)
        place.stack.callback(other.terminate)
        await other.execute(f"SET {setting} = {name}")
        log, states = PostgresLog(url), state_store(f"{url}&schema=test")
        place.stack.push_async_callback(log.close)
        place.stack.push_async_callback(states.close)
        await log.open(IDENTITY)
        await states.fences()
        tables = "SELECT schemaname, tableowner FROM pg_tables WHERE schemaname IN ('test', $1)"
        found = await place.admin.fetch(tables, name)
        assert [schema for schema, _ in found] == ["test"] * 6
        assert found.count(("test", "test")) >= 4  # those of the log

    place.run(main)


@pytest.mark.parametrize(("attempts", "answered"), [(2, 1), (2, 2), (12, 8), (12, 12)])
def test_a_login_outlives_its_statement_and_a_silent_one_delays_no_other(place, attempts, answered):
    async def copy(reader, writer):
        while data := await reader.read(65536):
            writer.write(data)

    async def main():
        _, era = await place.opened()
        arrivals, logins, sign = asyncio.Queue(), [], None
        gate = await asyncio.start_server(lambda *ends: arrivals.put_nowait(ends), "127.0.0.1", 0)
        place.stack.callback(gate.close)
        log = place.log(
            f"postgres://test@127.0.0.1:{gate.sockets[0].getsockname()[1]}/postgres?sslmode=disable"
        )
        for _ in range(attempts):
            if sign is not None:
                sign.cancel()
            sign = asyncio.create_task(log.sign(era, 1, 1))
            logins.append(await arrivals.get())
            place.stack.callback(logins[-1][1].close)
        from_node, to_node = logins.pop(answered - 1)
        folder = read_url(place.server).hosts[0].name
        from_server, to_server = await asyncio.open_unix_connection(f"{folder}/.s.PGSQL.5432")
        place.stack.callback(to_server.close)
        copies = [
            asyncio.create_task(copy(*ends)) for ends in [(from_node, to_server), (from_server, to_node)]
        ]
        for task in copies:
            place.stack.callback(task.cancel)
        await asyncio.wait([sign, *copies], return_when=asyncio.FIRST_COMPLETED)
        assert sign.result()
        async with asyncio.timeout(50):  # the other logins end before their own limit
            for reader, _ in logins:
                await reader.read()

    place.run(main)


def test_a_dump_that_is_restored_into_the_same_server_ends_the_era(place):
    async def main():
        log, era = await place.opened()
        dump = place.stack.enter_context(servers.folder()) / "dump"
        await log.append(era, 1, b"kept")
        servers.run_postgres_program("pg_dump", "-d", place.server, "-n", place.schema, "-Fc", "-f", dump)
        await log.append(era, 1, b"lost")
        await place.admin.execute(f"ALTER SCHEMA {place.schema} RENAME TO old_{place.schema}")
        for section in ("pre-data", "data", "post-data"):
            await refused(log.read(0, []), "[Rr]estore")
            servers.run_postgres_program("pg_restore", "-d", place.server, "--section", section, dump)
        view = await log.read(1, [])
        assert (view.current, view.rows) == (False, [Row(2, era, 1, b"kept")])
        assert await log.append(era, 1, b"late") is None
        assert (await place.log(more=f"&schema=old_{place.schema}").read(0, [])).last == 3

    place.run(main)


def with_tls(place):
    """Returns the address, the options and the certificate for a standby."""
    folder = Path(read_url(place.server).hosts[0].name)
    key, certificate, (port,) = folder / "key", folder / "certificate", free_ports(1)
    request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=db -addext subjectAltName=IP:127.0.0.1"
    servers.run_postgres_program("openssl", *request.split(), "-keyout", key, "-out", certificate)
    tls = (
        "--ssl=on",
        f"--ssl_key_file={key}",
        f"--ssl_cert_file={certificate}",
        "-h",
        "127.0.0.1",
        f"--port={port}",
    )
    return f"postgres://test@127.0.0.1:{port}/postgres?sslmode=require", tls, certificate


def test_a_busy_loop_logs_in_within_a_few_turns(place, monkeypatch, caplog):
    """The clock stands still in each hurry, so that waits for the server, however slow it is."""
    monkeypatch.setattr("quorate.core.host.hurry.ROUNDS", 60_000)
    monkeypatch.setattr("quorate.consensus.engines.sql.postgres_line.NEXT_LOGIN_S", 60)
    address, tls, _ = with_tls(place)

    async def turns_once_connected(line):
        clock, hurries, turns = JumpingClock(), [], 0
        clock.is_real = False  # so it has a pace of its own

        def work(hurry):
            hurries.append(hurry)
            return line.fetch("SELECT")

        task = await begun_late(work, clock)
        while not task.done():
            turns += bool(turns or hurries[0].awaited) and not line.connected
            clock.now += 1
            await asyncio.sleep(0)
        assert await task and not hurries[0].awaited
        return turns

    async def main():
        place.stack.enter_context(servers.standby(place.server, *tls))
        assert 0 < await turns_once_connected(place.log(address).lines.signs) <= 5

    place.run(main)
    assert "Exception in callback" not in caplog.text


def test_a_demand_for_channel_binding_verifies_the_certificate(place, monkeypatch):
    address, tls, certificate = with_tls(place)
    folder = certificate.parent

    async def main():
        await place.opened()
        place.stack.enter_context(servers.standby(place.server, *tls))
        assert await place.log(address).open(None) == IDENTITY
        bound = "&channel_binding=require"
        await refused(place.log(address, bound).open(None), "certificate", lasting=True)
        await refused(
            place.log(address, f"&sslmode=verify-ca&sslrootcert={folder}/missing").open(None),
            "sslrootcert",
            lasting=True,
        )
        assert await place.log(address, f"{bound}&sslrootcert={certificate}").open(None) == IDENTITY
        monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
        for more in (bound, "&sslrootcert=system"):
            assert await place.log(address, more).open(None) == IDENTITY

    place.run(main)


def test_renewed_certificates_are_read_beside_the_roots_of_the_system(place, monkeypatch, tmp_path):
    address, tls, certificate = with_tls(place)
    roots = tmp_path / "roots"
    roots.touch()
    monkeypatch.setenv("SSL_CERT_FILE", str(roots))

    async def main():
        await place.opened()
        place.stack.enter_context(servers.standby(place.server, *tls))
        connector = Connector(read_url(f"{address}&sslrootcert=system"))
        with pytest.raises(ssl.SSLCertVerificationError):
            await connector.connect()
        roots.write_bytes(certificate.read_bytes())
        await (await connector.connect()).close()

    place.run(main)


def test_a_dump_of_format_1_opens(place, pooler):
    async def main():
        await place.admin.execute(FORMAT_1.read_text())
        async with Node(
            store=f"{pooler}&schema=format_1", exports=[Ledger], topology="none", tune_gc=False
        ) as node:

            async def accounts():
                with suppress(QuorateError):  # a stall can cost the node its session
                    await node.ready(timeout_s=60)
                    return await (await node.singleton(Name(Ledger, "main"))).call(Ledger.read)

            assert await until(accounts) == {"a": 0, "b": 100, "c": 1}

    place.run(main)


FORKS = """
import asyncio, os, sys
from quorate.consensus.engines.sql.postgres import PostgresLog

async def main():
    log = PostgresLog(sys.argv[1])
    await log.sign((await log.read(0, [])).era, 1, 1)
    if not os.fork():
        os.read(0, 1)
    os._exit(0)

asyncio.run(main())
"""


def test_a_forked_child_keeps_no_connection(place):
    async def main():
        log, _ = await place.opened()
        await log.close()
        parent = await asyncio.to_thread(
            subprocess.Popen, [sys.executable, "-c", FORKS, log.url], stdin=subprocess.PIPE
        )
        with parent:
            assert parent.wait() == 0
            await until(lambda: place.admin.fetchval(f"SELECT count(*) = 0 {place.backends()}"))

    place.run(main)


@pytest.mark.nightly
def test_both_logins_are_done_before_the_first_session(place):
    async def main():
        log, _ = await place.opened()
        await log.attend("a", 1, lambda: None)
        assert await place.admin.fetchval(f"SELECT count(*) {place.backends()}") == 2

    place.run(main)
