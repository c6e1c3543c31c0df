"""A node that has just opened, and whose member record is not written yet."""

import pytest

import quorate
from quorate.jepsen_like.simulation import Simulation, simulate


class Thing(quorate.Singleton[int]):
    def get(self) -> int:
        return 1


@pytest.mark.long
@pytest.mark.parametrize("asker", ["n3", "n1"])
def test_a_singleton_can_be_moved_to_it(asker: str) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Thing]) as sim:

            async def use() -> int:
                return await (await sim.node("n1").singleton(quorate.Name(Thing, "s"))).call(Thing.get)

            await sim.run_for(2.0)
            await sim.start("n1", use())
            await sim.stop("n3")
            await sim.run_for(1.0)
            sim.restart("n3")
            node = await sim.up("n3")
            while asker != "n3" and not sim.node(asker).is_linked(node.name):
                await sim.run_for(0.001)
            await sim.start(asker, sim.node(asker).singletons.move("s", node.name))
            assert await sim.start("n1", use()) == 1

    simulate(main)
