"""A singleton handles messages after `take_over`, in whichever order the loop runs the callbacks that follow it."""

import asyncio
from collections.abc import Callable, MutableSequence
from functools import partial
from typing import Any

import pytest

from quorate.jepsen_like.simulation import Simulation, simulate
from quorate.registry import Name, Singleton


class Backwards:
    """Runs each turn of the loop backwards. The callbacks that a pause has held are one turn."""

    def random(self) -> float:
        return 0.0

    def shuffle(self, items: MutableSequence[Any]) -> None:
        items.reverse()


@pytest.mark.parametrize("takes_back", [False, True], ids=["start", "move that is called off"])
def test_a_singleton_replies_after_a_pause_at_the_end_of_take_over(takes_back: bool) -> None:
    pauses: list[Callable[[], None]] = []

    class Immovable(Singleton[object]):
        async def take_over(self, state: object) -> None:
            if pauses and (state is not None) == takes_back:
                pauses.pop()()

        async def hand_over(self) -> object:
            await asyncio.sleep(0.4)  # meanwhile, the move is revoked
            return object()  # it cannot be encoded

        def ping(self) -> str:
            return "pong"

    async def main() -> None:
        async with Simulation(nodes=3, exports=[Immovable]) as sim:
            await sim.node("n2").ready()
            await sim.run_for(1.0)
            sim.loop.shuffler = Backwards()
            singletons = sim.node("n1").singletons
            for callbacks in range(1, 6):
                name = f"paused after {callbacks}"
                pauses.append(partial(sim.pause, "n2", 0.1, after=callbacks))
                ref = await singletons.get(Name(Immovable, name), pin=sim.full("n2"))
                if takes_back:
                    await ref.call(Immovable.ping)
                    await singletons.move(name, sim.full("n1"))
                    await sim.run_for(0.2)
                    await singletons.move(name, sim.full("n2"))
                    await sim.run_for(0.4)
                assert await ref.call(Immovable.ping) == "pong"
                assert not pauses

    simulate(main, limit_s=60.0)
