"""Finds free ports for the nodes of a test."""

import asyncio
import os

from quorate.core import Entropy, Network, QuorateError

_ALL = range(20_000, 32_000)  # the kernel gives none of these to outgoing connections


def share_of(worker: int, workers: int) -> range:
    """Return the ports of one worker of pytest.

    A port stays free until its node has started. If two workers chose the same, the nodes of one test would join
    the cluster of the other.
    """
    size = len(_ALL) // workers
    return _ALL[worker % workers * size :][:size]


PORTS = share_of(
    int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")),
    int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1")),
)


async def free_ports(network: Network, entropy: Entropy, count: int) -> list[int]:
    """Return `count` ports of 127.0.0.1 that are free at this moment. Raises `QuorateError` if there are too few."""
    found: list[int] = []
    for _ in range(200):
        port = PORTS[int(entropy.random() * len(PORTS))]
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
        f"the test needs {count} free ports on 127.0.0.1 between {PORTS[0]} and {PORTS[-1]}, but found {len(found)}"
    )
