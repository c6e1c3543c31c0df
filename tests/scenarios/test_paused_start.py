"""A singleton handles messages after `take_over`, in whichever order the loop runs the callbacks that follow it."""

from collections.abc import Callable, MutableSequence
from functools import partial
from typing import Any

import pytest

from quorate.jepsen_like.simulation import Simulation, simulate
from quorate.registry import Name, Singleton
from quorate.registry.routing.messages import StateReceived
from tests.registry.support import Messages


class Backwards:
    """Runs each turn of the loop backwards. The callbacks that a pause has held are one turn."""

    def random(self) -> float:
        return 0.0

    def shuffle(self, items: MutableSequence[Any]) -> None:
        items.reverse()


@pytest.mark.parametrize("takes_back", [False, True], ids=["start", "move that is called off"])
def test_a_singleton_replies_after_a_pause_at_the_end_of_take_over(
    takes_back: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    Messages(monkeypatch).hold(StateReceived)  # so each move is called off after the handover
    pauses: list[Callable[[], None]] = []

    class Staying(Singleton[bytes]):
        has_begun = False

        async def take_over(self, state: bytes | None) -> None:
            if pauses and self.has_begun == takes_back:
                pauses.pop()()
            self.has_begun = True

        def hand_over(self) -> bytes:
            return b""

        def ping(self) -> str:
            return "pong"

    async def main() -> None:
        async with Simulation(nodes=3, exports=[Staying]) as sim:
            await sim.node("n2").ready()
            await sim.run_for(1.0)
            sim.loop.shuffler = Backwards()
            singletons = sim.node("n1").singletons
            for callbacks in range(1, 6):
                name = f"paused after {callbacks}"
                pauses.append(partial(sim.pause, "n2", 0.1, after=callbacks))
                ref = await singletons.get(Name(Staying, name), pin=sim.full("n2"))
                if takes_back:
                    await ref.call(Staying.ping)
                    await singletons.move(name, sim.full("n1"))
                    await sim.run_for(0.2)
                    await singletons.move(name, sim.full("n2"))
                    while pauses:
                        await sim.run_for(0.5)
                assert await ref.call(Staying.ping) == "pong"
                assert not pauses

    simulate(main, limit_s=60.0)
