"""Reads the address of a database, as in `Node(store="postgresql://db/app")`."""

from quorate.core import ConfigError
from quorate.core.values.saved_text import setting

from .port import LogDatabase, Password
from .postgres_url import is_postgres_url
from .sqlite_url import require_absolute, sqlite_path


def database_at(text: str, password: Password | None = None, *, for_node: bool = False) -> LogDatabase | None:
    """The database with this URL, not yet connected; None for anything else. Raises `ConfigError`.

    A command may name a file by a relative path, but a node may not.
    """
    text = setting(text)
    if (path := sqlite_path(text)) is not None:
        from .sqlite import SqliteLog

        if for_node:
            require_absolute(path, "the store")
        return SqliteLog(path)
    if is_postgres_url(text):
        try:
            from .postgres import PostgresLog
        except ImportError as error:
            raise ConfigError(
                f"the store in PostgreSQL needs {error.name}: pip install 'quorate[postgres]'"
            ) from error
        return PostgresLog(text, password)
    return None
