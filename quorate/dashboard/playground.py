"""A cluster to look at: three processes on this machine, with counters that are in use, jobs and entities. For `quorate ui --demo`."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from quorate.demo.scene import increment
from quorate.demo.workload import KEYS, Demo
from quorate.jepsen_like.real.cluster import RealCluster
from quorate.jepsen_like.real.machine import Machine
from quorate.jepsen_like.real.spec import RealSpec

from .shop import Shop

COUNTERS = 41
RESTART_S = 20.0  # after a node has ended
RATE = 20.0  # increments per second


@asynccontextmanager
async def playground(store: str = "raft") -> AsyncIterator[RealCluster]:
    """Run the nodes of the demo, start the counters, and fill the carts. Only `keep_busy` restarts a node."""
    keys = KEYS[:COUNTERS]
    # The first counters get more increments, so that the page has something to rank.
    uneven = [key for step in range(1, COUNTERS + 1) for key in keys[: COUNTERS // step]]
    spec = RealSpec(f"{Shop.__module__}:Shop", nodes=3, network="proxy")
    cluster = RealCluster(spec, arguments=[uneven], store=store, apps=spec.names)
    cluster.writes = False
    async with cluster:
        with cluster.holding(cluster.spec.names):
            await cluster.context.on(cluster.spec.names[0], Demo.read, keys)
            await cluster.context.on(cluster.spec.names[0], Shop.fill_carts)
            yield cluster


async def keep_busy(cluster: RealCluster, say: Callable[[str], object], restart_s: float = RESTART_S) -> None:
    """Increment the counters, and restart each node that ends, until this is cancelled."""
    context = cluster.context

    async def clients() -> None:
        while True:
            await increment(cluster, RATE)
            context.entries.clear()  # no checker reads them
            context.homes.clear()

    async def restart(machine: Machine) -> None:
        while True:
            await machine.exited()
            say(f"{context.full(machine.name)} has ended, and starts again in {restart_s:g} s")
            await context.sleep(restart_s)
            await machine.start()
            say(f"{context.full(machine.name)} is back as process {machine.pid}")

    await asyncio.gather(clients(), *map(restart, cluster.machines.values()))
