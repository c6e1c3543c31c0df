"""The tables of states in the simulated database go wherever its log goes."""

from copy import deepcopy

import pytest

from quorate import DoesNotStart
from quorate.jepsen_like import Simulation, simulate
from quorate.jepsen_like.simulation.database import WHERE, DatabaseServer

from .test_admission import Account, post, start


def play(scene, **more):
    async def main():
        async with Simulation(store="sql", exports=[Account], **more) as sim:
            await scene(sim)

    simulate(main)


def clone(sim, name):
    server = DatabaseServer(sim.database.clock, sim.database.entropy, latency_s=0.001)
    for table in ("head", "log", "signs", "parts", "server", "has_state_tables", "fences", "states"):
        setattr(server.tables, table, deepcopy(getattr(sim.database.tables, table)))
    server.restart()
    log = server.connect(name)
    log.where = "postgresql://database/staging"
    return log


def test_workers_that_start_together_use_the_tables():
    async def scene(sim):
        assert [await post(sim.node(name), 1, range(12)) for name in sim.names] == [{1}, {2}, {3}]
        tables = sim.database.tables
        assert sum(len(tables.keys_of(owner)) for owner in tables.fences) == 12
        assert not await sim.node("n1").store.range(b"sp/")

    play(scene)


def test_a_cluster_at_rest_does_not_use_the_tables():
    async def scene(sim):
        await post(sim.node("n1"), 1)
        await sim.run_for(5)
        with sim.database.trouble("slow", calls=["load", "save"]) as trouble:
            await sim.run_for(40)
        assert not trouble.hits

    play(scene)


@pytest.mark.parametrize(("lost_s", "balance"), [(0, 111), (2, 101)])
def test_the_states_outlast_a_failover_as_far_as_the_log_does(lost_s, balance):
    async def scene(sim):
        await post(sim.node("n1"), 100)
        await sim.run_for(5)
        await post(sim.node("n1"), 10)
        sim.database.fail_over(lost_s=lost_s)
        await sim.run_for(10)
        assert await post(sim.node("n2"), 1) == {balance}
        assert all(sim.node(name).health().ready for name in sim.names)

    play(scene)


def test_a_clone_has_its_own_states():
    async def scene(sim):
        await post(await start(sim, "n1"), 100)
        assert await post(await start(sim, "n2", store=clone(sim, "n2")), -70) == {30}
        assert await post(sim.node("n1"), 1) == {101}

    play(scene, start=False)


def test_a_clone_never_writes_the_tables_of_the_original():
    async def scene(sim):
        await post(await start(sim, "n1"), 100)
        original = sim.database.connect("n2").tables_for_states()
        original.where = WHERE
        staging = await start(sim, "n2", store=clone(sim, "n2"), states=original)
        with pytest.raises(DoesNotStart, match="keeps its states in the tables of its store"):
            await post(staging, -70)
        assert await post(sim.node("n1"), 1) == {101}

    play(scene, start=False)
