"""A singleton that is interrupted keeps its state, whatever its code or its links do at that moment."""

import asyncio
from typing import ClassVar

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate


class Counter(quorate.Singleton[int]):
    count = fed = 0
    feeds: ClassVar[bool] = False
    nodes: ClassVar[dict[str, quorate.Node]] = {}

    async def take_over(self, state: int | None) -> None:
        self.count = state or 0
        if node := self.nodes.get(self.pid.node):
            await node.registry.register("its own name", self.pid)
        if self.feeds:
            await self.process.tasks.run(self.feed)

    async def feed(self) -> None:
        while True:
            self.fed += 1
            await asyncio.sleep(0.01)

    def add(self, by: int) -> int:
        self.count += by
        return self.count

    @quorate.reentrant
    async def hang(self) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            raise ConnectionError("cannot roll back")

    def hand_over(self) -> int:
        return self.count

    async def reconcile(self, parked: quorate.Parked[int]) -> None:
        self.count += parked.state - (parked.base or 0)
        await self.checkpoint(self.count)


@pytest.mark.long
@pytest.mark.parametrize("fault", ["move", "cut", "pause"])
@pytest.mark.parametrize("ends", ["a call", "a name", "a task"])
def test_what_ends_with_its_ownership_does_not_cost_its_state(fault: str, ends: str) -> None:
    """The cleanup of a call raises, or it loses a name, or a linked task stops first: each would end the process."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Counter]) as sim:
            Counter.nodes = {sim.full(name): sim.node(name) for name in sim.names} if ends == "a name" else {}
            Counter.feeds = ends == "a task"
            ref = await sim.node("n1").singleton(quorate.Name(Counter, "x"))
            assert await ref.call(Counter.add, 10) == 10
            owner = sim.short(str(sim.node("n1").singletons.status()[0].owner))
            other = next(name for name in sim.names if name != owner)
            if ends == "a call":
                ref.cast(Counter.hang)
                await sim.run_for(0.5)
            if fault == "move":
                await sim.node(other).singletons.move("x", sim.full(other))
                async with asyncio.timeout(60):
                    while sim.node(other).singletons.status()[0].owner != sim.full(other):
                        await sim.run_for(0.5)
            elif fault == "cut":
                sim.isolate(owner)
                await sim.run_for(8.0)
                sim.heal()
            else:
                sim.pause(owner, 8.0, after=4)
            await sim.run_for(20.0 if fault == "pause" else 10.0)
            again = await sim.node(other).singleton(quorate.Name(Counter, "x"))
            assert await again.call(Counter.add, 0) == 10

    simulate(main)
