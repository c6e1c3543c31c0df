"""A node that starts again under a lower number than before, because its clock went back, stays a full member."""

from typing import Literal

import pytest

from quorate.core import GenServer
from quorate.jepsen_like.simulation import Simulation, simulate
from quorate.registry import Name, NameTaken, Singleton


class Idle(GenServer): ...


class Counter(Singleton[int]):
    count = 0

    def take_over(self, state: int | None) -> None:
        self.count = state or 0

    def hand_over(self) -> int:
        return self.count

    def incr(self) -> int:
        self.count += 1
        return self.count


COUNTER = Name(Counter, "counter")


@pytest.mark.long
@pytest.mark.parametrize("case", ["clock", "clock and disk", "volume"])
def test_calls_arrive_also_when_the_clock_or_the_disk_was_another_one_at_the_last_start(
    case: Literal["clock", "clock and disk", "volume"],
) -> None:
    async def main() -> None:
        async with Simulation(nodes=4, members=int(case == "clock"), exports=[Counter]) as sim:

            async def incr(name: str) -> int:
                ref = await sim.node(name).singleton(COUNTER)
                return await sim.start(name, ref.call(Counter.incr))

            async def again() -> None:
                sim.restart("n4")
                await (await sim.up("n4")).ready()
                await sim.run_for(1.0)

            await sim.run_for(5.0)
            await sim.node("n1").singleton(COUNTER)
            await sim.node("n1").singletons.move("counter", sim.full("n1"))
            await sim.run_for(1.0)
            volume = None
            if case == "volume":  # it is missing at one start
                await sim.stop("n4")
                volume = sim.disk("n4")
                sim.replace_disk("n4")
                await again()
            assert await incr("n4") == 1
            if case != "volume":
                sim.jump("n4", -3600.0)
            await sim.stop("n4")
            if case != "clock":
                sim.replace_disk("n4", volume)
            await again()
            assert await incr("n4") == 2

    simulate(main)


def test_processes_of_a_start_with_a_lower_number_are_not_taken_for_dead() -> None:
    """n1 still has its link with the start before, whose machine lost power. The name would have had two owners."""

    async def main() -> None:
        async with Simulation(nodes=4, members=1) as sim:
            await sim.run_for(5.0)
            sim.jump("n4", -60.0)
            sim.cut("n1", "n4")
            sim.crash("n4")
            sim.restart("n4")
            owner, other = await sim.up("n4"), sim.node("n1")
            await owner.ready()
            claim = await owner.registry.register("job", await owner.start(Idle))
            sim.isolate("n4")
            with pytest.raises(NameTaken):
                await other.registry.register("job", await other.start(Idle))
            assert claim.valid()

    simulate(main)
