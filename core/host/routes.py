"""Finds the address under which other machines know this one."""

import asyncio
import socket
from contextlib import suppress

RESOLVE_S = 2.0  # for a name
_ANY_PORT = 5432


async def source_towards(host: str) -> str | None:
    """Return the address of this machine on the route to a host. None if that is unknown, or has no route. No packet is sent to it."""
    with suppress(OSError, UnicodeError):
        try:
            found = socket.getaddrinfo(host, _ANY_PORT, type=socket.SOCK_DGRAM, flags=socket.AI_NUMERICHOST)
        except socket.gaierror:
            async with asyncio.timeout(RESOLVE_S):
                found = await asyncio.get_running_loop().getaddrinfo(host, _ANY_PORT, type=socket.SOCK_DGRAM)
        for family, kind, _, _, address in found:
            with suppress(OSError), socket.socket(family, kind) as probe:
                probe.connect(address)
                return str(probe.getsockname()[0])
    return None
