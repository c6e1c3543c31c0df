"""A node with very many entities stops. The time limits and the numbers are scaled down by the same factor."""

import asyncio
from functools import partial

import pytest

from quorate import ProcessConfig, Singleton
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
