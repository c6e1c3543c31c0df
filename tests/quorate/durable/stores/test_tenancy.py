"""A database serves one cluster. Another one is refused, and changes nothing in it."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from quorate import CallError, DoesNotStart
from quorate.durable.stores.tenancy import TENANT
from quorate.jepsen_like import Simulation, simulate

from .ledger import Ledger
from .support import Database, both, cluster, find


def refused():
    return pytest.raises(DoesNotStart, match=r"belongs to another cluster.*quorate accept-states")


@asynccontextmanager
async def single_node(database):
    """A node with its store in memory."""
    async with Simulation(seed=2, nodes=1, exports=[Ledger], start=False) as sim:
        sim.configure("n1", states=database, store="memory", voters=(), cluster=())
        sim.restart("n1")
        await sim.up("n1")
        yield sim


def filled(entity):
    database = Database()

    async def main():
        async with cluster(Ledger, states=database) as sim:
            await (await find(sim, Ledger, entity=entity)).call(Ledger.put, a=1)

    simulate(main)
    return database


@both
@pytest.mark.parametrize(
    "recorded", [True, pytest.param(False, marks=pytest.mark.long)], ids=["recorded", "of an earlier version"]
)
def test_another_cluster_is_refused_until_it_takes_over(entity, recorded):
    database = filled(entity)
    if not recorded:
        del database.fences[TENANT]
    before = dict(database.fences)

    async def main():
        async with cluster(Ledger, states=database, seed=2) as sim:
            ledger = await find(sim, Ledger, entity=entity)
            with refused():
                await ledger.call(Ledger.read)
            assert database.fences == before
            await sim.node("n2").singletons.accept_state_store()
            await sim.run_for(1 if entity else 61)  # a singleton pauses between two starts
            await ledger.call(Ledger.put, b=2)
            assert await ledger.call(Ledger.read) == {"a": 1, "b": 2}

    simulate(main)


def test_a_cluster_records_itself_in_its_database_of_an_earlier_version():
    async def main():
        async with cluster(Ledger, states=(database := Database())) as sim:
            await (await find(sim, Ledger, entity=True)).call(Ledger.put, a=1)
            record = database.fences.pop(TENANT)
            await sim.stop("n1")
            sim.restart("n1")
            await sim.up("n1")
            await sim.run_for(1)
            assert database.fences[TENANT] == record

    simulate(main)


def test_a_cluster_goes_on_after_a_node_of_an_earlier_version_has_raised_a_fence():
    async def main():
        async with cluster(Ledger, states=(database := Database())) as sim:
            ledger = await find(sim, Ledger, entity=True)
            await ledger.call(Ledger.put, a=1)
            [owner] = database.fences.keys() - {TENANT}
            database.fences[owner] = database.fences[owner]._replace(era=1, ownership=1)
            with pytest.raises(CallError, match="StaleFence"):
                await ledger.call(Ledger.put, b=2)
            await ledger.call(Ledger.put, c=3)
            assert await ledger.call(Ledger.read) == {"a": 1, "c": 3}

    simulate(main)


@pytest.mark.long
def test_a_cluster_whose_database_was_taken_over_neither_writes_nor_deletes():
    async def main():
        async with cluster(Ledger, states=(database := Database())) as sim:
            ledger = await find(sim, Ledger, entity=False)
            await ledger.call(Ledger.put, a=1)
            taken = {owner: fence._replace(era=1, ownership=1) for owner, fence in database.fences.items()}
            database.fences = dict(taken)
            with pytest.raises(CallError, match="StaleFence"):
                await ledger.call(Ledger.put, b=2)
            with refused():
                await ledger.call(Ledger.read)
            await sim.node("n1").singletons.remove("x")
            await sim.run_for(12)
            assert database.fences == taken and not database.is_empty()

    simulate(main)


@both
def test_a_single_node_reads_a_database_without_a_record_and_leaves_no_trace(entity):
    database = filled(entity)
    del database.fences[TENANT]
    before = dict(database.fences)

    async def main():
        async with single_node(database) as sim:
            assert await (await find(sim, Ledger, entity=entity)).call(Ledger.read) == {"a": 1}

    simulate(main)
    assert database.fences == before


@pytest.mark.parametrize("other", ["keeps writing", "has written"])
def test_a_single_node_does_not_write_over_the_cluster_of_an_earlier_version(other):
    database = filled(entity=True)
    del database.fences[TENANT]
    [owner] = database.fences
    [key] = [key for (_, key), parts in database.parts.items() if parts]

    async def write():
        fence = database.fences[owner]
        await database.save(owner, key, fence._replace(write=fence.write + 1), {b"count": b"\x01"})

    async def keep_writing():
        while True:
            await write()
            await asyncio.sleep(1)

    async def main():
        async with single_node(database) as sim:
            ledger = await find(sim, Ledger, entity=True)
            await ledger.call(Ledger.read)
            writing = asyncio.create_task(keep_writing() if other == "keeps writing" else write())
            with pytest.raises(CallError, match="another cluster"):
                await ledger.call(Ledger.put, b=2)
            writing.cancel()

    simulate(main)
    assert (TENANT in database.fences) == (other == "has written")
    assert not any(b"accounts\0sb" in changes for changes in database.written)


def test_a_single_node_deletes_a_singleton_that_it_has_only_read():
    database = filled(entity=False)
    del database.fences[TENANT]

    async def main():
        async with single_node(database) as sim:
            await (await find(sim, Ledger, entity=False)).call(Ledger.read)
            await sim.node("n1").singletons.remove("x")
            assert await (await find(sim, Ledger, entity=False)).call(Ledger.read) == {}

    simulate(main)


def test_a_single_node_finds_its_states_after_it_was_killed():
    async def main():
        async with single_node(Database()) as sim:
            await (await find(sim, Ledger, entity=True)).call(Ledger.put, a=1)
            sim.crash("n1")
            sim.restart("n1")
            node = await sim.up("n1")
            assert await node.entity(Ledger, "x").call(Ledger.read) == {"a": 1}

    simulate(main)
