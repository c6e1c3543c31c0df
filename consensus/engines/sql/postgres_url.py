"""Reads the URL of a PostgreSQL database, as libpq, hosting services and other libraries write it.

An error names the parameter and never a value, because a malformed URL can have its password anywhere.

* What stands before the `?` overrides the query, with a warning. A host there also settles the port. A lone `/` means the
  database with the user's name.
* `currentSchema` and `options=-csearch_path=` mean `search_path`. Each of several hosts gets 5 s, or `connect_timeout`.
* `pgbouncer=true` skips the detection of a pooler. Through a pooler, a node can notice a change up to 0.35 s later.
* TCP keepalives are on, unless `keepalives=0`. `keepalives_idle`, `keepalives_interval` and `keepalives_count` default to 15, 5 and 3.
* Settings of the server are sent at the login, and PgBouncer refuses most. Parameters that tune other clients are ignored.
* `states` follows a `SET search_path` or `SET ROLE` on a pooler's connection. `store` never does, and logs a warning.
"""

import logging
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import parse_qsl, quote, unquote, urlencode

from quorate.core import ConfigError
from quorate.core.host.tcp_keepalive import LARGEST, TcpKeepalive
from quorate.core.values.passwords import has_password

log = logging.getLogger("quorate.consensus")

CONNECT_TIMEOUT_S = 60.0
NEXT_HOST_S = 5.0  # the default instead, if there are several hosts
NAME_BYTES = 63  # PostgreSQL truncates longer names

_SCHEME = re.compile(r"(?:jdbc:)?(?:postgres|postgresql|postgis|pgsql)(?:\+\w+)?://", re.IGNORECASE)
_AFTER_LOGIN = r"([^/?#]*)(/[^?#]*)?(?:\?([^#]*))?(#.*)?"
_PARTS = re.compile(rf"(?:([^/?#@]*)@)?{_AFTER_LOGIN}", re.DOTALL)
_PARTS_WITH_RAW_PASSWORD = re.compile(rf"(?:([^/?]*)@)?{_AFTER_LOGIN}", re.DOTALL)
_HOST = re.compile(r"(?:\[([^\]]+)\]|(/.*|[\w.-]*))(?::([0-9]*))?")
_USER = re.compile(r"[\w.-]*(?:@[\w.-]+\.[a-z]+)?")  # clouds name users by their mail addresses
_SCHEMA = re.compile(r'\s*(?:"((?:[^"]|"")+)"|([^\s,"]+))\s*(?:,|$)')
_PATH_OPTION = re.compile(r"(?<!\S)(?:-c\s*|--)search[_-]path=((?:\\.|\S)*)", re.IGNORECASE)
_ENCODE = "percent-encode the password: / is %2F, ? is %3F and @ is %40"
_MALFORMED = f"the PostgreSQL URL is malformed. Write postgresql://USER:PASSWORD@HOST:PORT/DATABASE?NAME=VALUE, and {_ENCODE}"
WHY_HIDDEN = (
    "details are hidden, because the user, the host or the database may contain a password. Check the separators in "
    f"USER:PASSWORD@HOST/DATABASE?NAME=VALUE. Write an @ after the host as %40, or {_ENCODE}"
)

_SYNONYMS = {
    "applicationname": "application_name",
    "channelbinding": "channel_binding",
    "connecttimeout": "connect_timeout",
    "currentschema": "search_path",
    "timeout": "connect_timeout",
}
_SSL_MODES = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")
_SSL_FLAGS = {"true": "require", "1": "require", "no-verify": "require", "false": "disable", "0": "disable"}
_CHOICES = {
    "channel_binding": ("disable", "prefer", "require"),
    "gssencmode": ("disable", "prefer"),
    "pgbouncer": ("true", "false"),
    "ssl": (*_SSL_MODES, *_SSL_FLAGS),
    "sslmode": (*_SSL_MODES, "no-verify"),
    "sslnegotiation": ("postgres", "direct"),
    "target_session_attrs": ("any", "primary", "read-write", "prefer-standby"),
}
_FOR_ASYNCPG = """
dbname gsslib krbsrvname options passfile password port service ssl_max_protocol_version ssl_min_protocol_version
sslcert sslcrl sslkey sslmode sslnegotiation sslpassword sslrootcert target_session_attrs user
"""
# These tune another client's pool, cache or sockets. A node has its own time limits.
_IGNORED = """
client_encoding command_timeout conn_health_checks conn_max_age gssencmode load_balance_hosts max_overflow
max_protocol_version min_protocol_version pool pool_max_conns pool_min_conns pool_size
pool_timeout prepare_threshold prepared_statement_cache_size preparethreshold socket_timeout sslcompression sslsni
statement_cache_size supa tcp_user_timeout uselibpqcompat workaround
"""
# The first words of the server's settings, such as statement_timeout. The server checks the whole name.
_SETTINGS = """
allow application array backend backslash backtrace bytea check client commit compute constraint cpu createrole cursor
datestyle deadlock debug default dynamic effective enable escape event exit extension extra file force from
geqo gin hash icu idle ignore intervalstyle io jit join lc lo local lock log logical maintenance max md5 min
parallel password plan post quote random recursive restrict role row scram search seq session standard statement
stats synchronize synchronous tcp temp timezone trace track transaction transform update vacuum wal
work xmlbinary xmloption zero
"""


