"""An object whose nodes die soon after its start is named, and held back."""

import re

import pytest

import quorate
from benchmarks.rows.deaths import count_kills
from quorate.jepsen_like import Simulation, simulate
from quorate.monitoring.troubles import list_troubles
from tests.quorate.blocking.programs import Programs, until


def report_class(starts, *, is_partitioned=False):
    class Report(quorate.Singleton, name="report"):
        partitioned = is_partitioned

        def take_over(self, state):
            starts.append(self.pid.node)

    return Report


async def next_start(sim, starts):
    """Returns the node, and how long that took."""
    began = sim.now
    while not starts:
        assert sim.now < began + 60
        await sim.run_for(0.1)
    return sim.short(starts.pop()), sim.now - began


def held_back(node):
    troubles = list_troubles(node.store, node.singletons.lowlevel.survey.directory, None)
    return [one["names"] for one in troubles if one["kind"] == "death"]


@pytest.mark.parametrize("is_partitioned", [False, True])
def test_it_is_named_until_it_is_resumed_even_on_the_only_node(is_partitioned, caplog):
    starts = []
    kind = report_class(starts, is_partitioned=is_partitioned)

    async def main():
        async with Simulation(seed=1, nodes=1, store="sql", exports=[kind]) as sim:
            await sim.node("n1").singleton(quorate.Name(kind, "report"))
            for _ in range(6):
                await next_start(sim, starts)
                sim.kill("n1")
                sim.restart("n1")
            await sim.run_for(20)
            assert not starts
            assert held_back(sim.node("n1")) == [["report"]]
            await sim.node("n1").singletons.resume("report")
            assert (await next_start(sim, starts))[1] < 2
            await sim.run_for(1)
            assert held_back(sim.node("n1")) == []

    simulate(main)
    subject = "the partition report/" if is_partitioned else "the singleton 'report'"
    assert f"holding back {subject}" in caplog.text


async def kill_until_held(sim, starts):
    for _ in range(6):
        await next_start(sim, starts)
        sim.kill("n1")
        sim.restart("n1")
    await sim.run_for(5)
    starts.clear()
    assert held_back(sim.node("n1"))


@pytest.mark.long
@pytest.mark.parametrize("is_partitioned", [False, True])
def test_a_removal_ends_the_hold(is_partitioned):
    starts = []
    name = quorate.Name(report_class(starts, is_partitioned=is_partitioned), "report")

    async def main():
        async with Simulation(seed=1, nodes=1, store="sql", exports=[name.kind]) as sim:
            await sim.node("n1").singleton(name)
            await kill_until_held(sim, starts)
            await sim.node("n1").singletons.remove(name, timeout_s=2)
            await sim.run_for(1)
            assert not starts and held_back(sim.node("n1")) == []
            await sim.node("n1").singleton(name)
            assert (await next_start(sim, starts))[1] < 2

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("is_partitioned", [False, True])
def test_each_new_version_gets_one_start_without_a_wait(is_partitioned):
    starts = []
    kind = report_class(starts, is_partitioned=is_partitioned)

    async def main():
        async with Simulation(seed=1, nodes=1, store="sql", exports=[kind], version="2") as sim:
            await sim.node("n1").singleton(quorate.Name(kind, "report"))
            await kill_until_held(sim, starts)
            for version, is_new in (("3", True), ("1", True), ("3", False), ("2", False)):
                sim.kill("n1")
                sim.configure("n1", version=version)
                sim.restart("n1")
                await sim.start("n1", (await sim.up("n1")).ready())
                await sim.run_for(1)
                assert bool(starts) == is_new
                starts.clear()

    simulate(main)


def test_calls_wait_for_a_singleton_that_a_fault_run_kills_again_and_again():
    class Counter(quorate.Singleton, name="counter"):
        def where(self):
            return self.pid.node

    async def main():
        async with Simulation(seed=1, nodes=1, store="sql", exports=[Counter]) as sim:
            for _ in range(8):
                node = await sim.up("n1")
                ref = await node.singleton(quorate.Name(Counter, "counter"))
                assert await ref.within(20).call(Counter.where) == node.name
                await sim.run_for(5)
                sim.kill("n1")
                sim.restart("n1")

    simulate(main)


