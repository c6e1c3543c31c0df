"""Where an etcd cluster is, and how to connect to it, as one address.

    etcd://10.0.0.1:2379,10.0.0.2:2379/billing
    etcds://user:password@10.0.0.1:2379/billing?ca=/etc/ssl/ca.pem&cert=client.pem&key=client.key

`etcds` stands for TLS. The path separates clusters that share one etcd; all keys begin with it.
"""

import re
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import parse_qsl, unquote

from quorate.core import Address, ConfigError
from quorate.core.values.passwords import has_password, only_scheme

SCHEMES = ("etcd", "etcds")
PREFIX = "quorate"  # if the address has no path
PORT = 2379
# `urlsplit` refuses a list of hosts if one of them is an IPv6 address.
_URL = re.compile(r"(\w+)://([^/?#]+)([^?#]*)\??([^#]*)")
_UNESCAPED = re.compile(r"\w+://[^/?#]*[/?#].*@")
_MALFORMED = "the address of etcd is malformed. Write etcd://USER:PASSWORD@HOST:PORT,HOST:PORT/NAME, with IPv6 in brackets"

# What follows the prefix: the users' keys, or the store's own records. When a lease ends, etcd deletes its keys in order. So
# the record of a session goes first.
KEYS, RECORDS = b"keys/", b"cluster/"


@dataclass(frozen=True, slots=True)
class EtcdAddress:
    """A parsed address. `members` are `host:port`; `ca`, `cert` and `key` are paths of PEM files, or None."""

    members: tuple[str, ...]
    prefix: bytes
    tls: bool = False
    user: str = ""
    password: str = field(default="", repr=False)
    ca: Path | None = None
    cert: Path | None = None
    key: Path | None = None

    @classmethod
    def parse(cls, text: str) -> "EtcdAddress":
        """Raises `ConfigError`."""
        if _UNESCAPED.match(text.strip()):
            raise ConfigError(
                "the address of etcd has an @ after a /, ? or #. In a user or a password, write %2F, %3F and %23 for "
                "these; in a path, write %40 for @"
            )
        parts = _URL.fullmatch(text.strip())
        if parts is None or parts[1] not in SCHEMES:
            raise ConfigError(
                f"{only_scheme(text)!r} is not the address of an etcd, such as etcd://10.0.0.1:2379/name"
            )
        scheme, authority, path, query = parts.groups()
        credentials, _, hosts = authority.rpartition("@")
        user, _, password = credentials.partition(":")
        options = dict(parse_qsl(query, keep_blank_values=True))
        if any(map(has_password, (user, unquote(path), *options.values()))) or not all(
            map(str.isidentifier, options)
        ):
            raise ConfigError(_MALFORMED)
        if not password and re.search(r"[^\w.-]", user):
            raise ConfigError(_MALFORMED)
        files = {name: Path(options.pop(name)) if name in options else None for name in ("ca", "cert", "key")}
        if options:
            raise ConfigError(
                f"unknown option {next(iter(options))!r} in the address of etcd; there are ca, cert and key"
            )
        if scheme == "etcd" and any(files.values()):
            raise ConfigError("certificates in the address of etcd need TLS: begin it with etcds://")
        if (files["cert"] is None) != (files["key"] is None):
            raise ConfigError("a client certificate for etcd needs both cert and key")
        members = tuple(_member(host) for host in hosts.split(","))
        prefix = unquote(path.strip("/")) or PREFIX
        if inside := [part for part in prefix.split("/")[1:] if f"{part}/".encode() in (KEYS, RECORDS)]:
            raise ConfigError(
                f"with {inside[0]!r} in its path, this store would be inside of another one in etcd"
            )
        return cls(
            members, f"{prefix}/".encode(), scheme == "etcds", unquote(user), unquote(password), **files
        )

    def removal(self) -> str:
        """The commands that remove this store from etcd, but none with a longer path."""
        return " and ".join(
            f"`etcdctl del --prefix {(self.prefix + part).decode()}`" for part in (KEYS, RECORDS)
        )


def _member(host: str) -> str:
    has_port = ":" in host and not host.endswith("]")
    try:
        return str(Address.parse(host if has_port else f"{host}:{PORT}"))
    except ConfigError:  # its text has the host, which may be a login without its @
        if re.fullmatch(r"\[[0-9a-f:\]]*|[0-9.:]*", host):
            raise
        raise ConfigError(f"a host or a port is invalid, so {_MALFORMED}") from None