@dataclass(frozen=True, slots=True)
class Host:
    """A server, or the folder of its socket. What is empty comes from the `PG*` variables, or is libpq's default."""

    name: str
    port: str

    def __str__(self) -> str:
        name = f"[{self.name}]" if ":" in self.name and not self.name.startswith("/") else self.name
        return f"{name}:{self.port}" if self.port else name


@dataclass(frozen=True, slots=True)
class PostgresUrl:
    """What a URL says."""

    hosts: tuple[Host, ...] = field(repr=False)
    hidden: bool  # a part that messages would show may have a piece of the password
    schemas: tuple[str, ...]  # the search path; if it is empty, the server's applies
    pooled: bool
    system_roots: bool  # the server's certificate is checked against the authorities of this machine
    connect_timeout_s: float  # for each host
    parameters: Mapping[str, str] = field(repr=False)
    connection_limit: int | None = None  # for each node; None if the URL has none, or 0
    keepalive: TcpKeepalive | None = None

    @property
    def where(self) -> str:
        """The address for messages."""
        if self.hidden:
            return "postgresql://(hidden)"
        user = f"{self.parameters['user']}@" if "user" in self.parameters else ""
        hosts = ",".join(quote(str(host), safe="[]:") for host in self.hosts)
        kind = "schema" if len(self.schemas) == 1 else "search_path"
        query = f"?{kind}={','.join(self.schemas)}" if self.schemas else ""
        return f"postgresql://{user}{hosts}/{self.parameters.get('dbname', '')}{query}"

    @property
    def dsn(self) -> str:
        """The URL for asyncpg, without the hosts. It has the password."""
        path = "/" if self.parameters.get("dbname") == "" else ""  # the database with the user's name
        return f"postgresql://{path}?{urlencode(self.parameters)}"


class _Parts(NamedTuple):
    """The pieces of a URL, still encoded."""

    has_driver: bool
    login: str
    hosts: str
    path: str
    query: str
    fragment: str

    @property
    def may_split_password(self) -> bool:
        may_begin = not self.login or ":" in self.login + self.hosts
        return may_begin and "@" in self.hosts + self.path + self.fragment

    def follows_password(self, name: str) -> bool:
        """Whether this parameter may be the rest of a password with a raw &."""
        return f"&{name}=" in self.query.lower().partition("password=")[2]


def is_postgres_url(text: str) -> bool:
    return _SCHEME.match(text) is not None


