"""One link stays cut, and all nodes keep their sessions. Its two ends use each other through a third node."""

import asyncio
import random
from contextlib import suppress
from dataclasses import dataclass
from itertools import combinations, pairwise

import pytest

import quorate
from quorate.core.values.frames import Channel
from quorate.jepsen_like import Simulation, simulate

NEWS = quorate.Topic(str, "news")


@dataclass
class CounterState:
    n: int = 0


class Counter(quorate.Durable[CounterState], name="cut-counter"):
    def add(self):
        self.state.n += 1


class Notebook(quorate.GenServer):
    def __init__(self):
        self.lines = []

    def write(self, line):
        self.lines.append(line)

    def read(self):
        return self.lines

    async def count(self, to):
        for number in range(to):
            yield number


def via(sim, here, there):
    name = sim.node(here).link_stats()[sim.full(there)].via
    return name and sim.short(name)


@pytest.mark.long
@pytest.mark.parametrize(("store", "one_way"), [("raft", False), ("sql", True)])
def test_calls_streams_entities_and_topics_work_across_a_cut_link(store, one_way):
    async def main():
        members = {"members": 2} if store == "raft" else {}
        async with Simulation(seed=3, nodes=5, store=store, exports=[Counter, Notebook], **members) as sim:
            here, there, heard = sim.node("n4"), sim.node("n5"), []

            async def listen():
                async with there.groups.subscribe(NEWS) as news:
                    async for one in news:
                        heard.append(one)  # noqa: PERF401 -- the test reads it meanwhile

            async def use(when):
                assert await here.groups.sync() == []
                here.groups.publish(NEWS, when)
                notebook = await here.start_on(there.name, Notebook)
                async with notebook.stream(Notebook.count, 100) as numbers:
                    assert [one async for one in numbers] == list(range(100))
                await asyncio.gather(*(here.entity(Counter, key).call(Counter.add) for key in range(20)))

            listening = sim.start("n5", listen())
            await sim.run_for(2)
            await sim.start("n4", use("before"))
            sim.cut("n4", "n5", one_way=one_way)
            await sim.run_for(7 if one_way else 4)
            await sim.start("n4", use("during"))
            assert heard == ["before", "during"] and via(sim, "n4", "n5") == via(sim, "n5", "n4") != ""
            sim.crash(via(sim, "n4", "n5"))
            await sim.run_for(12)
            await sim.start("n4", use("after the relay's death"))
            assert len(heard) == 3
            listening.cancel()

    simulate(main)


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 7))])
def test_the_return_to_the_direct_way_loses_nothing_and_fires_no_monitor(seed):
    async def main():
        async with Simulation(seed=seed, nodes=5, members=2, exports=[Notebook]) as sim:
            here, draw, events = sim.node("n4"), random.Random(seed), []
            for voter in ("n1", "n2", "n3"):  # so the direct way overtakes the relay
                for link in (sim.link(voter, "n5"), sim.link("n4", voter)):
                    link.latency_s = draw.uniform(0.005, 0.03)
            sim.cut("n4", "n5")

            async def write():
                notebook = await here.start_on(sim.full("n5"), Notebook)
                here.on_nodes(events.append)
                assert via(sim, "n4", "n5")
                sim.heal()
                count = direct = 0
                while direct < 50:
                    notebook.cast(Notebook.write, count)
                    count, direct = count + 1, direct + (not via(sim, "n4", "n5"))
                    await asyncio.sleep(draw.uniform(0, 0.01))
                assert await notebook.call(Notebook.read) == list(range(count))

            await sim.start("n4", write())
            await sim.run_for(1)
            assert not events and not via(sim, "n5", "n4")
            assert not any(sim.node(name)._layer.relayed_connections() for name in sim.names)

    simulate(main)


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 7))])
def test_a_link_leaves_each_slow_relay_without_a_loss_and_still_returns_to_the_direct_way(seed):
    async def main():
        async with Simulation(seed=seed, nodes=5, store="sql", exports=[Notebook]) as sim:
            here, draw, events, written = sim.node("n4"), random.Random(seed), [], []
            sim.cut("n4", "n5")

            async def write_until(notebook, is_done):
                async with asyncio.timeout(15):
                    while not is_done():
                        notebook.cast(Notebook.write, len(written))
                        written.append(len(written))
                        await asyncio.sleep(0.05)
                assert await notebook.within(15).call(Notebook.read) == written

            async def write():
                notebook = await here.start_on(sim.full("n5"), Notebook)
                here.on_nodes(lambda event: events.append(event) if event.node == sim.full("n5") else None)
                slow = []
                for _ in range(2):
                    slow.append(via(sim, "n4", "n5"))
                    for end in ("n4", "n5"):
                        sim.link(end, slow[-1]).latency_s = draw.uniform(0.2, 0.9)
                    await write_until(notebook, lambda: via(sim, "n4", "n5") not in slow)
                    assert via(sim, "n4", "n5") == via(sim, "n5", "n4") != ""
                    await notebook.within(0.1).call(Notebook.write, len(written))
                    written.append(len(written))
                sim.heal()
                await write_until(notebook, lambda: not via(sim, "n4", "n5"))

            await sim.start("n4", write())
            assert not events and not via(sim, "n5", "n4")

    simulate(main)


