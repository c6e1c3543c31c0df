"""The URLs of state stores, as hosting services, other libraries and env files have them."""

import asyncio
import sqlite3
import traceback
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate import ConfigError, Fence, Node
from quorate.consensus.engines.sql.address import database_at
from quorate.consensus.engines.sql.sqlite_connection import SqliteConnection
from quorate.consensus.engines.sql.sqlite_url import sqlite_url
from quorate.durable import state_store
from quorate.durable.stores.redis import RedisStates
from quorate.durable.stores.redis_url import client_url
from quorate.durable.stores.sqlite import SqliteStates
from tests import servers
from tests.core.links.support import free_port
from tests.support import run

FENCE = Fence(0, 1, 1)


async def use(store, value=None):
    """Returns the one state, after it has stored `value`."""
    try:
        if value is not None:
            await store.save(b"o", b"", FENCE, {})
            await store.save(b"o", b"", FENCE, {b"part": value})
        return (await store.load(b"o", b"")).get(b"part")
    finally:
        await store.close()


def cured(url):
    """The state store, by the URL that a refusal of its relative path gives."""
    try:
        return state_store(url)
    except ConfigError as error:
        return state_store(str(error).partition("which here is ")[2])


@pytest.fixture
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    return tmp_path


@pytest.mark.parametrize(
    "url",
    [
        "sqlite://s.db\r",
        " sqlite:// s.db ",
        '"sqlite://s.db"\r\n',
        "SQLite://s.db",
        "sqlite://~/s.db",
        "sqlite:///~/s.db",
        "sqlite://s.db?mode=rwc",
        "sqlite://s.db?timeout=20&check_same_thread=false",
        "sqlite:///./s.db",
        "sqlite+aiosqlite:///s.db",
        "sqlite+aiosqlite:///{here}/s.db",
        "sqlite:///{here}/s.db",
        "sqlite://{here}/s.db",
        "sqlite://file:{here}/s.db?cache=shared",
        "sqlite://file://{here}/s.db",
        "sqlite://file://localhost{here}/s%2Edb",
        "sqlite://file:s.db",
        "sqlite://s%2Edb",
        "sqlite://s.db  # why here? See docs/stores.md",
        "sqlite://s.db?mode=rwc #local",
    ],
)
def test_both_stores_find_the_file_that_was_meant(url, here):
    url = url.format(here=here)
    assert database_at(url).where == f"sqlite://{here.resolve()}/s.db"
    run(use(cured(url), b"1"))
    assert [path.name for path in here.iterdir()] == ["s.db"]


@pytest.mark.parametrize("reader", [database_at, state_store])
@pytest.mark.parametrize("query", ["mode=ro", "mode=memory", "_auth_pass=secret"])
def test_a_parameter_that_sqlite_would_need_is_named(reader, query):
    with pytest.raises(ConfigError, match=query.partition("=")[0]) as raised:
        reader(f"sqlite://s.db?{query}")
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize("reader", [database_at, state_store])
def test_a_file_in_the_root_folder_needs_four_slashes(reader):
    with pytest.raises(ConfigError, match=r"three slashes.*write sqlite:////s\.db"):
        reader("sqlite:///s.db")
    assert reader(sqlite_url(Path("/s.db"), "store")).where == "sqlite:///s.db"


def test_states_on_a_network_file_system_are_refused(tmp_path, monkeypatch):
    mounts = [SimpleNamespace(mountpoint=str(tmp_path), fstype="nfs4")]
    monkeypatch.setattr(psutil, "disk_partitions", lambda **_: mounts)

    async def main():
        with pytest.raises(ConfigError, match="network file system"):
            async with Node(store="memory", states=tmp_path / "s.db") as node:
                await node.ready()

    run(main())


@pytest.mark.parametrize("reader", [database_at, cured])
@pytest.mark.parametrize(
    ("written", "meant"), [("a%20b.db", "a b.db"), ("s.db # local", "s.db"), ("a%20b/s.db", "a b/s.db")]
)
def test_a_file_or_folder_with_the_name_as_it_is_written_comes_first(reader, written, meant, here):
    assert reader(f"sqlite://{written}").where == f"sqlite://{here.resolve()}/{meant}"
    Path(written).parent.mkdir() if "/" in written else Path(written).touch()
    assert reader(f"sqlite://{written}").where == f"sqlite://{here.resolve()}/{written}"


@pytest.mark.parametrize("name", ["s.db\r", " s.db", "s.db ", "~/s.db", "s.db?mode=rwc", "s.db?mode=ro"])
def test_a_file_with_the_odd_name_of_the_release_keeps_its_states(name, here, caplog):
    Path(name).parent.mkdir(exist_ok=True)
    run(use(SqliteStates(name), b"kept"))
    assert run(use(cured(f"sqlite://{name}"))) == b"kept"
    assert not (here / "s.db").exists()
    assert (repr(name) in caplog.text) == ("=ro" not in name)


def test_a_plain_name_gives_no_warning_and_states_may_still_be_in_memory(here, caplog):
    for url in ("sqlite://s.db", "sqlite://s.db", "sqlite://:memory:"):
        assert run(use(cured(url), b"1")) == b"1"
    assert not caplog.text and [path.name for path in here.iterdir()] == ["s.db"]