def read_url(text: str) -> PostgresUrl:
    """Raises `ConfigError`. It does no I/O, and does not need asyncpg."""
    parts = _split(re.sub(r"[\t\r\n]", "", text.strip()))
    given, ignored = _parameters(parts)
    hidden = _may_show_password(parts, given)
    for name, choices in _CHOICES.items():
        if name in given:
            given[name] = given[name].lower().replace("_", "-")
            if given[name] not in choices:
                raise ConfigError(f"{name} in the PostgreSQL URL must be one of {', '.join(choices)}")
    hosts, schemas, system_roots = _take_hosts(given), _take_schemas(given), _take_tls(given)
    pooled = given.pop("pgbouncer", "") == "true" or given.get("statement_cache_size") == "0"
    timeout = given.pop("connect_timeout", "0")
    if not re.fullmatch(r"[0-9]{1,6}(\.[0-9]+)?", timeout):
        raise ConfigError("connect_timeout in the PostgreSQL URL must be a number of seconds")
    limit = given.pop("connection_limit", "0")
    if not re.fullmatch(r"[0-9]{1,6}", limit):
        raise ConfigError("connection_limit in the PostgreSQL URL must be a whole number of connections")
    keepalive = _take_keepalive(given)
    given.setdefault("application_name", given.pop("fallback_application_name", "quorate"))
    if len(hosts) > 1:
        given["target_session_attrs"] = "read-write"
    given = {name: value for name, value in given.items() if name not in _IGNORED.split()}
    for name in given:
        if not (name in _FOR_ASYNCPG.split() or "." in name or name.split("_")[0] in _SETTINGS.split()):
            if "@" in given[name] or parts.may_split_password:  # the name may be a piece of the password
                raise ConfigError(_MALFORMED)
            if parts.follows_password(name):
                raise ConfigError(
                    "a parameter after the password in the PostgreSQL URL is not supported. Remove it, or if it is a part "
                    "of the password, write & as %26"
                )
            raise ConfigError(
                f"the parameter {name} of the PostgreSQL URL is not supported. Remove it, or if it is a setting of the "
                f"server, write options=-c{name}=VALUE"
            )
    timeout_s = float(timeout) or (NEXT_HOST_S if len(hosts) > 1 else CONNECT_TIMEOUT_S)
    url = PostgresUrl(
        hosts, hidden, schemas, pooled, system_roots, timeout_s, given, int(limit) or None, keepalive
    )
    for name in ignored:
        log.warning(
            "a parameter %s of the PostgreSQL URL is ignored, because another part overrides it. The URL leads to %s. "
            "If that is right, remove the parameter",
            *(name, url.where),
        )
    return url


def _may_show_password(parts: _Parts, given: Mapping[str, str]) -> bool:
    """Whether a wrong separator may have put the password into another part. Raises `ConfigError` if that is certain."""
    swallowed = {name for name, value in given.items() if has_password(value)} - {"password", "sslpassword"}
    if swallowed & {"user", "host", "dbname", "schema", "search_path"}:
        raise ConfigError(
            "the password in the PostgreSQL URL is inside of another part. Write ? before the first parameter, and & "
            "between parameters: postgresql://HOST/DATABASE?user=USER&password=PASSWORD"
        )
    odd_user = "password" not in given and not _USER.fullmatch(given.get("user", ""))
    odd_database = re.search(r"[:;&=?]", given.get("dbname", ""))
    return bool(swallowed or odd_user or odd_database or parts.may_split_password)


def _split(text: str) -> _Parts:
    """Splits as asyncpg does. If asyncpg could not use the URL, the password may also have a raw @ or #."""
    scheme = _SCHEME.match(text)
    if scheme is None or "\0" in unquote(text):
        raise ConfigError(_MALFORMED)
    has_driver, found = "+" in scheme[0], _PARTS.fullmatch(text, scheme.end())
    if has_driver or found is None or not all(_HOST.fullmatch(unquote(one)) for one in found[2].split(",")):
        found = _PARTS_WITH_RAW_PASSWORD.fullmatch(text, scheme.end())
    if found is None:
        raise ConfigError(_MALFORMED)
    parts = _Parts(has_driver, *found.groups(""))
    if not all(re.match(r"[\w.]+=", pair) for pair in parts.query.split("&") if pair):
        raise ConfigError(_MALFORMED)
    return parts


def _parameters(parts: _Parts) -> tuple[dict[str, str], list[str]]:
    """Returns all parts by libpq's names, and the names of the parameters that are overridden.

    Where libpq and asyncpg differ, asyncpg's rule holds, because existing states were stored by it. So what stands before the
    query wins, a host there also settles the port, and a fragment means nothing.
    """
    pairs = [(_SYNONYMS.get(name.lower(), name.lower()), value) for name, value in parse_qsl(parts.query)]
    if parts.has_driver:  # SQLAlchemy repeats the parameter to list hosts
        listed = ",".join(value for name, value in pairs if name == "host")
        pairs = [(name, listed if name == "host" else value) for name, value in pairs]
    given = dict(pairs) | _before_query(parts.login, parts.hosts, parts.path)
    if "database" in given:
        given.setdefault("dbname", given.pop("database"))
    used = {name: given.get(name) for name in ("user", "password", "host", "port", "dbname")}
    used["database"] = used["dbname"]
    return given, sorted({name for name, value in pairs if used.get(name, value) != value})