@pytest.mark.parametrize("is_outage", [False, True])
def test_nodes_that_are_only_cut_off_do_not_count(is_outage, caplog):
    starts = []
    kind = report_class(starts)

    async def main():
        async with Simulation(seed=1, nodes=3, exports=[kind], grace_s=0) as sim:
            await sim.node("n1").singleton(quorate.Name(kind, "report"))
            for _ in range(5):
                owner, _ = await next_start(sim, starts)
                await sim.run_for(2)
                for name in sim.names if is_outage else [owner]:
                    sim.isolate(name)
                await sim.run_for(6)
                sim.heal()
            await next_start(sim, starts)

    simulate(main)
    assert "holding back" not in caplog.text


def test_it_kills_at_most_seven_nodes_in_90_s():
    assert 3 < count_kills() <= 7


@pytest.mark.long
@pytest.mark.parametrize("seed", [2, 4])
def test_the_wait_triples_although_sessions_are_long(seed):
    starts = []
    report = report_class(starts)

    async def main():
        async with Simulation(seed=seed, nodes=5, store="sql", preset="wan", exports=[report]) as sim:
            await sim.run_for(1)
            await sim.node("n1").singletons.create(quorate.Name(report, "report"))
            until_s, died_at, deaths = sim.now + 400, {}, 0
            while sim.now < until_s:
                await sim.run_for(0.25)
                if starts:
                    await sim.run_for(1)
                    sim.crash(name := sim.short(starts.pop()))
                    died_at[name], deaths = sim.now, deaths + 1
                for name in [name for name, at in died_at.items() if sim.now > at + 20]:
                    sim.restart(name)
                    del died_at[name]
            return deaths

    assert simulate(main) <= 10


WORKER = """
import pathlib, asyncio, logging, os, quorate
from quorate.monitoring.troubles import list_troubles
from tools import say

@quorate.only_one("thumbnails")
async def thumbnails(own):
    while not os.path.exists("poisoned"):
        await asyncio.sleep(0.02)
    os._exit(1)

class Room(quorate.Singleton, name="room"):
    def ping(self):
        pass

async def main():
    async with quorate.Node(store=pathlib.Path.cwd() / "quorate.db", exports=[thumbnails, Room]) as node:
        await node.ready()
        rooms = [await node.singleton(quorate.Name(Room, number)) for number in range(10)]
        say("ready")
        while True:
            try:
                await asyncio.gather(*(room.call(Room.ping) for room in rooms))
            except quorate.QuorateError:
                pass
            else:
                for one in list_troubles(node.store, node.singletons.lowlevel.survey.directory, None):
                    say("all rooms answer, beside", one["kind"], one["names"], one["failures"])
            await asyncio.sleep(0.1)

logging.basicConfig()
asyncio.run(main())
"""


@pytest.mark.long
@pytest.mark.nightly
def test_real_workers_serve_their_other_objects_beside_a_loop_that_ends_its_process(tmp_path):
    with Programs(tmp_path) as programs:
        programs.write(worker=WORKER)
        workers = [programs.start("worker.py") for _ in range(3)]
        for worker in workers:
            worker.says("ready")
        (tmp_path / "poisoned").touch()

        def has_calmed_down():
            alive = [one for one in workers if one.poll() is None]
            workers.extend(programs.start("worker.py") for _ in range(3 - len(alive)))
            serves = any(re.search(r"beside death \['thumbnails'\] [4-9]", one.output()) for one in alive)
            # The warning follows the stored failure, and may name the neighbours too.
            return serves and any(re.search("holding back .*'thumbnails'", one.output()) for one in workers)

        until(has_calmed_down, lambda: "\n".join(one.output()[-1000:] for one in workers))
        assert len(workers) - 3 <= 10
