"""The store that follows from Django's `DATABASES`."""

import pytest

from quorate import ConfigError
from quorate.consensus.engines.sql.postgres_url import Host, read_url
from quorate.consensus.engines.sql.sqlite_url import sqlite_path
from quorate.django.database import store_of

POSTGRES = {"ENGINE": "django.db.backends.postgresql", "NAME": "shop", "USER": "", "HOST": "", "PORT": ""}
SQLITE = {"ENGINE": "django.db.backends.sqlite3"}


@pytest.fixture(autouse=True)
def no_store_in_the_environment(monkeypatch):
    monkeypatch.delenv("QUORATE_STORE", raising=False)


@pytest.mark.parametrize("host", ["db.example.com", "::1", "/cloudsql/project:region:shop"])
@pytest.mark.parametrize("password", ["p@ss/w?r&d#%20 +é", "password=x"])
def test_the_login_arrives_as_it_is(host, password):
    url = read_url(store_of(POSTGRES | {"USER": "a@b.com", "PASSWORD": password, "HOST": host, "PORT": 6432}))
    assert url.hosts == (Host(host, "6432"),)
    assert [url.parameters[one] for one in ("user", "password", "dbname")] == ["a@b.com", password, "shop"]


def test_options_of_libpq_apply_and_those_of_django_do_not():
    options = {
        "sslmode": "require",
        "options": "-c search_path=app,public",
        "connect_timeout": 3,
        "assume_role": "owner",
        "pool": {"max_size": 4},
        "isolation_level": 4,
        "server_side_binding": True,
    }
    url = read_url(store_of(POSTGRES | {"OPTIONS": options}))
    assert (url.schemas, url.connect_timeout_s) == (("app", "public"), 3)
    assert url.parameters == {
        "dbname": "shop",
        "sslmode": "require",
        "role": "owner",
        "application_name": "quorate",
    }


def test_a_service_needs_no_name():
    url = read_url(store_of(POSTGRES | {"NAME": "", "OPTIONS": {"service": "shop"}}))
    assert url.parameters["service"] == "shop" and "dbname" not in url.parameters


@pytest.mark.parametrize("form", ["{}/a #1?%20.db", "file:{}/shop.db?timeout=5"])
def test_sqlite_gets_a_file_beside_that_of_django(tmp_path, form):
    name = "shop.db" if form.startswith("file:") else "a #1?%20.db"
    assert sqlite_path(store_of(SQLITE | {"NAME": form.format(tmp_path)})) == tmp_path / f"{name}.quorate"


@pytest.mark.parametrize(
    ("database", "problem"),
    [
        ({"ENGINE": "django.db.backends.dummy"}, "needs PostgreSQL or SQLite"),
        (SQLITE | {"NAME": ":memory:"}, "in memory"),
        (SQLITE | {"NAME": "file:shop?mode=memory"}, "in memory"),
        (POSTGRES | {"PASSWORD": "hunter2", "OPTIONS": {"requirepeer": "x"}}, "requirepeer"),
    ],
)
def test_other_databases_are_refused_with_the_cure(database, problem, monkeypatch):
    with pytest.raises(ConfigError, match=f'{problem}.*QUORATE = {{"store"') as refusal:
        store_of(database)
    assert "hunter2" not in str(refusal.value)
    monkeypatch.setenv("QUORATE_STORE", "sqlite://q.db")
    assert store_of(database) == "sqlite://q.db"