@pytest.mark.parametrize("pragma", ["fullfsync", "checkpoint_fullfsync"])
def test_sqlite_is_asked_for_the_full_sync_of_macos(pragma, tmp_path):
    async def main():
        database = SqliteConnection(tmp_path / "s.db", synced=True)
        try:
            return await database.run(lambda connection: connection.execute(f"PRAGMA {pragma}").fetchall())
        finally:
            await database.close()

    sqlite3.connect(tmp_path / "s.db").close()
    assert run(main()) == [(1,)]


@pytest.mark.parametrize(
    ("url", "translated"),
    [
        ("valkeys://default:secret@db:25061", "rediss://default:secret@db:25061?"),
        (
            "rediss://:secret@db:6380/0?ssl_cert_reqs=CERT_NONE",
            "rediss://:secret@db:6380/0?ssl_cert_reqs=none",
        ),
        ("rediss://db?ssl_cert_reqs=required", "rediss://db?ssl_cert_reqs=required"),
        (
            "rediss://db?ssl_cert_reqs=0&ssl_check_hostname=false",
            "rediss://db?ssl_cert_reqs=none&ssl_check_hostname=false",
        ),
        ("redis://db?ssl=True&family=0", "rediss://db?"),
        ("redis://:se@cret@[::1]/1?db=2&db=3&protocol=", "redis://:se@cret@[::1]/1?db=2"),
        ("redis+socket:///run/r@1.sock?virtual_host=2", "unix:///run/r@1.sock?db=2"),
    ],
)
def test_the_redis_urls_of_others_are_translated(url, translated):
    assert client_url(url, lambda url: None) == translated
    assert state_store(url).name == "redis"


@pytest.mark.parametrize(
    "rest",
    [
        "redis://db?pasword=secret",
        "redis://db?db=secret",
        "redis://db?socket_timeout=secret",
        "redis://db?protocol=7",
        "redis://db?retry=secret",
        "redis://db?ssl_cert_reqs=none",
        "rediss://db?ssl=false",
        "rediss://db?ssl_cert_reqs=secret",
        "rediss://db?ssl_ca_certs=/secret",
        "unix:///r.sock?socket_keepalive=true",
    ],
)
def test_a_bad_parameter_of_redis_is_named_without_its_value(rest):
    url = rest.replace("://", "://:secret@")
    with pytest.raises(ConfigError, match=rest.partition("?")[2].partition("=")[0]) as raised:
        state_store(url)
    assert "secret" not in "".join(traceback.format_exception(raised.value))


@pytest.mark.parametrize(
    "url",
    ["http://db", "redis://db:port", "redis://db?db=x", "rediss://db?ssl=false", "redis://db?durable=x"],
)
def test_a_bad_redis_url_is_also_a_value_error(url):
    with pytest.raises(ValueError, match="Redis URL") as raised:
        RedisStates(url)
    assert isinstance(raised.value, ConfigError)


@given(st.text("/?@#:%[]&1", max_size=4), st.sampled_from(["", "=", "=1", "/", "?", "@", "#"]))
def test_a_redis_password_that_is_not_encoded_is_never_shown_or_taken_for_a_host(before, after):
    try:
        shown = client_url(f"redis://ann:{before}secret{after}@db/0", lambda url: None).rpartition("@")[2]
    except ConfigError as error:
        assert "secret" not in str(error)
    else:
        assert shown == "db/0?"


def test_the_redis_urls_of_others_reach_the_same_states(tmp_path):
    port = free_port()
    with servers.folder() as folder:
        socket = folder / "r.sock"
        urls = [
            f"valkey://:s%2Fcret@127.0.0.1:{port}/2\r",
            f"REDIS://default:s%2Fcret@127.0.0.1:{port}/2?decode_responses=True&encoding=latin-1",
            f"redis://127.0.0.1:{port}?db=2&password=s/cret&protocol=3&socket_timeout=30&pool_size=5",
            f"unix://:s%2Fcret@{socket}?db=2",
            f"redis+socket://:s%2Fcret@{socket}?virtual_host=2",
        ]

        async def main():
            await use(state_store(urls[0]), b"\xff")
            return await asyncio.gather(*(use(state_store(url)) for url in urls))

        with servers.redis(tmp_path, port, "--unixsocket", socket, "--requirepass", "s/cret"):
            assert run(main()) == [b"\xff"] * len(urls)


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://ann:secret@ep-a-1-pooler.aws.neon.example/app?sslmode=require&channel_binding=require",
        "postgres://ann:secret@ep-a-1.aws.neon.example/app?sslmode=require&options=endpoint%3Dep-a-1&connect_timeout=15",
        "postgres://postgres.ref:secret@pooler.supabase.example:6543/app?pgbouncer=true&connection_limit=1",
        "postgres://postgres.ref:secret@pooler.supabase.example:6543/app?workaround=supabase-pooler.vercel",
        "postgres://u1:secret@ec2-1.heroku.example:5432/app\r",
        "'postgresql://ann:secret@db.rds.example/app?sslmode=verify-full&sslrootcert=global-bundle.pem&keepalives=1'",
        "postgresql+asyncpg://ann:secret@db.example/app?ssl=require&prepared_statement_cache_size=0",
    ],
)
def test_both_stores_accept_the_postgres_urls_of_hosting_services(url):
    where = database_at(url).where
    assert where.endswith("/app") and ".example" in where and "secret" not in where
    assert state_store(url).name == "postgres"
