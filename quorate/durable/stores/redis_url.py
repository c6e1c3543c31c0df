"""Translates the URL of a Redis or Valkey, as hosting services and other libraries write it, to one for redis-py.

An error names the parameter and never a value, because a malformed URL can have its password anywhere.

Celery's `redis+socket://` names a socket, and `ssl=true` or `tls=true` means `rediss://`. `ssl_cert_reqs` is `none`,
`optional` or `required`. Parameters that tune other clients, such as `decode_responses`, are ignored. Unknown parameters
are refused. `durable=true` is Quorate's own: see `redis_durability.py`.
"""

import logging
import os
import re
from collections.abc import Callable
from urllib.parse import SplitResult, parse_qsl, urlencode, urlsplit

from quorate.core import ConfigError
from quorate.core.values.passwords import has_password

log = logging.getLogger("quorate.registry")

_SCHEMES = {
    **dict.fromkeys(("redis", "valkey"), "redis"),
    **dict.fromkeys(("rediss", "valkeys"), "rediss"),
    **dict.fromkeys(("unix", "socket", "redis+socket", "redis+unix", "valkey+socket", "valkey+unix"), "unix"),
}
_MALFORMED = (
    "the Redis URL is malformed. Write redis://USER:PASSWORD@HOST:PORT/NUMBER or unix:///PATH?db=NUMBER, with one host, and "
    "percent-encode the password: / is %2F, ? is %3F, # is %23 and @ is %40"
)
_SYNONYMS = {"database": "db", "tls": "ssl", "user": "username", "virtual_host": "db"}
_FLAGS = {"true": True, "1": True, "yes": True, "false": False, "0": False, "no": False}
_CERT_REQS = {"0": "none", "1": "optional", "2": "required"}
_FILES = ("ssl_ca_certs", "ssl_ca_path", "ssl_certfile", "ssl_keyfile")
_FOR_CLIENT = """
client_name db health_check_interval host lib_name lib_version max_connections password path port protocol retry_on_error
retry_on_timeout socket_connect_timeout socket_keepalive socket_read_size socket_timeout ssl_ca_certs ssl_ca_data ssl_ca_path
ssl_cert_reqs ssl_certfile ssl_check_hostname ssl_ciphers ssl_exclude_verify_flags ssl_include_verify_flags ssl_keyfile
ssl_min_version ssl_password timeout username
"""
# These shape another client's replies, or tune its pool. States are bytes.
_IGNORED = """
decode_responses dial_timeout encoding encoding_errors family legacy_responses max_retries min_idle_conns pool_size
pool_timeout read_timeout write_timeout
"""


class BadRedisUrl(ConfigError, ValueError):
    """Also a `ValueError`, which redis-py raises for a bad URL."""


def is_redis_url(text: str) -> bool:
    scheme, found, _ = text.partition("://")
    return bool(found) and scheme.lower() in _SCHEMES


def client_url(text: str, attempt: Callable[[str], object]) -> str:
    """Raises `BadRedisUrl`. `attempt(url)` raises if the installed client cannot use a URL. It must not connect."""
    parts = _split(text)
    given = _parameters(parts)
    given.pop("durable", None)
    scheme = _take_tls(_SCHEMES[parts.scheme], given)
    base = f"{scheme}://{parts.netloc}{parts.path}"
    for name in (None, *given):
        try:
            attempt(base if name is None else f"{base}?{urlencode({name: given[name]})}")
        except Exception:  # noqa: BLE001 -- its text may have the value
            problem = f"the parameter {name} of the Redis URL has an invalid value, or redis-py does not take it here"
            raise BadRedisUrl(_MALFORMED if name is None else problem) from None
    if scheme != "unix" and "db" not in given and not re.fullmatch(r"[/0-9]*", parts.path):
        log.warning(
            "the path of the Redis URL is not the number of a database, so the states are in database 0"
        )
    return f"{base}?{urlencode(given)}"


def promises_durability(text: str) -> bool:
    """Whether the user vouches for the settings that the server hides. Raises `BadRedisUrl`."""
    promised = _FLAGS.get(_parameters(_split(text)).get("durable", "false").lower())
    if promised is None:
        raise BadRedisUrl("durable in the Redis URL must be true or false")
    return promised


def _split(text: str) -> SplitResult:
    try:
        parts = urlsplit(text)
        host, port = parts.hostname or "", parts.port
    except ValueError:
        raise BadRedisUrl(_MALFORMED) from None
    if _SCHEMES.get(parts.scheme) == "unix":
        valid = (
            bool(parts.path) and host in ("", "localhost") and not parts.netloc.rpartition("@")[2].count(":")
        )
    else:
        valid = (
            parts.scheme in _SCHEMES
            and port != 0
            and not re.search(r"[,;&=\s]|%3[aAdD]|%40", host)
            and "@" not in parts.path
        )
    if not valid or has_password(parts.path) or re.search(r":.*@", parts.path) or "@" in parts.fragment:
        raise BadRedisUrl(_MALFORMED)
    return parts


def _parameters(parts: SplitResult) -> dict[str, str]:
    """As in redis-py, the first value of a parameter counts, and an empty one does not."""
    given: dict[str, str] = {}
    for written, value in parse_qsl(parts.query, keep_blank_values=True):
        name = _SYNONYMS.get(written.lower(), written.lower())
        if name in _IGNORED.split() or not (value or "@" in name):
            continue
        if name not in ("ssl", "durable") and name not in _FOR_CLIENT.split():
            if "@" in parts.query or not name.isidentifier():  # the name may be a piece of the password
                raise BadRedisUrl(_MALFORMED)
            if "password" in given:
                raise BadRedisUrl(
                    "a parameter after the password in the Redis URL is not supported. Remove it, or if it is a part of "
                    "the password, write & as %26"
                )
            raise BadRedisUrl(f"the parameter {written} of the Redis URL is not supported. Remove it")
        if not name.endswith("password") and has_password(value):
            raise BadRedisUrl(
                f"the password in the Redis URL is inside of {name}. Write & between parameters"
            )
        given.setdefault(name, value)
    return given


def _take_tls(scheme: str, given: dict[str, str]) -> str:
    """Returns the scheme that the parameter `ssl` asks for, and gives the other parameters of TLS their usual form."""
    if "ssl" in given:
        wanted = _FLAGS.get(given.pop("ssl").lower())
        if wanted is None or scheme == ("unix" if wanted else "rediss"):
            raise BadRedisUrl("ssl in the Redis URL must be true or false, and agree with the scheme")
        scheme = "rediss" if wanted else scheme
    for name, value in given.items():
        if name.startswith("ssl_") and scheme != "rediss":
            raise BadRedisUrl(
                f"{name} in the Redis URL needs TLS: begin the URL with rediss://, or remove it"
            )
        if name in _FILES and not os.access(value.replace("\0", ""), os.R_OK):
            raise BadRedisUrl(f"the file of {name} in the Redis URL cannot be read")
    if "ssl_cert_reqs" in given:
        word = given["ssl_cert_reqs"].lower().removeprefix("ssl.").removeprefix("cert_")  # as Celery has it
        given["ssl_cert_reqs"] = _CERT_REQS.get(word, word)
        if given["ssl_cert_reqs"] not in _CERT_REQS.values():
            raise BadRedisUrl("ssl_cert_reqs in the Redis URL must be one of none, optional, required")
    return scheme
