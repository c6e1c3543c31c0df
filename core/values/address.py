"""Names and addresses of nodes: `app@host:port`.

A node's name contains the address on which it listens, so no port mapper is needed. Parsing does not resolve host
names; the `Network` port resolves them for each connection attempt.
"""

import re
from dataclasses import dataclass
from typing import Self

from quorate.core.errors import ConfigError

from .passwords import without_password

NAME_LIMIT = 255  # characters of a whole node name
_APP = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.\-]{0,63}")
_HOST = re.compile(r"[A-Za-z0-9_]([A-Za-z0-9_.\-]*[A-Za-z0-9_.])?")
_IPV4 = re.compile(r"[0-9]{1,3}(\.[0-9]{1,3}){3}")
_IPV6 = re.compile(r"[0-9A-Fa-f:.]*:[0-9A-Fa-f:.]*(%[A-Za-z0-9_.\-]+)?")


@dataclass(frozen=True, slots=True, order=True)
class Address:
    """A listening address: `host:port`, with an IPv6 host in brackets (`[::1]:9101`)."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse `host:port`. Raises `ConfigError`."""
        _require_one_address(text)
        return cls(*_host_and_port(text, text))


@dataclass(frozen=True, slots=True, order=True)
class NodeName:
    """The name of a node, `app@host:port`, which includes its listening address."""

    app: str
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.app}@{self.address}"

    @property
    def address(self) -> Address:
        return Address(self.host, self.port)

    @classmethod
    def parse(cls, text: str, *, own: bool = False) -> Self:
        """Parse `app@host:port`. A node's `own` name may have no port, or port 0, for any free one. Raises `ConfigError`."""
        if len(text) > NAME_LIMIT:
            raise ConfigError(
                f"node name {text[:40]!r}… has {len(text)} characters; at most {NAME_LIMIT} are allowed"
            )
        _require_one_address(text)
        if len(text.split()) > 1:
            raise ConfigError(
                f"{text!r} is not a valid node name, because it contains a space; separate several names by commas"
            )
        app, at, where = text.partition("@")
        if not at:
            raise ConfigError(
                f"node name {text!r} has no '@'; a name looks like app@host:port, as in web@10.0.0.1:9101"
            )
        if not _APP.fullmatch(app):
            raise ConfigError(
                f"node name {text!r}: the part before '@' must be 1 to 64 letters, digits, '_', '-' or '.', "
                f"and start with a letter or digit; it is {app!r}"
            )
        if own and (":" not in where or where.endswith("]")):
            where += ":0"
        return cls(app, *_host_and_port(where, text, lowest=0 if own else 1))


def parse_seed(text: str) -> tuple[Address, str | None]:
    """Parse a seed: `host:port`, or a node name, which the node there must then have. Raises `ConfigError`."""
    if "@" in text:
        name = NodeName.parse(text)
        return name.address, str(name)
    return Address.parse(text), None


def _require_one_address(text: str) -> None:
    """Refuse a URL and a list, whose colons would be taken for those of an IPv6 address."""
    if "://" in text:
        scheme = re.split(r"\W", text.partition("://")[0])[-1]
        raise ConfigError(
            f"{without_password(text)!r} has the scheme {scheme}://, but is to be an address, not a URL: "
            "write host:port, or app@host:port for a node"
        )
    if "," in text:
        raise ConfigError(
            f"{text!r} has a comma, but is to be one address: give only one, or in a list, each as an item of its own"
        )


def _host_and_port(where: str, whole: str, lowest: int = 1) -> tuple[str, int]:
    host, colon, port_text = where.rpartition(":")
    if not colon:
        raise ConfigError(f"{whole!r} has no port; write it as host:port, as in 10.0.0.1:9101")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
        # A template such as `[$(POD_IP)]:9101` has to suit both families.
        if not (_IPV6.fullmatch(host) or _IPV4.fullmatch(host)):
            raise ConfigError(f"{whole!r}: {host!r} in brackets is not a valid IPv6 address")
    elif ":" in host:
        raise ConfigError(f"{whole!r}: write an IPv6 address in brackets, as in [::1]:9101")
    elif not _HOST.fullmatch(host):
        raise ConfigError(f"{whole!r}: {host!r} is not a valid host name or address")
    if not (port_text.isascii() and port_text.isdigit()) or len(port_text) > 5:
        raise ConfigError(f"{whole!r}: the port must be a number from 1 to 65535; it is {port_text!r}")
    port = int(port_text)
    if not lowest <= port <= 65535:
        raise ConfigError(f"{whole!r}: the port must be from 1 to 65535; it is {port}")
    return host, port


def without_needless_brackets(node: str) -> str:
    """`app@[10.0.0.1]:9101` as `app@10.0.0.1:9101`, the form in which names are compared."""
    return re.sub(rf"\[({_IPV4.pattern})\]", r"\1", node)


def has_no_port(node: str) -> bool:
    """Whether the open node with this name listens nowhere. Such a node has no links."""
    return node.endswith(":0")


def is_loopback(host: str) -> bool:
    """Whether `host` is a loopback address, judging by its text alone."""
    return host == "localhost" or host == "::1" or host.startswith("127.")
