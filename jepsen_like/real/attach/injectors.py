"""The faults of the processes of an attached cluster. If one is cancelled or fails, leaving the cluster undoes it."""

import asyncio

from quorate.jepsen_like.real.injectors import Strike

from .cluster import AttachedCluster


def _cluster(strike: Strike) -> AttachedCluster:
    assert isinstance(strike.cluster, AttachedCluster)
    return strike.cluster


async def kill(strike: Strike) -> None:
    cluster = _cluster(strike)
    async with asyncio.TaskGroup() as group:
        ends = [group.create_task(cluster.end(name, "kill")) for name in strike.nodes]
    strike.evidence = sum(end.result() for end in ends)
    strike.detail = f"{strike.evidence} killed, as the hook pid reports"
    await strike.last()
    async with asyncio.TaskGroup() as group:
        for name in strike.nodes:
            group.create_task(cluster.start(name))


async def restart(strike: Strike) -> None:
    """Stop and start the nodes one by one. Each accepts connections again before the next one stops."""
    cluster = _cluster(strike)
    for name in strike.nodes:
        strike.evidence += await cluster.end(name, "stop")
        strike.detail = f"{strike.evidence} stopped, as the hook pid reports"
        if strike.fault.kind == "restart-drain":
            await strike.last()
        await cluster.start(name)


async def pause(strike: Strike) -> None:
    hooks = _cluster(strike).hooks

    async def look() -> None:
        strike.evidence = sum(await asyncio.gather(*(hooks.truth("paused", name) for name in strike.nodes)))
        strike.detail = f"{strike.evidence} paused, as the hook paused reports"

    await asyncio.gather(*(hooks.run("pause", name) for name in strike.nodes))
    await strike.last(look)
    await asyncio.gather(*(hooks.run("resume", name) for name in strike.nodes))
