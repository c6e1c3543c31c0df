"""The route of a connection: what one end knows about who else can read it.

One end alone cannot tell. A connection to a loopback address may lead into a tunnel, and one from there may come from a proxy
or a relay. So the ends compare their routes in the handshake. They skip encryption only if both see the same two sockets of
one machine, or if both have TLS with certificates already.
"""

import asyncio
import hashlib

from quorate.core.runtime.ports import SIMULATED
from quorate.core.values.address import is_loopback

ROUTE_BYTES = 16
EXPOSED = bytes(ROUTE_BYTES)
"""The connection leaves the machine, or nothing is known about it."""
PROTECTED = b"\xff" * ROUTE_BYTES
"""The connection has TLS with certificates, or is simulated."""


def route_of(transport: asyncio.BaseTransport, *, has_tls: bool) -> bytes:
    """Return the route as this end sees it."""
    if has_tls or transport.get_extra_info(SIMULATED):
        return PROTECTED
    here, there = transport.get_extra_info("sockname"), transport.get_extra_info("peername")
    if not (isinstance(here, tuple) and isinstance(there, tuple)):
        return EXPOSED
    if here[0] != there[0] and not (is_loopback(here[0]) and is_loopback(there[0])):
        return EXPOSED
    sockets = sorted(f"{host} {port}" for host, port, *_ in (here, there))
    return hashlib.sha256(" ".join(sockets).encode()).digest()[:ROUTE_BYTES]


def needs_encryption(own: bytes, peer: bytes) -> bool:
    """Whether a connection with these routes has to be encrypted. Both ends get the same answer."""
    return own == EXPOSED or own != peer
