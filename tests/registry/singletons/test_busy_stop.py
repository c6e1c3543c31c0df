"""A node gives up so many singletons that together they take longer than the time limit of one."""

import asyncio
from collections import Counter

import pytest

from quorate.jepsen_like import Simulation, simulate
from quorate.jepsen_like.simulation.loop import SimLoop
from quorate.registry import Name
from tests.registry.singletons.test_outages import Plain

COUNT = 400


class Costly(Plain):
    """Needs some computing to hand its state over."""

    def hand_over(self) -> int:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimLoop)
        loop.spend(0.3)
        return self.n


class Working(Costly):
    """Has a task, which is stopped first."""

    async def run(self) -> None:
        await asyncio.Event().wait()


class Entity(Costly):
    """Runs in a partition."""


async def add_to_all(sim: Simulation, kind: type[Costly]) -> Counter[int]:
    async def add(number: int) -> int:
        node = sim.node("n1")
        ref = (
            node.entity(kind, number)
            if kind is Entity
            else await node.singletons.get(Name(kind, number), timeout_s=100)
        )
        return await ref.within(100).call(Costly.add, 1)

    return Counter(await asyncio.gather(*(sim.start("n1", add(number)) for number in range(COUNT))))


@pytest.mark.parametrize("kind", [Costly, Working, Entity])
@pytest.mark.parametrize("event", ["close", "pause"])
def test_no_state_is_lost_because_it_had_to_wait_for_the_others(event: str, kind: type[Costly]) -> None:
    async def main() -> None:
        async with Simulation(nodes=1, exports=[kind]) as sim:
            assert await add_to_all(sim, kind) == {1: COUNT}
            if event == "close":
                await sim.stop("n1", drain_s=None)
                sim.restart("n1")
                await sim.up("n1")
            else:
                sim.pause("n1")
                await sim.run_for(5)
                sim.resume("n1")
                await sim.run_for(150)
            assert await add_to_all(sim, kind) == {2: COUNT}

    simulate(main)
