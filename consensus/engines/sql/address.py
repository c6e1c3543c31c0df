"""Reads the address of a database, as in `Node(store="postgresql://db/app")`."""

from quorate.core import ConfigError

from .port import LogDatabase
from .postgres_url import is_postgres_url


def database_at(text: str) -> LogDatabase | None:
    """The database with this URL, not yet connected; None for anything else. Raises `ConfigError`."""
    text = text.strip()
    scheme, found, rest = text.partition("://")
    kind = scheme.lower().partition("+")[0] if found else ""
    if kind == "sqlite":
        from .sqlite import SqliteLog

        if rest.strip("/") in ("", ":memory:") or "?" in rest:
            raise ConfigError(
                "the store in SQLite needs the path of a file, without parameters: sqlite://quorate.db, or "
                "sqlite:///var/lib/app/quorate.db"
            )
        return SqliteLog(rest)
    if is_postgres_url(text):
        try:
            from .postgres import PostgresLog
        except ImportError as error:
            raise ConfigError(
                f"the store in PostgreSQL needs {error.name}: pip install 'quorate[postgres]'"
            ) from error
        return PostgresLog(text)
    return None
