"""Reads the URL of an SQLite file, for the coordination store and for states."""

import logging
import os
import re
import sys
from contextlib import suppress
from pathlib import Path
from urllib.parse import parse_qsl, unquote

from quorate.core import ConfigError

log = logging.getLogger("quorate.consensus")

# Docker and systemd keep the comment of an env file. "store #1.db" has none.
_COMMENT = re.compile(r"\s+#(\s.*|[^./]*)\Z", re.DOTALL)
_URL = re.compile(r"sqlite3?(\+\w+)?://([^?]*)\??(.*)", re.IGNORECASE | re.DOTALL)
_LOGIN = re.compile(
    r"(?<!^file)://|(?<!^file)(?<!^\w)(?<!^/\w):.*@|[;,&\s](pass|password|pwd)=", re.IGNORECASE
)
_EXAMPLE = "sqlite:///var/lib/app/quorate.db"
# These tune another client's connections.
_IGNORED = ("_busy_timeout", "cache", "check_same_thread", "connection_limit", "timeout")


def sqlite_path(url: str) -> Path | None:
    """The file of a `sqlite://` URL; None for any other. Raises `ConfigError`, which never has the value of a parameter.

    A comment is dropped, and `%20` and the like are decoded, unless a file or its folder has the name as it is written.
    """
    written, bare = _URL.fullmatch(url), _URL.fullmatch(_COMMENT.sub("", url))
    if written is None or bare is None:
        return None
    text = _text_of_path(bare, decodes=True)
    path, literal = Path(text), Path(_text_of_path(written, decodes=False))
    in_literal_folder = literal.parent != path.parent and os.path.isdir(literal.parent)
    if literal.parent == Path("/") and _has_drive(unquote(bare[2])):
        in_literal_folder = False  # the backslashes are encoded, and the root folder always exists
    if literal != path and (os.path.isfile(literal) or in_literal_folder):
        path = literal
    elif text.strip("/") in ("", ":memory:") or "\0" in text:
        raise ConfigError(f"an SQLite URL needs the path of a file: {_EXAMPLE}")
    if _has_login(path, bare):
        raise ConfigError(
            f"the SQLite URL seems to have a login or another URL in it. Give only that URL, or the path of a file: {_EXAMPLE}"
        )
    for name, value in parse_qsl(bare[3], keep_blank_values=True):
        if name not in _IGNORED and (name, value) != ("mode", "rwc"):
            raise ConfigError(
                f"the parameter {name!r} of the SQLite URL is not supported. Give only the path of a file: {_EXAMPLE}"
            )
    if path.parent == Path("/") and not bare[2].startswith(("//", "file:")):
        raise ConfigError(
            f"the SQLite URL names {path} in the root folder, which a container loses when it is replaced. Unlike in SQLAlchemy, "
            f"three slashes begin an absolute path. Give the whole path of the file. If it is {path}, write sqlite:///{path}"
        )
    return path


def sqlite_url(path: Path, what: str) -> str:
    """The URL of the file that the setting `what` names. Raises `ConfigError` if its path is relative."""
    require_absolute(path := path.expanduser(), what)
    return "sqlite://" + "/" * (path.parent == Path("/")) + path.as_uri().removeprefix("file://")


def require_absolute(path: Path, what: str) -> None:
    """Raises `ConfigError`. Nothing would show whether a new file was meant, or one in another directory."""
    if not path.is_absolute():
        raise ConfigError(
            f"{what} has a relative path, so a process that starts in another directory would begin with a new, empty file. "
            f"Give the absolute path, which here is {sqlite_url(path.resolve(), what)}"
        )


def _has_login(path: Path, url: re.Match[str]) -> bool:
    """Messages quote the path. Its part that exists is no mistake, whatever it looks like."""
    unknown = path.name if os.path.isdir(path.parent) else unquote(url[2])
    return not os.path.isfile(path) and _LOGIN.search(f"{unknown}?{url[3]}") is not None


def _has_drive(text: str) -> bool:
    return sys.platform == "win32" and re.match(r"/[A-Za-z]:", text) is not None


def _text_of_path(url: re.Match[str], *, decodes: bool) -> str:
    driver, text = url[1], url[2].strip()
    has_drive = _has_drive(unquote(text) if decodes else text)
    if (
        driver or has_drive or text.startswith(("//", "/./", "/../", "/~/"))
    ):  # only SQLAlchemy's rule explains these
        text = text.removeprefix("/")
    if text.startswith("file:"):
        text = _path_of_uri(text)
    elif decodes:
        with suppress(UnicodeDecodeError):  # as in "100%efficient.db"
            text = unquote(text, errors="strict")
    return text if "\0" in text else os.path.expanduser(text)


def _path_of_uri(uri: str) -> str:
    """The path in a URI of SQLite (https://sqlite.org/uri.html) without a query; "" if it is on another host."""
    path = uri.removeprefix("file:").partition("#")[0]
    if path.startswith("//"):
        host, slash, rest = path[2:].partition("/")
        path = slash + rest if host in ("", "localhost") else ""
    return unquote(path)
