"""A URL in `states` leads to the tables of release 9c7a5bea, which passed it to asyncpg and named no schema."""

import inspect
import signal
import uuid
from contextlib import contextmanager, suppress
from urllib.parse import parse_qs, quote, urlsplit

import asyncpg
import pytest

from quorate.consensus.engines.sql.port import DatabaseProblem, Identity
from quorate.consensus.engines.sql.postgres import PostgresLog
from quorate.durable.stores.address import state_store
from quorate.durable.stores.checked import LOWEST
from tests import servers
from tests.support import run

pytestmark = pytest.mark.long

FENCE = LOWEST
RELEASED_TABLES = """
CREATE TABLE quorate_fences (owner bytea NOT NULL, fence text COLLATE "C" NOT NULL);
CREATE UNIQUE INDEX quorate_fences_index ON quorate_fences (sha256(owner));
CREATE TABLE quorate_parts (owner bytea NOT NULL, key bytea NOT NULL, part bytea NOT NULL, value bytea NOT NULL);
CREATE UNIQUE INDEX quorate_parts_index ON quorate_parts (sha256(owner), sha256(key), sha256(part));
"""


@pytest.fixture(scope="module")
def server():
    with servers.folder() as sockets, servers.postgres(sockets) as address:
        yield address


@pytest.fixture
def name():
    return f"s{uuid.uuid4().hex}"


def sockets_of(url):
    return parse_qs(urlsplit(url).query)["host"][0]


def execute(url, *scripts):
    async def main():
        connection = await asyncpg.connect(url, statement_cache_size=0)
        try:
            for script in scripts:
                await connection.execute(script)
        finally:
            await connection.close()

    run(main())


def fences(url):
    async def main():
        states = state_store(url)
        try:
            await states.delete(b"new", FENCE)
            return await states.fences()
        finally:
            await states.close()

    return run(main())


def assert_opens_what_the_release_stored(url):
    execute(url, RELEASED_TABLES, f"INSERT INTO quorate_fences VALUES ('old', '{FENCE.text()}')")
    assert fences(url) == {b"old": FENCE, b"new": FENCE}


@contextmanager
def pooler(server, database, connect_query):
    with servers.folder() as sockets:
        (sockets / "users").write_text('"test" ""\n')
        (sockets / "pgbouncer.ini").write_text(
            f"[databases]\npostgres = host={sockets_of(server)} dbname={database} connect_query='{connect_query}'\n"
            f"[pgbouncer]\nunix_socket_dir = {sockets}\nlisten_port = 5432\n"
            f"auth_type = trust\nauth_file = {sockets}/users\npool_mode = transaction\n"
        )
        command = [servers.program("pgbouncer"), sockets / "pgbouncer.ini"]
        with servers.serving(command, "process up", servers.POSTGRES_USER, signal.SIGKILL):
            yield f"postgresql://test@/postgres?host={sockets}"


@pytest.fixture(params=["search_path", "role"])
def pooled(request, server, name):
    """The URL of a pooler whose `connect_query` leads to the schema `name`, in a new database."""
    execute(server, f"CREATE ROLE {name}", f"CREATE DATABASE {name}")
    execute(server.replace("/postgres?", f"/{name}?"), f"CREATE SCHEMA AUTHORIZATION {name}")
    with pooler(server, name, f"SET {request.param} = {name}") as url:
        yield url


def test_a_connect_query_leads_to_the_stored_states(server, name, pooled):
    execute(server.replace("/postgres?", f"/{name}?"), RELEASED_TABLES)  # of another application
    assert_opens_what_the_release_stored(pooled)


def test_a_connect_query_chooses_the_schema_and_the_owner_of_new_tables(pooled, name):
    fences(pooled)
    execute(pooled, f"ALTER TABLE {name}.quorate_parts ADD only_the_owner_may integer")


def test_the_log_warns_that_it_does_not_follow_a_connect_query(pooled, name, caplog):
    async def main():
        log = PostgresLog(pooled)
        try:
            with suppress(DatabaseProblem):  # the role may not read the tables
                await log.open(Identity(b"cluster", "a cookie for tests"))
        finally:
            await log.close()

    run(main())
    assert f"schema={name}" in caplog.text


@pytest.mark.parametrize(
    "url",
    [
        "test:secret@{host}/{name}@a:b",
        "test:secret@{host}/{name}@a/b",
        "{host}:5432/{name}@a?user=test&password=secret",
    ],
)
def test_a_database_may_have_an_at_sign_in_its_name(server, name, url):
    url = "postgresql://" + url.format(host=quote(sockets_of(server), safe=""), name=name)
    execute(server, f'CREATE DATABASE "{urlsplit(url).path[1:]}"')
    assert_opens_what_the_release_stored(url)


def test_a_fragment_may_have_an_at_sign(server, name, monkeypatch):
    execute(server, f"CREATE DATABASE {name}")
    monkeypatch.setenv("PGDATABASE", name)
    host = quote(sockets_of(server), safe="")
    assert_opens_what_the_release_stored(f"postgresql://test:secret@{host}#main@%2Fnowhere")


def test_an_error_shows_nothing_that_may_be_part_of_a_password(server):
    with pytest.raises(ConnectionError, match=r"does not exist.*%40") as raised:
        fences(f"postgresql://test:a@{quote(sockets_of(server), safe='')}/secret@db/app")
    assert "secret" not in str(raised.value)


@pytest.mark.skipif(
    "service" not in inspect.signature(asyncpg.connect).parameters, reason="asyncpg is too old"
)
@pytest.mark.parametrize(
    ("url", "port"), [("{quoted}?service=app", 1), ("?host={host}&service=app", 1), ("?service=app", 5432)]
)
def test_a_host_in_the_url_settles_the_port_before_a_service_does(
    server, name, url, port, tmp_path, monkeypatch
):
    execute(server, f"CREATE DATABASE {name}")
    host = sockets_of(server)
    (tmp_path / "services").write_text(f"[app]\nhost={host}\nport={port}\nuser=test\ndbname={name}\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    assert_opens_what_the_release_stored("postgresql://" + url.format(host=host, quoted=quote(host, safe="")))


def test_each_host_has_its_port_in_pgport(server, name, monkeypatch):
    execute(server, f"CREATE DATABASE {name}")
    monkeypatch.setenv("PGPORT", "1,5432")
    host = sockets_of(server)
    assert_opens_what_the_release_stored(f"postgresql://test@/{name}?host={host},{host}")
