"""The ORM works again after PostgreSQL has ended its connections."""

import subprocess
from urllib.parse import parse_qs, urlsplit

import pytest

from tests import servers
from tests.quorate.test_launchers import running

from .project import SET_UP, output_of, write
from .test_isolation import TESTS

pytestmark = pytest.mark.long

JOBS = """
import asyncio, os, time
from asgiref.sync import sync_to_async
from django.db import Error, connection, transaction
import quorate
from quorate.django import cluster
from .entities import say

def backend(who):
    with connection.cursor() as cursor:
        cursor.execute("SET application_name = 'orm'")
        say(who, "has", connection.connection.info.backend_pid)

def patiently(who):
    try:
        backend(who)
    except Error:
        pass

from dataclasses import dataclass

@dataclass
class Nothing: ...

class Row(quorate.Durable[Nothing], name="row"):
    async def method(self):
        await sync_to_async(patiently)("method")
        await self.set_reminder(self.remind, after_s=0)

    async def remind(self):
        await asyncio.to_thread(patiently, "reminder")

@quorate.every(0.2)
async def job():
    await sync_to_async(transaction.atomic(backend))("job")

@quorate.only_one("loop")
async def loop(own):
    while True:
        await asyncio.get_running_loop().run_in_executor(None, patiently, "loop")
        await cluster.entity(Row, 1).within(60).acall(Row.method)
        await asyncio.sleep(0.2)

@quorate.only_one("blocking")
def blocking(own):
    while True:
        patiently("blocking")
        time.sleep(0.2)

async def work():
    await sync_to_async(patiently)("work")

@quorate.every(0.2)
async def submit():
    await cluster.node.pool(pool).run(work)

pool = quorate.Pool("p", quorate.pools.Subprocess("quorate.django:cluster", directory=os.getcwd()), idle_s=1)
exports = [work]
"""
USERS = ("method", "reminder", "job", "loop", "blocking", "work")
IDLE = """
import time
from contextlib import suppress
import quorate
from asgiref.sync import sync_to_async
from django.db import Error, connection, transaction
from django.db.backends.signals import connection_created
from django.dispatch import receiver
from quorate.core.host.orm import IDLE_S

def ask(statement, *values):
    with connection.cursor() as cursor:
        cursor.execute(statement, values)
        return cursor.fetchone()[0]

def drop():
    backend, other = ask("SELECT pg_backend_pid()"), connection.copy()
    with other.cursor() as cursor:
        cursor.execute("SELECT pg_terminate_backend(%s, 60000)", [backend])
    other.close()
    time.sleep(IDLE_S)

def works():
    try:
        return ask("SHOW application_name") == "set up"
    except Error:
        return False

def do(statement):
    with suppress(Error), connection.cursor() as cursor:
        cursor.execute(statement)
        return True
    return False

@receiver(connection_created)
def set_up(connection, **_):
    connection.cursor().execute("SET application_name = 'set up'")

def begins(): return [works()]
def midway(): return [works(), drop(), works(), works()]
def atomic():
    with suppress(Error), transaction.atomic():
        found = [drop(), works(), works()]
    return [*found, works()]
def savepoint(): return [do(one) for one in ("BEGIN", "SAVEPOINT s", "nonsense", "ROLLBACK TO s", "COMMIT")]
def raw(): return [do("BEGIN"), drop(), works(), works(), do("COMMIT")]
def half():
    with connection.cursor() as cursor:
        cursor.execute("BEGIN")
        with suppress(Error):
            cursor.execute("SELECT pg_terminate_backend(pg_backend_pid())")
    return [works(), do("COMMIT"), works()]
def retried(): return [do("BEGIN"), drop(), works(), do("ROLLBACK TO s"), works(), do("rollback"), works()]
def manual():
    transaction.set_autocommit(False)
    found = [drop(), works(), works()]
    transaction.rollback()
    found += [works(), transaction.get_autocommit(), drop(), works(), works()]
    try:
        transaction.commit()
    except Error:
        found.append("refused")
    transaction.set_autocommit(True)
    return [*found, works()]
def left_manual(): return [transaction.set_autocommit(False), drop(), works()]
def restored(): return [works(), transaction.get_autocommit()]

class Teller(quorate.Singleton[None]):
    async def tell(self, name):
        return await sync_to_async(globals()[name])()

with quorate.start(exports=[Teller], store="memory", preset="wan") as cluster:
    for name in ("drop", "begins", "midway", "atomic", "savepoint", "raw", "begins", "half", "retried", "manual", "left_manual", "restored"):
        print(name, cluster.entity(Teller, 1).within(60).call(Teller.tell, name))
    print("others", midway())
"""


