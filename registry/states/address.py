"""Reads the address of a state store, as in `Node(states="postgresql://db/app")`."""

from quorate.consensus.engines.sql.postgres_url import is_postgres_url
from quorate.core import ConfigError

from .port import StateStore
from .sqlite import SqliteStates


def state_store(address: str) -> StateStore:
    """Return the store with this address. It connects when it is first used. Raises `ConfigError`.

    The message never has the address, which may contain a password.
    """
    scheme, found, rest = address.partition("://")
    try:
        if scheme == "sqlite" and rest:
            return SqliteStates(rest)
        if is_postgres_url(address):
            from .postgres import PostgresStates

            return PostgresStates(address)
        if scheme in ("redis", "rediss") and found:
            from .redis import RedisStates

            return RedisStates(address)
    except ImportError as error:
        extra = "redis" if scheme.startswith("redis") else "postgres"
        raise ConfigError(f"states in {extra} need {error.name}: pip install 'quorate[{extra}]'") from None
    except ValueError:
        raise ConfigError(f"states is not a valid {scheme} address") from None
    raise ConfigError(
        "states must be voters, postgresql://HOST/DATABASE, redis://HOST:PORT or sqlite://PATH; leave it out for the "
        "coordination store"
    )