@pytest.mark.parametrize(
    ("sender", "receiver", "control_frames"), [("n3", "n4", 0), ("n4", "n3", 0), ("n3", "n4", 30)]
)
def test_a_move_keeps_the_link_while_the_old_way_takes_long_to_deliver_its_rest(
    sender, receiver, control_frames
):
    async def main():
        async with Simulation(seed=1, nodes=4, store="sql", exports=[Notebook]) as sim:
            sim.cut("n3", "n4")
            await sim.start("n3", sim.node("n3").connect(sim.full("n4")))
            here, events, lines = sim.node(sender), [], [b"%010000d" % number for number in range(300)]

            async def write():
                notebook = await here.start_on(sim.full(receiver), Notebook)
                here.on_nodes(events.append)
                sim.host(via(sim, "n3", "n4")).read_bytes_s = 20_000
                for _ in range(control_frames):  # they hold up the receiver's reports
                    sim.node(receiver)._layer.send(here.name, Channel.RAFT, bytes(10_000))
                for line in lines:
                    notebook.cast(Notebook.write, line)
                    await asyncio.sleep(0.001)
                sim.heal()
                assert await notebook.within(120).call(Notebook.read) == lines

            await sim.start(sender, write())
            assert not events and not via(sim, "n3", "n4")

    simulate(main)


@pytest.mark.parametrize("latency_s", [0.7, 0.8])
def test_a_direct_way_that_is_almost_too_slow_for_a_handshake_does_not_cost_the_link(latency_s):
    async def main():
        async with Simulation(seed=1, nodes=4, store="sql", exports=[Notebook]) as sim:
            here, events = sim.node("n3"), []
            sim.cut("n3", "n4")
            notebook = await sim.start("n3", here.start_on(sim.full("n4"), Notebook))
            here.on_nodes(events.append)
            sim.heal()
            sim.link("n3", "n4").latency_s = latency_s
            await sim.run_for(30)
            assert await sim.start("n3", notebook.call(Notebook.read)) == []
            assert not events and not via(sim, "n3", "n4")

    simulate(main)


def test_an_end_that_keeps_pausing_makes_its_link_move_ever_more_seldom():
    async def main():
        async with Simulation(seed=1, nodes=4, store="sql", exports=[Notebook]) as sim:
            sim.cut("n3", "n4")
            notebook = await sim.start("n3", sim.node("n3").start_on(sim.full("n4"), Notebook))
            draw, relays = random.Random(1), []
            for _ in range(100):
                sim.pause("n4", pause_s := draw.uniform(0.7, 1.3))
                await sim.run_for(pause_s + draw.uniform(0.15, 0.45))
                await sim.start("n3", notebook.call(Notebook.read))  # an idle link would close
                relays.append(via(sim, "n3", "n4"))
            assert 1 <= sum(one != other for one, other in pairwise(relays)) <= 4

    simulate(main)