@pytest.fixture(scope="module")
def server():
    with servers.folder() as folder, servers.postgres(folder) as address:
        yield address


def settings_for(server, **more):
    host = parse_qs(urlsplit(server).query)["host"][0]
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "test", "HOST": host}
    return f"DATABASES = {{'default': {database | more}}}\n"


def psql(server, statement):
    command = [servers.program("psql"), server, "-Atc", statement]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.split()


@pytest.mark.nightly
def test_all_kinds_of_code_get_a_new_connection(tmp_path, server):
    psql(server, "CREATE ROLE owner; CREATE SCHEMA app AUTHORIZATION owner")
    options = {"options": "-c search_path=app", "assume_role": "owner"}
    write(tmp_path, {"shop/jobs.py": JOBS}, settings_for(server, OPTIONS=options))
    with running("python manage.py quorate worker", tmp_path) as worker:
        for who in USERS:
            worker.says(f"{who} has")
        ended = psql(
            server,
            "SELECT pid FROM pg_stat_activity WHERE CASE WHEN application_name = 'orm' THEN pg_terminate_backend(pid, 60000) END",
        )
        for who in USERS:
            assert set(worker.says(rf"{who} has (\d+)")) & set(ended)
            worker.until(lambda who=who: worker.says(rf"{who} has (\d+)")[-1] not in ended)
        worker.terminate()
    owners = "SELECT DISTINCT schemaname || '/' || tableowner FROM pg_tables WHERE tablename LIKE 'quorate%'"
    assert psql(server, owners) == ["app/owner"]


def test_a_connection_is_replaced_when_a_message_begins_or_after_an_error_but_not_in_a_transaction(
    tmp_path, server
):
    write(tmp_path, {"script.py": SET_UP + IDLE}, settings_for(server) + "INSTALLED_APPS = []")
    output = output_of("python script.py", tmp_path)
    assert [line for line in output.splitlines() if line.endswith("]")] == [
        "begins [True]",
        "midway [True, None, False, True]",
        "atomic [None, False, False, True]",
        "savepoint [True, True, False, True, True]",
        "raw [True, None, False, False, False]",
        "begins [True]",
        "half [False, False, True]",
        "retried [True, None, False, False, False, True, True]",
        "manual [None, False, False, True, False, None, False, False, 'refused', True]",
        "left_manual [None, None, False]",
        "restored [True, True]",
        "others [True, None, False, False]",
    ]
    assert "was dropped, so a new one is opened" in output


def test_the_tests_of_a_project_leave_no_connection_to_their_database(tmp_path, server):
    write(tmp_path, {"shop/tests.py": TESTS}, settings_for(server))
    assert "Ran 7 tests" in output_of("python manage.py test", tmp_path)


def test_a_node_may_start_while_a_simple_test_case_forbids_connections(tmp_path):
    tests = """
from django.test import SimpleTestCase
from quorate.django import cluster

class Tests(SimpleTestCase):
    def test(self):
        assert cluster.node is not None
"""
    write(tmp_path, {"shop/tests.py": tests}, "")
    assert "Ran 1 test" in output_of("python manage.py test", tmp_path)


