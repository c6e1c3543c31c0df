"""Makes the address of the store from an entry of Django's `DATABASES`."""

import os
import re
from collections.abc import Mapping
from importlib import import_module
from typing import Any
from urllib.parse import quote, urlencode

from quorate.consensus.engines.sql.postgres_url import read_url
from quorate.core import ConfigError

VARIABLE = "QUORATE_STORE"
_CURE = (
    'Give Quorate a store of its own in the settings: QUORATE = {"store": "postgresql://db/app"}, or on one machine '
    '{"store": "sqlite:///var/lib/app/quorate.db"}'
)
_LOGIN = {"NAME": "dbname", "USER": "user", "PASSWORD": "password", "HOST": "host", "PORT": "port"}
# Options of Django and psycopg, which libpq never sees.
_OF_DRIVER = """
autocommit connection_factory context cursor_factory isolation_level pool prepare_threshold row_factory server_side_binding
"""


def store_of(database: Mapping[str, Any]) -> str:
    """The address in `QUORATE_STORE`, or else that of the database. Raises `ConfigError`."""
    if given := os.environ.get(VARIABLE):
        return given
    engine = database["ENGINE"]
    vendor = import_module(
        f"{engine}.base"
    ).DatabaseWrapper.vendor  # also right for PostGIS and other subclasses
    if vendor == "postgresql":
        return _postgres(database)
    if vendor == "sqlite":
        return _sqlite(str(database["NAME"]))
    raise ConfigError(
        f"Quorate needs PostgreSQL or SQLite, but Django's default database is {engine}. {_CURE}"
    )


def _postgres(database: Mapping[str, Any]) -> str:
    options = database.get("OPTIONS", {})
    given = {name: value for name, value in options.items() if name not in _OF_DRIVER.split()}
    given |= {name: database[key] for key, name in _LOGIN.items() if database.get(key)}
    hosts = str(given.get("host", "")).split(",")
    given["host"] = ",".join(
        f"[{one}]" if re.fullmatch(r"[^/\[]*:.*:.*", one) else one for one in hosts
    )  # IPv6
    given["role"] = given.pop("assume_role", None)
    parameters = {name: value for name, value in given.items() if value not in (None, "")}
    url = f"postgresql://?{urlencode(parameters, quote_via=quote)}"
    try:
        read_url(url)
    except ConfigError as error:
        raise ConfigError(
            f"Quorate cannot use the OPTIONS of Django's default database: {error}. {_CURE}"
        ) from None
    return url


def _sqlite(name: str) -> str:
    """A file beside Django's. In the same file, each transaction of a view would hold up the renewal of leases."""
    path = name.removeprefix("file:").partition("?")[0] if name.startswith("file:") else name
    if path in ("", ":memory:") or "mode=memory" in name:
        raise ConfigError(
            f"Django's default database is in memory, where no other process can reach it. {_CURE}"
        )
    return f"sqlite:///{quote(os.path.realpath(path))}.quorate"
