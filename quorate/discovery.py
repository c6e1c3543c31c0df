"""Ways for a node to find others: `Node(..., discovery=discovery.Dns("billing.prod.svc.cluster.local", 9101))`.

Write your own as a subclass of `Discovery`.
"""

from quorate.core import (
    Address,
    ConfigError,
    Discovery,
    Dns,
    DnsService,
    Kubernetes,
    Multicast,
    SharedFile,
    Static,
)
from quorate.core.authentication.cookie import Cookie, keys_of

__all__ = ["Discovery", "Dns", "DnsService", "Kubernetes", "Multicast", "SharedFile", "Static", "parse"]

FORMS = "file:PATH, dns:HOST:PORT, srv:NAME, kubernetes:SELECTOR:PORT or multicast"


def parse(text: str, *, name: str, cookie: Cookie) -> Discovery:
    """Create a discovery from one of `FORMS`, for the node `name`. Raises `ConfigError`."""
    kind, _, rest = text.partition(":")
    match kind:
        case "file" if rest:
            return SharedFile(rest)
        case "dns":
            address = Address.parse(rest)
            return Dns(address.host, address.port)
        case "srv" if rest:
            return DnsService(rest)
        case "kubernetes":
            selector, _, port = rest.rpartition(":")
            if selector and port.isdecimal():
                return Kubernetes(selector, int(port))
        case "multicast" if not rest:
            return Multicast(name, keys_of(cookie).each)
    raise ConfigError(f"{text!r} is not a known discovery: use {FORMS}")
