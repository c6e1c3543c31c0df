"""Loops and periodic jobs run on one node at a time, and as often as they promise, whatever happens to their nodes."""

import asyncio
import itertools
from datetime import datetime
from typing import ClassVar

import pytest

import quorate
from quorate.jepsen_like import Nemesis, Simulation, plan, simulate


class Reports(quorate.Singleton[None]):
    sent: ClassVar[dict[str, list[int]]] = {}

    @quorate.every(1, missed="all", repeat=False)
    async def once(self, at: datetime) -> None:
        self.sent["once"].append(int(at.timestamp()))

    @quorate.every(1, missed="all")
    async def again(self, at: datetime) -> None:
        self.sent["again"].append(int(at.timestamp()))

    @quorate.every(1)
    async def fails(self) -> None:
        self.sent["fails"].append(0)
        raise ValueError("as asked")


@pytest.mark.nightly
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in (2, 3))])
def test_a_job_runs_at_most_once_or_at_least_once_under_faults(seed: int) -> None:
    sent: dict[str, list[int]] = {"once": [], "again": [], "fails": []}
    Reports.sent = sent

    async def main() -> None:
        async with Simulation(seed=seed, nodes=3, exports=[Reports]) as sim:
            await sim.node("n1").singleton(quorate.Name(Reports, "reports"))
            faults = plan(sim.tape.stream("faults"), nodes=sim.names, kinds="partition,kill,pause", time_s=60)
            nemesis = Nemesis(sim, faults)
            await nemesis.run()
            await nemesis.heal_all()
            await sim.run_for(20.0)
            assert min(sent["once"][-1], sent["again"][-1]) >= sim.clock.wall() - 2, (
                "it has made up for what was missed"
            )
            failed = len(sent["fails"])
            await sim.run_for(22.0)
            assert len(sent["fails"]) - failed > 20

    simulate(main)
    assert sent["once"] == sorted(set(sent["once"])) and len(sent["once"]) > 62
    assert set(sent["again"]) == set(range(sent["again"][0], sent["again"][-1] + 1))


@pytest.mark.long
def test_a_job_runs_once_for_each_time_while_its_singleton_moves() -> None:
    sent: list[float] = []

    class Ticks(quorate.Singleton[None]):
        @quorate.every(0.02, missed="all")  # so that most moves begin in the middle of a job
        async def tick(self, at: datetime) -> None:
            await asyncio.sleep(0.005)
            sent.append(at.timestamp())

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Ticks]) as sim:
            node = sim.node("n1")
            await node.singleton(quorate.Name(Ticks, "ticks"))
            for number in range(20):
                await node.singletons.move("ticks", sim.full(sim.names[number % 3]))
                await sim.run_for(0.5)

    simulate(main)
    assert len(sent) > 400 and sent == sorted(sent)
    assert max(after - before for before, after in itertools.pairwise(sent)) < 0.021


@pytest.mark.long
def test_a_decorated_function_runs_on_one_node_and_moves_when_that_dies() -> None:
    turns: list[tuple[str, int]] = []

    @quorate.only_one("mail/poller")
    async def poll(own: quorate.Singleton[None]) -> None:
        while True:
            turns.append((own.pid.node, own.fence))
            await asyncio.sleep(0.1)

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[poll]) as sim:
            await sim.run_for(5.0)
            (first,) = {node for node, _ in turns}
            sim.kill(sim.short(first))
            count = len(turns)
            await sim.run_for(20.0)
            assert len(turns) > count + 50 and len({node for node, _ in turns}) == 2

    simulate(main)
    assert [fence for _, fence in turns] == sorted(fence for _, fence in turns)


def test_a_run_that_raises_is_started_again_and_can_be_a_server_too() -> None:
    class Feed(quorate.Singleton[int]):
        starts: ClassVar[int] = 0
        ticks = 0

        async def run(self) -> None:
            type(self).starts += 1
            while True:
                await asyncio.sleep(0.1)
                self.ticks += 1
                if self.ticks == 10 and self.starts == 1:
                    raise ValueError("as asked")

        def count(self) -> int:
            return self.ticks

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Feed]) as sim:
            ref = await sim.node("n1").singleton(quorate.Name(Feed, "feed"))
            await sim.run_for(5.0)
            assert Feed.starts == 2
            assert await ref.call(Feed.count) > 20
            with pytest.raises(quorate.NotCallable):
                await ref.call(Feed.run)

    simulate(main)
