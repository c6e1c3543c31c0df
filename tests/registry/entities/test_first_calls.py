"""What callers wait for while partitions get their owners: at the first call, after a kill, and in a stop."""

import asyncio
import logging
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import cache
from statistics import median

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.keys import OWNERS, WANTS, encode_name, entities_partition, partition_of

TRIP_S = 0.03


@dataclass
class TallyState:
    count: int = 0


class Tally(quorate.Durable[TallyState], name="tally"):
    def add(self):
        self.state.count += 1
        return self.state.count

    async def add_slowly(self):
        await asyncio.sleep(1)
        return self.add()


class Brief(Tally, name="brief"):
    idle_after_s = 1.0


class InMemory(quorate.Singleton[int], name="memory"):
    def take_over(self, state):
        self.count = state or 0

    def hand_over(self):
        return self.count

    def add(self):
        self.count += 1
        return self.count


@cache
def keys_by_partition():
    found = {}
    for key in range(10_000):
        found.setdefault(partition_of("", encode_name(key)).number, []).append(key)
    return list(found.values())


def apart(count):
    return [keys[0] for keys in keys_by_partition()[:count]]


@asynccontextmanager
async def cluster(nodes):
    """Each statement takes exactly `TRIP_S`."""
    async with Simulation(seed=1, nodes=nodes, exports=[Tally, Brief, InMemory], store="sql") as sim:
        sim.database.notifies = True
        sim.database.carry = lambda node, call, arrive: sim.database.clock.call_later(TRIP_S / 2, arrive)
        await sim.run_for(3)
        yield sim


def add(sim, keys, kind=Tally, method="add"):
    async def calls():
        refs = (sim.node("n1").entity(kind, key).within(30) for key in keys)
        return await asyncio.gather(*(ref.call(getattr(kind, method)) for ref in refs))

    return sim.start("n1", calls())


async def trips(sim, key, kind=Tally):
    began = sim.now
    await add(sim, [key], kind)
    return (sim.now - began) / TRIP_S


def owners(sim):
    return {one.key[len(OWNERS) :]: one for one in sim.node("n1").store.peek_range(OWNERS).value}


async def fill_second_node(sim, count):
    sim.node("n1").singletons.draining = True
    await sim.run_for(1)
    await add(sim, apart(count))
    await add(sim, apart(5), InMemory)
    sim.node("n1").singletons.draining = False
    await sim.run_for(2)


@pytest.mark.long
def test_a_first_write_takes_two_round_trips_and_six_if_its_partition_has_no_owner():
    async def main():
        async with cluster(3) as sim:
            sim.node("n1").singletons.draining = True
            await sim.run_for(1)
            new, entities, released = [], [], []
            for first, second, *_ in keys_by_partition()[:15]:
                new.append(await trips(sim, first, Brief))
                entities.append(await trips(sim, second, Brief))
                await sim.run_for(0.2)
            await sim.run_for(15)
            assert not owners(sim)
            for key in apart(15):
                released.append(await trips(sim, key, Brief))
                await sim.run_for(0.2)
            # Some calls also wait for a regular read of the log, or for a node's first use of the tables.
            assert max(entities) < 2.5
            assert median(new) < 6.5
            assert median(released) < 6.5

    simulate(main)


def test_the_leader_does_not_move_the_partitions_that_callers_have_placed():
    async def main():
        async with cluster(3) as sim:
            for key in apart(6):
                await add(sim, [key])
            await add(sim, apart(30))
            before = owners(sim)
            await sim.run_for(8)
            assert owners(sim) == before
            assert max(Counter(one.session for one in before.values()).values()) <= 13

    simulate(main)


def test_callers_on_all_nodes_agree_on_one_owner():
    async def main():
        async with cluster(3) as sim:

            async def call(short):
                return await sim.node(short).entity(Tally, 1).call(Tally.add)

            assert sorted(await asyncio.gather(*(sim.start(one, call(one)) for one in sim.names))) == [
                1,
                2,
                3,
            ]

    simulate(main)


