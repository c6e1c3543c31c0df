"""A node with very many entities. The time limits and the numbers are scaled down by the same factor."""

import asyncio
import gc
from functools import partial
from typing import Any

import pytest

from quorate import Durable, ProcessConfig, Singleton
from quorate.core import sleep
from quorate.jepsen_like import Simulation, simulate
from quorate.registry import HostConfig
from quorate.registry.records import keys
from quorate.registry.singletons import service

FACTOR = 50
ENTITIES = 100_000 // FACTOR


class Tally(Singleton[int]):
    def take_over(self, state: int | None) -> None:
        self.count = state or 0

    def hand_over(self) -> int:
        return self.count

    def add(self) -> int:
        self.count += 1
        return self.count


class Few(Tally):
    running_limit = 24

    def process_id(self) -> int:
        return self.pid.serial


class BriefDurable(Durable):
    idle_after_s = 1.0

    def add(self) -> None:
        self.state["calls"]["last"] = 1


class Brief(Tally):
    idle_after_s = 1.0


@pytest.mark.slow
def test_no_entity_loses_its_state_because_so_many_others_stop(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "HostConfig", partial(HostConfig, park_s=5 / FACTOR))
    monkeypatch.setattr(keys, "PARTITIONS", keys.PARTITIONS // FACTOR)

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[Tally], start=False) as sim:
            sim.configure("n1", processes=ProcessConfig(exit_deadline_s=5 / FACTOR))
            for count in (1, 2):
                sim.restart("n1")
                node = await sim.up("n1")
                calls = [node.entity(Tally, key).within(60).call(Tally.add) for key in range(ENTITIES)]
                assert set(await asyncio.gather(*calls)) == {count}
                sim.slow("n1", 3)
                await sim.stop("n1", drain_s=None)

    simulate(main)


@pytest.mark.parametrize(("kind", "objects"), [(Brief, 18), (BriefDurable, 45)])
def test_a_running_entity_has_few_objects_and_leaves_none_to_the_garbage_collector(
    monkeypatch: pytest.MonkeyPatch, kind: type[Any], objects: int
) -> None:
    monkeypatch.setattr(keys, "PARTITIONS", 1)
    count = 200

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[kind]) as sim:
            node = await sim.up("n1")
            await node.entity(kind, "first").within(60).call(kind.add)
            gc.unfreeze()
            gc.collect()
            before = len(gc.get_objects())
            for key in range(count):
                await node.entity(kind, key).call(kind.add)
            gc.collect()
            assert len(gc.get_objects()) - before < objects * count
            gc.disable()
            try:
                await sleep(node.runtime.clock, 5.0)
                assert not [one for one in gc.get_objects() if type(one) is kind and one.fence]
            finally:
                gc.enable()

    simulate(main)


def test_beyond_the_limit_of_a_node_the_entities_that_were_used_least_recently_stop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(keys, "PARTITIONS", 4)

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[Few]) as sim:
            node = await sim.up("n1")
            busy = node.entity(Few, "busy").within(60)
            first = await busy.call(Few.process_id)
            before = len(node.kernel.cells)
            for count in (1, 2):
                for key in range(5 * Few.running_limit):
                    assert await node.entity(Few, key).within(60).call(Few.add) == count
                    assert await busy.call(Few.process_id) == first
                    await sleep(node.runtime.clock, 0.02)
                assert Few.running_limit / 2 < len(node.kernel.cells) - before <= Few.running_limit + 2 * 4

    simulate(main)