def _before_query(login: str, hosts: str, path: str) -> dict[str, str]:
    user, _, password = login.partition(":")
    given = {name: value for name, value in (("user", user), ("password", password)) if value}
    if hosts:
        given["host"] = re.sub(r":[0-9]*(?=,|$)", "", hosts)
        given["port"] = ",".join("".join(re.findall(r":([0-9]+)$", host)) for host in hosts.split(","))
    if path:
        given["dbname"] = path[1:]
    return {name: unquote(value) for name, value in given.items()}


def _take_hosts(given: dict[str, str]) -> tuple[Host, ...]:
    names, ports = given.pop("host", "").split(","), given.pop("port", "").split(",")
    if len(ports) not in (1, len(names)):
        raise ConfigError("port in the PostgreSQL URL must be one number, or one for each host")
    hosts: list[Host] = []
    for name, listed in zip(names, ports * len(names), strict=False):
        if (match := _HOST.fullmatch(name)) is None:
            raise ConfigError(_MALFORMED)
        port = listed or match[3] or ""
        if port and not (re.fullmatch(r"[0-9]{1,5}", port) and 0 < int(port) < 1 << 16):
            raise ConfigError("port in the PostgreSQL URL must be a number from 1 to 65535")
        hosts.append(Host(match[1] or match[2], port))
    return tuple(hosts)


def _take_schemas(given: dict[str, str]) -> tuple[str, ...]:
    """The search path is never sent at the login, where a pooler would refuse or ignore it."""
    options = given.pop("options", "")
    paths = [re.sub(r"\\(.)", r"\1", path) for path in _PATH_OPTION.findall(options)]
    if rest := _PATH_OPTION.sub("", options).strip():
        given["options"] = rest
    path = given.pop("search_path", paths[-1] if paths else "")
    if _SCHEMA.sub("", path):
        raise ConfigError("search_path in the PostgreSQL URL must be names of schemas, separated by commas")
    # As in the server, only ASCII is folded, and long names are cut.
    names = (
        exact.replace('""', '"').encode() or plain.encode().lower() for exact, plain in _SCHEMA.findall(path)
    )
    schemas = tuple(name[:NAME_BYTES].decode(errors="ignore") for name in names)
    if "schema" in given:
        schemas = (given.pop("schema"),)
    if any(len(schema.encode()) > NAME_BYTES for schema in schemas):
        raise ConfigError(f"a schema in the PostgreSQL URL must have at most {NAME_BYTES} bytes")
    return schemas


def _take_keepalive(given: dict[str, str]) -> TcpKeepalive | None:
    """A value of 0 means the default."""
    names, values = ("keepalives_idle", "keepalives_interval", "keepalives_count"), list[int]()
    for name, default, largest in zip(names, TcpKeepalive(), LARGEST, strict=True):
        text = given.pop(name, "0")
        if not (re.fullmatch(r"[0-9]{1,5}", text) and int(text) <= largest):
            raise ConfigError(f"{name} in the PostgreSQL URL must be a whole number up to {largest}")
        values.append(int(text) or default)
    return (
        None if given.pop("keepalives", "").lower() in ("0", "false", "no", "off") else TcpKeepalive(*values)
    )


def _take_tls(given: dict[str, str]) -> bool:
    """Sets `sslmode`, and returns whether the authorities of this machine are to be used."""
    if mode := given.get("sslmode", given.pop("ssl", "")):
        given["sslmode"] = _SSL_FLAGS.get(mode, mode)
    # asyncpg cannot bind channels. A verified certificate keeps out the same attacker, a man in the middle.
    bound = given.pop("channel_binding", "") == "require"
    if not bound and given.get("sslrootcert") != "system":
        return False
    if given.get("sslmode") == "disable":
        name = "channel_binding" if bound else "sslrootcert"
        raise ConfigError(f"{name} in the PostgreSQL URL needs TLS, but sslmode is disable")
    given["sslmode"] = "verify-full"
    system_roots = given.get("sslrootcert", "system") == "system"
    if system_roots and "sslcrl" in given:
        raise ConfigError("sslcrl in the PostgreSQL URL needs a file as sslrootcert")
    return system_roots
