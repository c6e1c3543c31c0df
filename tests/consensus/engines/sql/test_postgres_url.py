"""The URLs of PostgreSQL, for the log and for states. Nothing here connects."""

import traceback
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate import ConfigError
from quorate.consensus.engines.sql.postgres import PostgresLog
from quorate.consensus.engines.sql.postgres_url import read_url
from quorate.durable.stores.address import state_store

BASE = "postgresql://ann:secret@/app"


@pytest.mark.parametrize(
    ("url", "where"),
    [
        ("postgres://ann:secret@db:6543/app?pgbouncer=true&supa=base-pooler.x", "ann@db:6543/app"),
        ("postgresql+asyncpg://ann:se@cr#et@db/app?ssl=require", "ann@db/app"),
        ("postgresql+psycopg2://ann@/app?host=a:1&host=b:2", "ann@a:1,b:2/app"),
        ("jdbc:postgresql://db/app?user=ann&password=secret&currentSchema=x", "ann@db/app?schema=x"),
        ("postgresql://[::1]:1,b:2/app\n", "[::1]:1,b:2/app"),
        ("postgresql:///app?host=/cloudsql/a:b:c", "%2Fcloudsql%2Fa:b:c/app"),
        ("postgresql://%2Frun:5433/app", "%2Frun:5433/app"),
        ("postgresql://", "/"),
    ],
)
def test_the_forms_of_other_libraries_are_read(url, where):
    assert PostgresLog(url).where == f"postgresql://{where}"
    assert "secret" not in repr(read_url(url))
    assert state_store(url).name == "postgres"


@pytest.mark.parametrize(
    ("query", "schemas", "options"),
    [
        ("schema=My App", ("My App",), None),
        ('search_path=One, "Two,""2"', ("one", 'Two,"2'), None),
        ("options=-c%20search_path%3Da,b", ("a", "b"), None),
        ("options=--search_path=a,\\ b endpoint=e", ("a", "b"), "endpoint=e"),
        ("search_path=a#main", ("a",), None),
        (f"search_path=ÄB,{'x' * 64}", ("Äb", "x" * 63), None),
        ("options=-csearch_path=a&schema=b", ("b",), None),
    ],
)
def test_the_schema_is_taken_out_of_the_login(query, schemas, options):
    url = read_url(f"{BASE}?{query}")
    assert (url.schemas, url.parameters.get("options")) == (schemas, options)
    assert "search_path" not in url.dsn


@pytest.mark.parametrize(
    ("rest", "where", "ignored"),
    [
        ("ann@db/app?dbname=other", "ann@db/app", "dbname"),
        ("ann@db/app?database=other", "ann@db/app", "database"),
        ("ann@db?dbname=app&database=other", "ann@db/app", "database"),
        ("ann@db/?dbname=other", "ann@db/", "dbname"),
        ("ann@db/app?user=other", "ann@db/app", "user"),
        ("ann:secret@db/app?password=secret2", "ann@db/app", "password"),
        ("db/app?port=6432", "db/app", "port"),
        ("db/app?host=/run", "db/app", "host"),
        ("/app?host=a&host=b", "b/app", "host"),
        ("/app?host=a:1&port=2", "a:2/app", None),
        ("%2Fa:1,%2Fb:2/app", "%2Fa:1,%2Fb:2/app", None),
        ("ann@db/app?user=ann", "ann@db/app", None),
        ("db/app#main?user=other", "db/app", None),
        ("db#main", "db/", None),
        ("ann@db/app@home", "ann@db/app@home", None),
        ("ann:secret@db/app%40home", "ann@db/app@home", None),
        ("ann:a@b/secret@db", "(hidden)", None),
        ("ann:se@cret@db/app", "ann@db/app", None),
        ("ann:se#cret@db/app", "ann@db/app", None),
        ("db/app?target_session_attrs=prefer-standby&sslmode=verify_full", "db/app", None),
    ],
)
def test_a_url_leads_where_asyncpg_would_go(rest, where, ignored, caplog):
    assert PostgresLog(f"postgresql://{rest}").where == f"postgresql://{where}"
    state_store(f"postgresql://{rest}")
    assert [f"parameter {ignored} " in line for line in caplog.messages] == ([True] * 2 if ignored else [])
    assert "secret" not in caplog.text


@pytest.mark.parametrize("reader", [PostgresLog, state_store])
@pytest.mark.parametrize(
    "query",
    [
        "shema=secret",
        "sslmode=secret",
        "connect_timeout=secret",
        "connection_limit=secret",
        "connection_limit=-1",
        "port=70000",
        "port=1,2",
        "target_session_attrs=standby",
        "gssencmode=require",
        "channel_binding=require&sslmode=disable",
        'search_path="secret',
        f"schema={'x' * 64}",
    ],
)
def test_a_bad_parameter_is_named_without_its_value(reader, query):
    with pytest.raises(ConfigError, match=query.partition("=")[0]) as raised:
        reader(f"{BASE}?host=db&{query}")
    assert "secret" not in "".join(traceback.format_exception(raised.value))


@given(st.text("/?@#:%[]&1", max_size=4), st.sampled_from(["", "=", "/", "?", "@"]))
def test_a_password_that_is_not_encoded_is_never_shown(before, after):
    try:
        shown = read_url(f"postgresql://ann:{before}secret{after}@db/app").where
    except ConfigError as error:
        shown = str(error)
    assert "secret" not in shown


@given(st.text("/?@#:%[]&=+ 20é\n", min_size=1))
def test_an_encoded_password_arrives(password):
    assert read_url(f"postgresql://ann:{quote(password, safe='')}@db/app").parameters["password"] == password


@pytest.mark.parametrize(
    ("query", "limit"), [("", None), ("connection_limit=0", None), ("connection_limit=12", 12)]
)
def test_the_limit_of_connections_is_read_and_not_sent(query, limit):
    url = read_url(f"{BASE}?{query}")
    assert url.connection_limit == limit
    assert "connection_limit" not in url.dsn
