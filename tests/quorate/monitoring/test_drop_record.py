"""A dropped state outlasts its node: the other nodes list it and export it, for an hour."""

import asyncio
from collections import Counter

import pytest
from prometheus_client import CollectorRegistry

import quorate
from quorate.consensus import Put
from quorate.jepsen_like import Simulation, simulate
from quorate.metrics import NodeCollector
from quorate.monitoring.troubles import list_troubles
from quorate.registry.records.drops import DropEntry, encode_drops
from quorate.registry.records.failures import WINDOW_S
from quorate.registry.records.keys import DROPS
from quorate.registry.records.troubles import DROP, Failure, Trouble


class Table(quorate.Singleton[bytes], name="table"):
    copy_every_s = 600

    def take_over(self, state):
        self.mistake = ""

    def hand_over(self):
        if self.mistake == "raises":
            raise OSError("no state")
        return bytes(2_000_000) if self.mistake == "large" else b""

    def reconcile(self, parked):
        pass

    def spoil(self, mistake):
        self.mistake = mistake

    def fail(self):
        raise OSError("a bug")


def in_cluster(story, **settings):
    async def main():
        async with Simulation(seed=1, exports=[Table], **settings) as sim:
            await story(sim)

    simulate(main)


async def table_on(sim, node, name="poker"):
    table = await sim.node("n1").singleton(quorate.Name(Table, name))
    await sim.node("n1").singletons.move(name, sim.full(node))
    while sim.node(node).singletons.pid_of(name) is None:
        await sim.run_for(0.2)
    return table


def listed(sim, name):
    node = sim.node(name)
    troubles = list_troubles(node.store, node.singletons.lowlevel.survey.directory, None)
    drops = [one for one in troubles if one["kind"] == "drop"]
    return [(one["method"], sorted(one["names"]), sorted(map(sim.short, one["nodes"]))) for one in drops]


async def exported(sim, name):
    async def scrape():
        families = NodeCollector(sim.node(name), CollectorRegistry()).collect()
        (family,) = [one for one in families if one.name == "quorate_states_dropped_lately"]
        return +Counter({one.labels["reason"]: one.value for one in family.samples})

    return await sim.start(name, scrape())


@pytest.mark.parametrize("store", ["raft", "sql"])
@pytest.mark.parametrize("drain_s", [5, None])
def test_a_drop_in_a_stop_is_seen_on_another_node_and_after_the_restart(store, drain_s):
    async def story(sim):
        await (await table_on(sim, "n2")).call(Table.spoil, "raises")
        await sim.stop("n2", drain_s=drain_s)
        sim.restart("n2")
        await sim.start("n2", (await sim.up("n2")).ready())
        for name in ("n1", "n2"):
            assert await exported(sim, name) == {"hand_over": 1}
            assert listed(sim, name) == [("hand_over", ["poker"], ["n2"])]

    in_cluster(story, store=store)


@pytest.mark.long
@pytest.mark.parametrize("store", ["raft", "sql"])
def test_the_drops_of_nodes_that_all_stop_together_are_seen_after_their_restart(store):
    async def story(sim):
        for name in sim.names:
            await (await table_on(sim, name, name)).call(Table.spoil, "raises")
        await asyncio.gather(*map(sim.stop, sim.names))
        for name in sim.names:
            sim.restart(name)
        await sim.start("n1", (await sim.up("n1")).ready())
        assert listed(sim, "n1") == [("hand_over", [*sim.names], [*sim.names])]
        assert await exported(sim, "n1") == {"hand_over": 3}

    in_cluster(story, store=store)


def test_a_node_without_a_disk_records_what_it_takes_along():
    async def story(sim):
        sim.configure("n1", weight=0)
        await sim.stop("n1")
        sim.restart("n1")
        await sim.start("n1", (await sim.up("n1")).ready())
        await (await table_on(sim, "n2")).call(Table.spoil, "large")
        await sim.stop("n2", drain_s=2)
        await sim.run_for(1)
        assert listed(sim, "n1") == [("no_disk", ["poker"], ["n2"])]

    in_cluster(story, nodes=2, members=1)


def test_a_drop_survives_a_kill_and_its_record_is_deleted_after_an_hour():
    async def story(sim):
        table = await table_on(sim, "n2")
        await table.call(Table.spoil, "")
        table.cast(Table.fail)
        await sim.run_for(0.1)
        sim.kill("n2")
        sim.jump("n1", WINDOW_S - 10)
        await sim.run_for(5)
        assert await exported(sim, "n1") == {"crash": 1}
        await sim.run_for(10)
        assert sim.node("n1").store.peek(DROPS).value is None and listed(sim, "n1") == []

    in_cluster(story)


@pytest.mark.long
def test_a_drop_during_a_cut_is_recorded_once_after_the_heal():
    async def story(sim):
        await (await table_on(sim, "n2")).call(Table.spoil, "raises")
        sim.isolate("n2")
        await sim.run_for(15)
        sim.heal()
        await sim.run_for(15)
        assert await exported(sim, "n1") == {"crash": 1}  # by the copy that is taken for the grace

    in_cluster(story)


def test_many_drops_are_few_writes_and_are_all_counted_at_the_stop():
    async def story(sim):
        for _ in range(40):
            table = sim.node("n1").entity(Table, "one")
            await table.call(Table.spoil, "")
            table.cast(Table.fail)
            await sim.run_for(0.1)
        assert sim.node("n1").store.peek(DROPS).value.version == 1
        await sim.stop("n1")
        sim.restart("n1")
        await sim.start("n1", (await sim.up("n1")).ready())
        assert await exported(sim, "n1") == {"crash": 40}

    in_cluster(story, nodes=1)


@pytest.mark.parametrize(
    ("reason", "words", "cure"),
    [
        ("crash", "the object has crashed", "Fix the error"),
        ("exit", "the object has exited without hand_over", "before the exit"),
        ("hand_over", "hand_over has failed or has not ended in time", "Fix hand_over"),
    ],
)
def test_a_drop_in_the_words_of_0_7_0_is_listed_with_its_cure(reason, words, cure):
    async def story(sim):
        node = sim.node("n1")
        await node.ready()
        at = node.lowlevel.runtime.clock.wall()
        trouble = Trouble(DROP, "table", reason, [], False, 1, False, 1, at, at, *Failure(words, words))
        await node.store.txn([], [Put(DROPS, encode_drops([DropEntry("old", 1, trouble)]))])
        (one,) = list_troubles(node.store, node.singletons.lowlevel.survey.directory, None)
        assert one["brief"] == words and cure in one["cure"]
        assert await exported(sim, "n1") == {reason: 1}

    in_cluster(story, nodes=1)