POOLED = """
import asyncio, threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
import quorate
from asgiref.sync import sync_to_async
from django.db import connection

together = threading.Barrier(4)

def do(statement):
    with connection.cursor() as cursor:
        cursor.execute(statement)
        return cursor.description and cursor.fetchone()[0]

def query(): return do("SELECT 1")
def error(): return do("nonsense")
def begin(): return do("BEGIN")
def commit(): return do("COMMIT")
def stream():
    connection.rows = connection.chunked_cursor()
    connection.rows.execute("SELECT 1")
def finish():
    with connection.rows as rows:
        return rows.fetchone()[0]

class Report(quorate.Singleton[None]):
    async def make(self, name, threads=ThreadPoolExecutor(4)):
        def work():
            together.wait(60)
            return globals()[name]()
        run = asyncio.to_thread if name == "query" else partial(asyncio.get_running_loop().run_in_executor, threads)
        results = await asyncio.gather(*(run(work) for _ in range(4)), return_exceptions=True)
        return sum(isinstance(one, Exception) for one in results)

    async def lock(self):
        await sync_to_async(do)("SELECT pg_advisory_lock(1)")
        return [await sync_to_async(do)("SELECT pg_advisory_unlock(1)")]

def make(name):
    errors = report.call(Report.make, name)
    for thread in threading.enumerate():
        if thread.name == "quorate-django-pool":
            thread.join(60)
    return [errors, connection.pool.get_stats()["pool_available"]]

connection.pool.open(wait=True, timeout=60)
with quorate.start(exports=[Report], store="memory", preset="wan") as cluster:
    report = cluster.entity(Report, 1).within(60)
    assert make("query") == [0, 4]
    for name in ("error", "begin", "commit", "stream", "finish"):
        print(name, make(name))
    print("lock", report.call(Report.lock))
connection.close_pool()
"""


def test_a_thread_returns_its_connection_to_the_pool_unless_code_counts_on_it(tmp_path, server):
    pytest.importorskip("psycopg_pool")
    settings = settings_for(server, OPTIONS={"pool": True}) + "INSTALLED_APPS = []"
    write(tmp_path, {"script.py": SET_UP + POOLED}, settings)
    assert [line for line in output_of("python script.py", tmp_path).splitlines() if line.endswith("]")] == [
        "error [4, 4]",
        "begin [0, 0]",
        "commit [0, 4]",
        "stream [0, 0]",
        "finish [0, 4]",
        "lock [True]",
    ]


BORROWED = (
    POOLED.partition("class Report")[0]
    + """
def site():
    taken = [connection.pool.getconn(60) for _ in range(4)]
    for one in taken:
        connection.pool.putconn(one)

async def ask(statement):
    with ThreadPoolExecutor(2) as new:
        return await asyncio.get_running_loop().run_in_executor(new, do, statement)

async def four():
    await asyncio.gather(*(asyncio.to_thread(lambda: (together.wait(60), query())) for _ in range(4)))

class Server(quorate.GenServer):
    async def work(self):
        await ask("SET application_name = 'kept'")
        assert await ask("SHOW application_name") == "kept"
        await ask("SELECT pg_advisory_lock(2)")
        await asyncio.gather(*(ask("SELECT pg_sleep(0.02)") for _ in range(12)))
        assert await ask("SELECT pg_advisory_unlock(2)")
        await four()
        await asyncio.to_thread(site)
        await four()

    async def ask(self, statement):
        return await ask(statement)

async def main():
    async with quorate.Node(store="memory", preset="wan") as node:
        server = (await node.start(Server)).within(60)
        await server.call(Server.work)
        await asyncio.to_thread(site)
        await server.call(Server.ask, "SELECT pg_advisory_lock(2), pg_advisory_lock(3)")
        assert await server.call(Server.ask, "SELECT pg_advisory_unlock(2)")

asyncio.run(main())
site()
with connection.Database.connect(**connection.get_connection_params()) as other:
    other.execute("SET lock_timeout = '60s'; SELECT pg_advisory_lock(3)")
connection.close_pool()
print("all is free")
"""
)


def test_a_process_keeps_its_session_between_threads_and_does_not_starve_the_site(tmp_path, server):
    pytest.importorskip("psycopg_pool")
    settings = settings_for(server, OPTIONS={"pool": True}) + "INSTALLED_APPS = []"
    write(tmp_path, {"script.py": SET_UP + BORROWED}, settings)
    assert "all is free" in output_of("python script.py", tmp_path)