@pytest.mark.parametrize("fault", ["crash", "pause"])
def test_first_calls_wait_for_an_owner_if_a_node_has_just_gone(fault):
    async def main():
        async with cluster(2) as sim:
            await add(sim, apart(4), InMemory)  # the nodes have a link
            getattr(sim, fault)("n2")
            assert await add(sim, apart(6)) == [1] * 6

    simulate(main)


def test_a_node_that_is_appointed_while_it_closes_handles_no_message():
    async def main():
        async with cluster(2) as sim:
            sim.node("n1").singletons.draining = True
            await sim.start("n2", sim.node("n2").singletons.lowlevel.give_up())
            await sim.run_for(1)
            call = add(sim, [1], InMemory)
            await sim.run_for(1)
            assert not call.done()
            sim.node("n1").singletons.draining = False
            await sim.stop("n2", drain_s=None)
            assert await call == [1]

    simulate(main)


@pytest.mark.long
def test_after_a_kill_the_partitions_that_callers_wait_for_go_first():
    async def main():
        async with cluster(2) as sim:
            await fill_second_node(sim, 900)
            sim.kill("n2")
            await sim.run_for(0.5)
            called = apart(900)[::90]
            assert await add(sim, called) == [2] * 10
            await sim.run_for(5)
            fences = {name: one.mod_revision for name, one in owners(sim).items()}
            last = max(fences[entities_partition("tally", encode_name(key))] for key in called)
            assert len(fences) == len(sim.node("n1").singletons.partitions()) == 15
            specs = sim.node("n1").store.peek_range(WANTS).value
            assert len(specs) == 905
            assert sum(one.mod_revision <= last for one in specs) <= 400

    simulate(main)


@pytest.mark.long
def test_a_stop_releases_resting_partitions_and_fails_no_call(caplog):
    async def main():
        async with cluster(2) as sim:
            await fill_second_node(sim, 400)
            keys, rows = apart(400), sim.database.tables.head.last
            calls = [add(sim, [keys.pop()], method="add_slowly")]
            await sim.run_for(0.05)
            stop = asyncio.create_task(sim.stop("n2", drain_s=10))
            while not stop.done():
                calls.append(add(sim, [keys.pop(-(len(calls) % 2))]))
                await sim.run_for(0.05)
            await stop
            assert await asyncio.gather(*calls) == [[2]] * len(calls)
            assert await add(sim, apart(5), InMemory) == [2] * 5
            await sim.run_for(2)
            assert len(owners(sim)) <= len(calls) + 5
            assert sim.database.tables.head.last - rows < 150
            assert set(await add(sim, keys[::20])) == {2}

    simulate(main)
    assert not [one for one in caplog.records if one.levelno >= logging.WARNING]


@pytest.mark.long
def test_a_stop_does_not_record_releases_beyond_its_deadline_and_fails_no_call(caplog):
    async def main():
        async with cluster(2) as sim:
            await fill_second_node(sim, 600)
            keys, calls = apart(600), []
            report = await sim.start("n2", sim.node("n2").drain(0.35))
            assert len(report.left) > 200
            began, stop = sim.now, asyncio.create_task(sim.stop("n2", drain_s=None))
            while not stop.done():
                calls.append(add(sim, [keys.pop()]))
                await sim.run_for(0.001)
            assert sim.now - began < 8 * TRIP_S
            assert await asyncio.gather(*calls) == [[2]] * len(calls)
            assert await add(sim, apart(5), InMemory) == [2] * 5
            assert set(await add(sim, keys[::20])) == {2}

    simulate(main)
    assert not [one for one in caplog.records if one.levelno >= logging.WARNING]


@pytest.mark.long
def test_a_stop_loses_no_state_if_the_last_other_node_stops_meanwhile():
    async def main():
        async with cluster(2) as sim:
            await fill_second_node(sim, 300)
            began, stop = sim.now, asyncio.create_task(sim.stop("n2"))
            await sim.run_for(TRIP_S)
            await asyncio.gather(stop, sim.stop("n1"))
            assert sim.now - began < 10
            sim.restart("n1")
            await sim.up("n1")
            assert await add(sim, apart(5), InMemory) == [2] * 5
            assert set(await add(sim, apart(300)[::20])) == {2}

    simulate(main)
