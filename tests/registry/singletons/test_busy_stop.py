"""A node gives up so many singletons that together they take longer than the time limit of one."""

import asyncio
from collections import Counter

import pytest

from quorate import Node
from quorate.core import start_held
from quorate.jepsen_like import Simulation, simulate
from quorate.jepsen_like.simulation.loop import SimLoop
from quorate.registry import Name
from tests.registry.singletons.test_outages import Plain

COUNT = 400


class Costly(Plain):
    """Needs some computing to hand its state over."""

    cost_s = 0.3

    async def nap(self) -> None:
        await asyncio.sleep(2)

    def hand_over(self) -> int:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimLoop)
        loop.spend(self.cost_s)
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
        count = await ref.within(100).call(Costly.add, 1)
        if number % 5 == 0:  # some have a message in progress, and more waiting
            for _ in range(5):
                ref.cast(Costly.nap)
        return count

    return Counter(await asyncio.gather(*(sim.start("n1", add(number)) for number in range(COUNT))))


@pytest.mark.parametrize("kind", [Costly, Working, Entity])
@pytest.mark.parametrize("event", ["close", "pause", "pause and close"])
def test_no_state_is_lost_because_it_had_to_wait_for_the_others(event: str, kind: type[Costly]) -> None:
    async def main() -> None:
        async with Simulation(nodes=1, exports=[kind]) as sim:
            assert await add_to_all(sim, kind) == {1: COUNT}
            if "pause" in event:
                sim.pause("n1")
                await sim.run_for(5)
                sim.resume("n1")
                await sim.run_for(1 if "close" in event else 150)
            if "close" in event:
                await sim.stop("n1", drain_s=None)
                sim.restart("n1")
                await sim.up("n1")
            assert await add_to_all(sim, kind) == {2: COUNT}

    simulate(main)


@pytest.mark.parametrize("kind", [Costly, Working, Entity])
def test_a_node_keeps_its_session_until_the_store_has_all_its_states(
    kind: type[Costly], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Costly, "cost_s", 0.05)

    async def main() -> None:
        async with Simulation(nodes=3, exports=[kind]) as sim:
            await sim.run_for(2)
            assert await add_to_all(sim, kind) == {1: COUNT}
            assert sim.node("n2").singletons.running() > COUNT / 5
            await sim.stop("n2", drain_s=None)
            assert await add_to_all(sim, kind) == {2: COUNT}

    simulate(main)


class Emptying(Plain):
    """Keeps nothing of what it hands over."""

    async def hand_over(self) -> int:  # type: ignore[override]
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimLoop)
        for _ in range(20):
            loop.spend(0.1)
            await asyncio.sleep(0)
        state, self.n = self.n, 0
        return state


def test_hand_over_is_not_called_again_because_the_loop_is_busy() -> None:
    async def main() -> None:
        async with Simulation(nodes=1, exports=[Emptying]) as sim:

            async def add() -> list[int]:
                refs = [await sim.node("n1").singletons.get(Name(Emptying, i)) for i in range(12)]
                return [await ref.within(60).call(Emptying.add, 1) for ref in refs]

            await sim.start("n1", add())
            await sim.stop("n1", drain_s=None)
            sim.restart("n1")
            await sim.up("n1")
            assert await sim.start("n1", add()) == [2] * 12

    simulate(main)


def test_a_process_that_waits_in_the_run_queue_does_not_count_as_busy_with_a_message() -> None:
    async def drained(node: Node) -> bool:
        last, *others = [start_held(node.kernel, Costly, lambda: True, lambda: 60.0)[1] for _ in range(20)]
        for control in others:
            control.submit(Costly.hand_over)
        return await last.drained(node.runtime.clock, 1.0)

    async def main() -> None:
        async with Simulation(nodes=1) as sim:
            assert await sim.start("n1", drained(sim.node("n1")))

    simulate(main)
