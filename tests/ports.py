"""Finds free ports for the nodes of a test."""

import asyncio

from quorate.core import Entropy, Network, QuorateError

_FIRST, _LAST = 20_000, 32_000  # below the range for outgoing connections


async def free_ports(network: Network, entropy: Entropy, count: int) -> list[int]:
    """Return `count` ports of 127.0.0.1 that are free at this moment. Raises `QuorateError` if there are too few."""
    found: list[int] = []
    for _ in range(200):
        port = _FIRST + int(entropy.random() * (_LAST - _FIRST))
        if port in found:
            continue
        try:
            server = await network.create_server(asyncio.Protocol, "127.0.0.1", port)
        except OSError:
            continue
        server.close()
        await server.wait_closed()
        found.append(port)
        if len(found) == count:
            return found
    raise QuorateError(
        f"the test needs {count} free ports on 127.0.0.1 between {_FIRST} and {_LAST}, but found {len(found)}"
    )
