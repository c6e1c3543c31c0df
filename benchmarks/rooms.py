"""The round in which a cluster starts many named processes, called rooms, and takes over those of a killed node.

Quorate, Horde and Swarm run these same steps. Each round has a new cluster, because the last one has lost a node.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass

import psutil

from .harness import UNFINISHED
from .site import Child

NODES, CLIENTS = 3, 64
SETTLE_S = 5.0  # Horde spreads its members and processes in the background, and reports no end of that

Step = Callable[[], Awaitable[list[str]]]
"""Calls each room until it answers, and returns the nodes that have answered. Raises `TimeoutError` after `LIMIT_S`."""


@dataclass(frozen=True, slots=True)
class Cluster:
    nodes: list[Child]
    count: int  # of rooms
    start_all: Step
    call_all: Step  # by their names
    kill: Callable[[], Awaitable[float]]  # a node without clients, as `Child.kill` does


def at_least_one_each(count: int) -> int:
    """Raise a tiny number of rooms, so that each client and each node gets some."""
    return max(count, CLIENTS)


async def one_round(new_cluster: AbstractAsyncContextManager[Cluster]) -> list[float]:
    """Return the starts a second, the seconds of the takeover, and the megabytes of the largest node before it."""
    per_s = takeover_s = megabytes = UNFINISHED
    with suppress(TimeoutError):
        async with new_cluster as cluster:
            per_s = await fill(cluster)
            megabytes = max(psutil.Process(one.process.pid).memory_info().rss for one in cluster.nodes) / 1e6
            killed_at = await cluster.kill()
            await call_all(cluster, NODES - 1)
            takeover_s = time.monotonic() - killed_at
    return [per_s, takeover_s, megabytes]


async def fill(cluster: Cluster) -> float:
    """Start the rooms, and return the starts a second. A start counts only when the room's name reaches it."""
    await asyncio.sleep(SETTLE_S)
    began = time.monotonic()
    await cluster.start_all()
    await call_all(cluster, NODES)
    took_s = time.monotonic() - began
    await asyncio.sleep(SETTLE_S)
    return cluster.count / took_s


async def call_all(cluster: Cluster, nodes: int) -> None:
    """Fails unless the rooms run on so many nodes. Otherwise, a takeover might have had nothing to move."""
    owners = await cluster.call_all()
    if len(owners) != nodes:
        raise RuntimeError(f"the rooms should run on {nodes} nodes, but run on {', '.join(owners)}")
