"""The stores that a real cluster can have, and the host of each."""

from importlib.util import find_spec
from pathlib import Path

from quorate.cluster_store import REPLICATED, require_packages
from quorate.consensus.engines.sql.address import database_at
from quorate.core import ConfigError

from .hosts.etcd import ETCD, EtcdHost
from .hosts.sqlite import SqliteHost
from .hosts.store import StoreHost

DATABASES = ("sqlite", "postgresql")
STORES = (*REPLICATED, ETCD, *DATABASES)


def require_engine(store: str) -> None:
    """Raise `ConfigError` unless this is one of `STORES`. The message has no part of a URL that could be a password."""
    if store not in STORES:
        raise ConfigError(
            f"the store of a real cluster must be {', '.join(STORES[:-1])} or {STORES[-1]}, "
            f"not {repr(store) if store.isalnum() else 'an address'}: the harness starts its own"
        )


def is_store(text: str) -> bool:
    """Whether `host_of` knows this store. Raises `ConfigError` for a database's URL that cannot be used."""
    return text in STORES or database_at(text) is not None


def host_of(store: str) -> StoreHost:
    """Return the host for one of `STORES`, or for a new cluster in the database with this URL. Raises `ConfigError`."""
    if (database := database_at(store)) is not None:
        if database.engine == "sqlite":
            return SqliteHost(Path(database.where.removeprefix("sqlite://")))
        from .hosts.schema import SchemaHost  # needs asyncpg

        return SchemaHost(store)
    require_engine(store)
    require_packages(store)
    if store == "postgresql":
        if find_spec("asyncpg") is None:
            raise ConfigError("a store in PostgreSQL needs asyncpg: pip install 'quorate[postgres]'")
        from .hosts.postgres import PostgresHost

        return PostgresHost()
    return EtcdHost() if store == ETCD else SqliteHost() if store == "sqlite" else StoreHost(store)
