"""A caller learns why an object does not start."""

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate
from tests.contract.stage import KINDS


class Unreadable(quorate.Singleton):
    def take_over(self, state):
        raise quorate.core.DecodeError("a long cause; " * 30 + "the cure")

    def read(self):
        pass


@pytest.mark.parametrize("kind", KINDS)
def test_an_error_of_the_library_keeps_the_cure_at_its_end(kind):
    async def main():
        cls = type("Unreadable", (Unreadable,), {"partitioned": kind == "partitioned"})
        async with Simulation(seed=1, nodes=1, exports=[cls]) as sim:
            node = sim.node("n1")
            ref = node.entity(cls, "a") if kind == "entity" else await node.singleton(quorate.Name(cls, "a"))
            with pytest.raises(quorate.DoesNotStart, match="the cure"):
                await ref.within(30).call(cls.read)

    simulate(main)
