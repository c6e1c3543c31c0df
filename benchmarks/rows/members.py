"""A thousand members in one group, simulated: their links and messages at rest, a join, and a split in halves."""

import asyncio
import logging
from collections.abc import Sequence
from functools import partial
from statistics import mean

from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.site import Site
from benchmarks.worker import Host
from quorate.jepsen_like import Simulation, simulate

from .names import Idle

MANY, FEW, VOTERS = 1000, 20, 3
AT_ONCE = 50  # members that start
REST_S, SPLIT_S, LIMIT_S = 5.0, 10.0, 60.0


async def _join(sim: Simulation, name: str, group: str) -> None:
    sim.node(name).groups.join(group, await sim.node(name).start(Idle))


async def _until_seen(sim: Simulation, names: Sequence[str], group: str, count: int, step_s: float) -> float:
    """Returns the seconds until each of these nodes has seen so many members."""
    began = sim.now
    for name in names:
        while len(sim.node(name).groups.members(group)) != count:
            assert sim.now < began + LIMIT_S, f"{name} does not see {count} members"
            await sim.run_for(step_s)
    return sim.now - began


async def _figures(count: int) -> list[float]:
    async with Simulation(nodes=count, members=count - VOTERS, start=False) as sim:
        names = sim.names
        for first in range(0, count, AT_ONCE):
            for name in names[first : first + AT_ONCE]:
                sim.restart(name)
            for name in names[first : first + AT_ONCE]:
                await (await sim.up(name)).ready()
        await asyncio.gather(*(sim.start(name, _join(sim, name, "all")) for name in names))
        await _until_seen(sim, names, "all", count, 0.25)
        await sim.run_for(REST_S)
        before = sim.stats().messages
        await sim.run_for(2.0)
        messages = (sim.stats().messages - before) / 2.0 / count
        links = [len(sim.node(name).nodes()) for name in names[VOTERS:]]

        await sim.start(names[-1], _join(sim, names[-1], "one"))
        join_s = await _until_seen(sim, names, "one", 1, 0.001)

        halves = names[::2], names[1::2]
        for name in halves[0]:
            for other in halves[1]:
                sim.cut(name, other)
        split_s = sum([await _until_seen(sim, half, "all", len(half), 0.25) for half in halves])
        await sim.run_for(max(0.0, SPLIT_S - split_s))
        sim.heal()
        return [
            mean(links),
            messages,
            max(links),
            join_s,
            split_s,
            await _until_seen(sim, names, "all", count, 0.25),
        ]


async def figures(host: Host, count: int) -> list[float]:
    logging.disable(logging.ERROR)  # each node would report each cut link
    return await asyncio.to_thread(simulate, partial(_figures, count))


async def _among(site: Site, count: int) -> Round:
    return (await site.worker()).bind(figures, max(2 * VOTERS, site.size.of(count)))


def rows() -> list[Row]:
    title = f"{MANY:,} members in one group"
    return [
        Row(
            "members-group",
            [
                Figure(f"{title}: links of each", "", Target(most=1.5)),
                Figure(f"{title}: messages of each at rest", "/s", Target(most=1.5)),
                Figure(f"{title}: most links of a member", ""),
                Figure(f"{title}: until all see a join", "s", Target(most=2, absolute=True)),
                Figure(f"{title}: until each half of a split sees only itself", "s"),
                Figure(f"{title}: until all see all after the heal", "s", Target(most=10, absolute=True)),
            ],
            f"Simulated, with three voters. The split lasts at least {SPLIT_S:.0f} s, so one half loses its sessions.",
            partial(_among, count=MANY),
            {f"with {FEW}:": partial(_among, count=FEW)},
            rounds=1,
            limit_s=7200.0,
        )
    ]
