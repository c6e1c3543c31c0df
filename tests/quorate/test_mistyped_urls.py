"""A mistyped URL shows its password nowhere. Nothing here connects."""

import traceback

import pytest
from redis.asyncio.connection import parse_url

from quorate import ConfigError, Node
from quorate.consensus.engines.etcd.address import EtcdAddress
from quorate.consensus.engines.sql.postgres_url import is_postgres_url, read_url
from quorate.consensus.engines.sql.sqlite_url import sqlite_path
from quorate.durable.stores.redis_url import client_url, is_redis_url

SCHEMES = "postgresql:// jdbc:postgresql:// redis:// unix:///run/ etcd:// etcds:// etcd:/ mysql:// postgresql:/ postgresql// postgresql:///"
TYPOS = [
    "db/app&password=hunter2",
    "db/app;user=ann;password=hunter2",
    "db/app password=hunter2",
    "db/app%3Fpassword%3Dhunter2",
    "db/app&pass=hunter2",
    "db/app?user=ann;password=hunter2",
    "db/app?schema=a?password=hunter2",
    "db/app?ca=a;password=hunter2",
    "db/app?password:hunter2",
    "db/app?password=a&hunter2=b",
    "db;password=hunter2",
    "db:1,password=hunter2",
    "ann%3Ahunter2@db/app",
    "ann;hunter2@db/app",
    "ann/hunter2@db/app",
    "ann@hunter2@db/app",
    "ann:hunter2%40db/app",
    "ann%3Ahunter2%40db/app",
    "ann:hunter2/app",
    "ann:hunter2:db:1/app",
    "db:1@ann:hunter2/app",
    "ann:a/hunter2@db/app",
    "ann:a?hunter2@db/app",
    "ann:a#hunter2@db/app",
]


def for_messages(url):
    """The parts of an accepted URL that a node, its driver or the server quote in an error."""
    if is_postgres_url(url):
        return read_url(url).where
    if is_redis_url(url):
        return str([parse_url(client_url(url, str)).get(part) for part in ("host", "path")])
    return repr(EtcdAddress.parse(url))


@pytest.mark.parametrize("option", ["store", "states"])
@pytest.mark.parametrize("scheme", [*SCHEMES.split(), ""])
def test_a_mistyped_url_never_shows_its_password(option, scheme, caplog):
    shown = {}
    for typo in TYPOS:
        if scheme.startswith("unix") and "pass" not in typo:
            continue  # it is the name of a file
        try:
            Node("a@127.0.0.1", cookie="a cookie of the tests", **{option: scheme + typo})
        except ConfigError as error:
            shown[typo] = "".join(traceback.format_exception(error))
        else:
            shown[typo] = for_messages(scheme + typo)
    assert [typo for typo, text in shown.items() if "hunter2" in text] == []
    assert "hunter2" not in caplog.text


@pytest.mark.parametrize("option", ["store", "states"])
@pytest.mark.parametrize("start", ["sqlite://", "sqlite:///", "sqlite+pysqlcipher://"])
def test_an_sqlite_url_with_a_login_is_refused_without_showing_it(option, start, caplog):
    logins = ["ann:hunter2@db/app", ":hunter2@/app.db", "ann:a?hunter2@db", "app.db;Password=hunter2"]
    for rest in [*logins, *(f"postgresql://{typo}" for typo in TYPOS)]:
        with pytest.raises(ConfigError, match="login") as raised:
            Node("a@127.0.0.1", cookie="a cookie of the tests", **{option: start + rest})
        assert "hunter2" not in "".join(traceback.format_exception(raised.value)) + caplog.text


def test_a_file_or_folder_that_exists_may_look_like_a_login(tmp_path):
    (tmp_path / "a:b@c").mkdir()
    (tmp_path / "a:b@c.db").touch()
    for name in ("a:b@c/new.db", "a:b@c.db", "a@127.0.0.1:4370.db"):
        assert sqlite_path(f"sqlite://{tmp_path}/{name}") == tmp_path / name
