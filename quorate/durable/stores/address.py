"""Reads the address of a state store, as in `Node(states="postgresql://db/app")`."""

from pathlib import Path

from quorate.consensus.engines.sql.port import LogDatabase, Password
from quorate.consensus.engines.sql.postgres_url import is_postgres_url
from quorate.consensus.engines.sql.sqlite_url import require_absolute, sqlite_path
from quorate.core import ConfigError
from quorate.core.values.passwords import refuse_missing_slashes
from quorate.core.values.saved_text import setting
from quorate.formats.old_data import old_states_file

from .port import StateStore
from .redis_url import is_redis_url
from .sqlite import SqliteStates


def state_store(
    address: str, *, password: Password | None = None, beside: LogDatabase | None = None
) -> StateStore:
    """Return the store with this address. It connects when it is first used. Raises `ConfigError`.

    For PostgreSQL, `password` is as `database_password` of `Node`. If the log `beside` has the same login, they share connections.
    The message never has the address, which may contain a password.
    """
    url = setting(address)
    if (path := old_states_file(address) or sqlite_path(url)) is not None:
        if path != Path(":memory:"):
            require_absolute(path, "states")
        return SqliteStates(path)
    try:
        if is_postgres_url(url):
            from .postgres import PostgresStates

            return PostgresStates(url, password, beside)
        if is_redis_url(url):
            from .redis import RedisStates

            return RedisStates(url)
    except ImportError as error:
        extra = "redis" if is_redis_url(url) else "postgres"
        raise ConfigError(f"states in {extra} need {error.name}: pip install 'quorate[{extra}]'") from None
    refuse_missing_slashes(url)
    raise ConfigError(
        "states must be tables, voters, postgresql://HOST/DATABASE, redis://HOST:PORT or sqlite://PATH; leave it out to keep "
        "the states with the cluster's `store`"
    )
