"""Finds and checks the cookie, the secret that all nodes of a cluster share. It gives full access to the cluster.

These sources are tried in order:

1. the file that the caller names;
2. the environment variable `QUORATE_COOKIE`, together with `QUORATE_SECOND_COOKIE` if that is set;
3. the file `.quorate.cookie` in the home directory, which is created with a random cookie and mode 0600 on first use.

A cookie file is refused if other users can read it, or if it belongs to anyone but this user or root. A file of root may
be readable by its group, as Kubernetes mounts secrets that way. White space around the cookie is ignored.

While the cookie is rotated there are two, each on a line of its own, in any order. Two nodes link if they share one.
Nothing is signed with a cookie itself, only with the key that scrypt derives from it.
"""

import hashlib
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path

from quorate.core.errors import CookieError
from quorate.core.runtime.ports import Entropy
from quorate.core.runtime.real import (
    belongs_to_root,
    create_private_file,
    file_mode,
    has_trusted_owner,
    read_file,
)

COOKIE_VARIABLE = "QUORATE_COOKIE"
SECOND_VARIABLE = "QUORATE_SECOND_COOKIE"
COOKIE_FILE = ".quorate.cookie"
MIN_BYTES = 16  # a shorter cookie can be guessed from a recorded handshake
_RANDOM_BYTES = 32
_LIMIT_BYTES = 4096
_OTHERS = 0o077  # the permissions of the group and of other users
_GROUP_READS = 0o040
# 4 MiB and about 10 ms, once per process. More would stall the event loop, and slow every command. Part of the protocol.
_SCRYPT_N = 2**12
_SALT = (
    b"quorate cookie"  # fixed, because a node knows nothing else about its cluster before the first handshake
)


@dataclass(frozen=True, slots=True)
class Keys:
    """The keys from one cookie, or from two."""

    each: tuple[bytes, ...] = field(repr=False)


Cookie = str | bytes | Sequence[str | bytes] | Keys


def keys_of(cookie: Cookie) -> Keys:
    """Check a cookie, or a list of two, and derive the keys. Raises `CookieError`."""
    if isinstance(cookie, Keys):
        return cookie
    given = cookie if isinstance(cookie, list | tuple) else [cookie]
    parts = [part.encode("utf-8", "surrogateescape") if isinstance(part, str) else part for part in given]
    lines = [part for part in parts if isinstance(part, bytes)]
    if len(lines) < len(parts):
        raise CookieError("the cookie must be a str or bytes, the same on all nodes, or a list of two")
    return Keys(tuple(map(_derive, _checked(b"\n".join(lines), "the cookie").splitlines())))


@lru_cache(maxsize=16)  # a simulation starts thousands of nodes with one cookie
def _derive(cookie: bytes) -> bytes:
    return hashlib.scrypt(cookie, salt=_SALT, n=_SCRYPT_N, r=8, p=1, dklen=32)


def resolve_cookie(
    *,
    cookie_file: str | Path | None,
    env: Mapping[str, str],
    entropy: Entropy,
    home: str | Path | None = None,
) -> bytes:
    """Return the cookie from the first source that has one. `home` defaults to `HOME` in `env`.

    Raises `CookieError` if the file is missing, unsafe or cannot be created, or the cookie is too short.
    """
    if cookie_file is not None:
        return read_cookie(Path(cookie_file))
    if COOKIE_VARIABLE in env:
        second = env.get(SECOND_VARIABLE, "")
        return _checked(
            f"{env[COOKIE_VARIABLE]}\n{second}".encode("utf-8", "surrogateescape"),
            f"the environment variable {COOKIE_VARIABLE}" + (f" or {SECOND_VARIABLE}" if second else ""),
        )
    directory = home if home is not None else env.get("HOME") or env.get("USERPROFILE")
    if not directory:
        raise CookieError(
            f"there is no home directory for the cookie file: give --cookie-file or set {COOKIE_VARIABLE}"
        )
    path = Path(directory) / COOKIE_FILE
    try:
        file_mode(path)
    except FileNotFoundError:
        _make(path, entropy)
    except OSError:
        pass  # `read_cookie` raises the error
    return read_cookie(path)


def _make(path: Path, entropy: Entropy) -> None:
    try:
        create_private_file(path, entropy.token(_RANDOM_BYTES).hex().encode() + b"\n")
    except FileExistsError:
        pass  # another process has just created it: use that one
    except OSError as error:
        raise CookieError(
            f"cannot create the cookie file {path}: {error.strerror or error}; give --cookie-file or set "
            f"{COOKIE_VARIABLE}"
        ) from error


def read_cookie(path: Path) -> bytes:
    """Return the cookie in a file. Raises `CookieError` if the file is missing, unsafe, too short or too long."""
    try:
        mode = file_mode(path)
        refused = _OTHERS & ~_GROUP_READS if belongs_to_root(path) else _OTHERS
        if mode & refused and sys.platform != "win32":  # Windows has no such bits
            raise CookieError(
                f"other users can access the cookie file {path} (mode {mode:04o}): run `chmod 600 {path}`"
            )
        if not has_trusted_owner(path):
            raise CookieError(
                f"the cookie file {path} belongs to another user: run `chown` on it, or use a file of your own"
            )
        data = read_file(path)
    except FileNotFoundError as error:
        raise CookieError(
            f"the cookie file {path} does not exist: copy the cluster's cookie file there, with mode 0600"
        ) from error
    except OSError as error:
        raise CookieError(f"cannot read the cookie file {path}: {error.strerror or error}") from error
    return _checked(data, f"the cookie file {path}")


def _checked(data: bytes, what: str) -> bytes:
    """Return one or two lines without white space around them."""
    lines = [line.strip() for line in data.splitlines() if line.strip()]
    cookie = b"\n".join(lines)
    if not cookie:
        raise CookieError(f"{what} is empty: put the cluster's cookie there")
    if len(cookie) > _LIMIT_BYTES:
        raise CookieError(
            f"{what} has {len(cookie)} bytes, but a cookie has at most {_LIMIT_BYTES}: check that it is the right one"
        )
    if len(lines) > 2:
        raise CookieError(
            f"{what} has {len(lines)} lines, but at most two cookies are valid: remove the others"
        )
    if (shortest := min(map(len, lines))) < MIN_BYTES:
        raise CookieError(
            f"{what} is too short ({shortest} bytes), so it could be guessed: use a line of at least {MIN_BYTES} "
            "random characters, for example from `openssl rand -hex 32`"
        )
    return cookie
