"""What operators are told about the objects of a partition."""

import pytest

from quorate import DoesNotStart, Name, Singleton
from quorate.jepsen_like import Simulation, simulate


class Fragile(Singleton):
    partitioned = True
    broken = False

    def take_over(self, state):
        if self.broken:
            raise ValueError("no such table")

    def hand_over(self):
        return 1

    def reconcile(self, parked):
        pass

    def ping(self):
        return "pong"


def test_the_error_of_a_start_is_no_longer_shown_once_the_singleton_runs(monkeypatch):
    async def main():
        async with Simulation(seed=1, nodes=1, exports=[Fragile]) as sim:
            node = sim.node("n1")
            monkeypatch.setattr(Fragile, "broken", True)
            ref = (await node.singleton(Name(Fragile, "x"))).within(30)
            with pytest.raises(DoesNotStart):
                await ref.call(Fragile.ping)
            assert "no such table" in node.singletons.status()[0].error
            monkeypatch.setattr(Fragile, "broken", False)
            await sim.run_for(6)
            assert await ref.call(Fragile.ping) == "pong"
            assert node.singletons.status()[0].error is None

    simulate(main)
