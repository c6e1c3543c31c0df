"""With `quick_takeover=False`, the session of a dead node has to expire. `test_deaths.py` has the lock files."""

import asyncio

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate


class Idle(quorate.GenServer):
    pass


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("quick", [True, False])
def test_the_setting_of_the_dead_node_decides_whether_its_restart_frees_its_names(nodes, quick):
    async def main():
        async with Simulation(nodes=nodes, timing=quorate.Timing(session_ttl_s=10), start=False) as sim:
            sim.configure("n1", quick_takeover=quick)
            for name in sim.names:
                sim.restart(name)
            node = await sim.up("n1")
            await node.ready()
            await node.registry.register("name", await node.start(Idle))
            sim.crash("n1")
            sim.configure("n1", quick_takeover=not quick)
            sim.restart("n1")
            node = await sim.up("n1")
            await asyncio.sleep(8)
            assert (await node.registry.whereis("name") is None) == quick
            await node.ready()
            assert await node.registry.whereis("name") is None

    simulate(main)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"quick_takeover": "no"}, "True or False"),
        ({"quick_takeover": False, "watchdog": True}, "leave out one"),
    ],
)
def test_an_unclear_setting_is_refused(options, text):
    with pytest.raises(quorate.ConfigError, match=text):
        quorate.Node(store="memory", **options)
