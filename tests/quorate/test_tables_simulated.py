"""The tables of states in the simulated database go wherever its log goes."""

from copy import deepcopy

import pytest

from quorate import DoesNotStart, Name, Singleton
from quorate.consensus import Delete
from quorate.durable.stores.port import Fence
from quorate.durable.stores.records import SETTING
from quorate.durable.stores.tenancy import ID_BYTES, LASTING, TENANT
from quorate.jepsen_like import Simulation, simulate
from quorate.jepsen_like.simulation.database import WHERE, DatabaseServer
from quorate.jepsen_like.simulation.state_tables import SimStates

from .test_admission import Account, post, start


class Clock(Singleton):
    def tick(self):
        return 1


def play(scene, exports=(Account,), **more):
    async def main():
        async with Simulation(store="sql", exports=exports, **more) as sim:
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


def test_the_first_claim_of_another_worker_is_not_that_of_another_cluster(monkeypatch, caplog):
    async def scene(sim):
        node, fences = await start(sim, "n1"), SimStates.fences
        tenant = Fence(0, int.from_bytes(node.store.cluster_id[:ID_BYTES], "big"), LASTING)

        async def overtaken(states):
            sim.database.tables.fences.update({TENANT: tenant, b"sother": Fence(0, 1, 1)})
            return await fences(states)

        monkeypatch.setattr(SimStates, "fences", overtaken)
        assert await post(node, 1) == {1}

    play(scene, start=False)
    assert "another cluster" not in caplog.text


def test_a_cluster_at_rest_does_not_use_the_tables():
    async def scene(sim):
        await post(sim.node("n1"), 1)
        await sim.run_for(5)
        with sim.database.trouble("slow", calls=["load", "save"]) as trouble:
            await sim.run_for(40)
        assert not trouble.hits

    play(scene)


@pytest.mark.long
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


def test_a_cluster_without_states_never_uses_the_tables():
    async def scene(sim):
        with sim.database.trouble("slow", calls=["load", "save"]) as trouble:
            node = await start(sim, "n1")
            assert await (await node.singleton(Name(Clock, "clock"))).call(Clock.tick) == 1
            assert await node.entity(Clock, 1).call(Clock.tick) == 1
            await sim.run_for(40)
        assert not trouble.hits

    play(scene, [Clock], start=False)


def test_first_states_that_an_earlier_release_has_stored_stay_where_they_are(caplog):
    async def scene(sim):
        client = await start(sim, "n1", weight=0)
        sim.database.tables.has_state_tables = False  # such a node knows neither of them, nor the record
        await post(await start(sim, "n2"), 100)
        await sim.stop("n2")
        await client.store.txn([], [Delete(SETTING)])
        sim.database.tables.has_state_tables = True
        assert await post(await start(sim, "n2"), 1) == {101}

    play(scene, start=False)
    assert "does not fit" not in caplog.text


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