@pytest.mark.parametrize("slow", ["an end", "all relays"])
def test_a_link_keeps_its_relay_if_no_other_is_faster(slow):
    async def main():
        async with Simulation(seed=1, nodes=4, store="sql", exports=[Notebook]) as sim:
            sim.cut("n3", "n4")
            notebook = await sim.start("n3", sim.node("n3").start_on(sim.full("n4"), Notebook))
            first = via(sim, "n3", "n4")
            for relay in ("n1", "n2"):
                sim.link(relay, "n4").latency_s = 0.3
                sim.link("n3", relay).latency_s = 0.0 if slow == "an end" else 0.3
            for _ in range(20):
                await sim.run_for(0.5)
                assert via(sim, "n3", "n4") == via(sim, "n4", "n3") == first
            assert await sim.start("n3", notebook.call(Notebook.read)) == []

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("rule", ["the ends may not link", "no other may link with the callee"])
def test_a_relay_obeys_the_topology(rule):
    forbidden = {"the ends may not link": {"a", "b"}, "no other may link with the callee": {"c", "b"}}[rule]

    async def main():
        async with Simulation(
            seed=1, nodes=["a", "b", "c"], store="sql", exports=[Notebook], start=False
        ) as sim:
            for name in sim.names:
                sim.configure(
                    name, zone=name, topology=lambda here, there: {here.zone, there.zone} != forbidden
                )
                sim.restart(name)
            for name in sim.names:
                await (await sim.up(name)).ready()
            await sim.run_for(1)
            sim.cut("a", "b")
            for _ in range(3):
                with suppress(quorate.NotConnected, quorate.CallTimeout):
                    await sim.start("a", sim.node("a").start_on(sim.full("b"), Notebook))
                await sim.run_for(2)
                assert sim.full("b") not in sim.node("a").nodes()
            assert sim.node("a").cut_links() == ([] if rule == "the ends may not link" else [sim.full("b")])
            await sim.run_for(40)  # nobody tries any more, so nobody knows
            assert sim.node("a").cut_links() == []

    simulate(main)


def test_a_linked_node_whose_session_has_expired_still_relays():
    async def main():
        async with Simulation(seed=1, nodes=6, members=3, exports=[Notebook]) as sim:
            await sim.run_for(5)
            assert len(sim.node("n6").members()) == 6
            sim.pause("n6")
            await sim.run_for(15)
            assert len(sim.node("n4").members()) == len(sim.node("n5").members()) == 5

            for voter in sim.keepers:
                sim.kill(voter)
            sim.cut("n4", "n5")
            sim.resume("n6")
            await sim.run_for(5)
            await sim.start("n6", sim.node("n6").connect(sim.full("n4")))
            await sim.start("n4", sim.node("n4").connect(sim.full("n5"), 15))
            assert via(sim, "n4", "n5") == "n6"

    simulate(main)


def test_a_member_that_has_restarted_is_not_called_cut():
    async def main():
        async with Simulation(seed=1, nodes=3, store="sql", exports=[Notebook]) as sim:
            await sim.run_for(1)
            sim.kill("n3")
            await sim.run_for(0.5)
            with pytest.raises(quorate.NotConnected):
                await sim.start("n2", sim.node("n2").start_on(sim.full("n3"), Notebook))
            assert sim.node("n2").cut_links() == [sim.full("n3")]
            sim.restart("n3")
            await (await sim.up("n3")).ready(timeout_s=20)
            await sim.run_for(1)
            assert len(sim.node("n2").members()) == 3 and sim.node("n2").cut_links() == []

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("bridge", ["n9", "n19", "n29"])
def test_the_only_node_that_reaches_both_is_found_among_thirty(bridge):
    async def main():
        async with Simulation(seed=1, nodes=30, store="sql", exports=[Notebook]) as sim:
            await sim.run_for(2)
            others = ["n2", "n3", "n4"]
            for name in others:
                for other in sim.names:
                    if other not in (bridge, *others):
                        sim.cut(name, other)

            async def reach(name):
                with suppress(quorate.QuorateError):
                    await sim.node("n1").connect(sim.full(name), 14)

            await asyncio.gather(*(sim.start("n1", reach(name)) for name in others))
            assert [sim.node("n1").is_linked(sim.full(name)) and via(sim, "n1", name) for name in others] == [
                bridge
            ] * 3

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("knows_the_cluster", [True, False])
def test_voters_that_start_without_a_link_between_them_elect_a_leader_through_a_member(knows_the_cluster):
    async def main():
        async with Simulation(seed=1, nodes=4, members=1) as sim:
            await sim.start("n4", sim.node("n4").ready())
            for name in sim.keepers:
                sim.kill(name)
            if not knows_the_cluster:
                sim.kill("n4")
                sim.restart("n4")
                await sim.up("n4")
            for pair in combinations(sim.keepers, 2):
                sim.cut(*pair)
            for name in sim.keepers:
                sim.restart(name)
                await sim.up(name)
                await sim.start("n4", sim.node("n4").connect(sim.full(name)))
            await sim.run_for(15)
            assert sim.leader() is not None and via(sim, "n1", "n2") == "n4"

    simulate(main)
