"""Reads the URL of an SQLite file, for the coordination store and for states."""

import os
import re
from pathlib import Path
from urllib.parse import parse_qsl, unquote

from quorate.core import ConfigError

_URL = re.compile(r"sqlite3?(\+\w+)?://([^?]*)\??(.*)", re.IGNORECASE | re.DOTALL)
_EXAMPLES = "sqlite://quorate.db, or sqlite:///var/lib/app/quorate.db"
# These tune another client's connections.
_IGNORED = ("_busy_timeout", "cache", "check_same_thread", "connection_limit", "timeout")


def sqlite_path(url: str) -> Path | None:
    """The file of a `sqlite://` URL; None for any other. Raises `ConfigError`, which never has the value of a parameter."""
    if (found := _URL.fullmatch(url)) is None:
        return None
    driver, text, query = found[1], found[2].strip(), found[3]
    if driver or text.startswith(("//", "/./", "/../", "/~/")):  # only SQLAlchemy's rule explains these
        text = text.removeprefix("/")
    if text.startswith("file:"):
        text = _path_of_uri(text)
    if text.strip("/") in ("", ":memory:") or "\0" in text:
        raise ConfigError(f"an SQLite URL needs the path of a file: {_EXAMPLES}")
    for name, value in parse_qsl(query, keep_blank_values=True):
        if name not in _IGNORED and (name, value) != ("mode", "rwc"):
            raise ConfigError(
                f"the parameter {name!r} of the SQLite URL is not supported. Give only the path of a file: {_EXAMPLES}"
            )
    path = Path(os.path.expanduser(text))
    if path.parent == Path("/") and not os.access("/", os.W_OK) and not os.access(path, os.F_OK):
        raise ConfigError(
            f"the SQLite URL names {path}, which cannot be created. Unlike in SQLAlchemy, three slashes begin an absolute "
            f"path. For a file in the working directory, write sqlite://{path.name}"
        )
    return path


def _path_of_uri(uri: str) -> str:
    """The path in a URI of SQLite (https://sqlite.org/uri.html) without a query; "" if it is on another host."""
    path = uri.removeprefix("file:").partition("#")[0]
    if path.startswith("//"):
        host, slash, rest = path[2:].partition("/")
        path = slash + rest if host in ("", "localhost") else ""
    return unquote(path)
