"""A cluster to look at: three processes on this machine, with counters that are in use. For `quorate ui --demo`."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from quorate.core import QuorateError, Runtime, sleep, timeout
from quorate.demo.cluster import Cluster
from quorate.demo.ports import free_ports
from quorate.demo.settings import NODES, counter_of

COUNTERS = 41
RESTART_S = 20.0  # after a node has ended
PAUSE_S = 0.05  # between two increments


@asynccontextmanager
async def playground(runtime: Runtime, folder: Path, cookie: str) -> AsyncIterator[Cluster]:
    """Run the nodes of the demo with their data in `folder`, and start the counters."""
    ports = await free_ports(runtime.network, runtime.entropy, len(NODES))
    cluster = Cluster(runtime.clock, folder, ports, cookie, lambda child, event: None)
    try:
        children = await cluster.start_all()
        while not all([(await child.request("status"))["session_valid"] for child in children]):
            await sleep(runtime.clock, PAUSE_S)
        await children[0].request("start", keys=[counter_of(number) for number in range(COUNTERS)])
        yield cluster
    finally:
        await cluster.close()


async def keep_busy(
    runtime: Runtime, cluster: Cluster, say: Callable[[str], object], restart_s: float = RESTART_S
) -> None:
    """Increment the counters, and restart each node that ends, until this is cancelled."""

    async def increment() -> None:
        while True:
            await sleep(runtime.clock, PAUSE_S)
            if serving := cluster.serving:
                child = serving[int(runtime.entropy.random() * len(serving))]
                with suppress(QuorateError, TimeoutError):
                    async with timeout(runtime.clock, 1.0):
                        await child.request(
                            "increment", key=counter_of(int(runtime.entropy.random() ** 2 * COUNTERS))
                        )

    async def restart(name: str) -> None:
        while True:
            await cluster.children[name].wait()
            say(f"{name} has ended, and starts again in {restart_s:g} s")
            await sleep(runtime.clock, restart_s)
            with suppress(QuorateError, TimeoutError):
                say(f"{name} is back as process {(await cluster.start(name)).process.pid}")

    await asyncio.gather(increment(), *map(restart, cluster.names))
