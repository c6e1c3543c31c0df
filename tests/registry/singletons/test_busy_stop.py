"""A node gives up so many singletons that together they take longer than the time limit of one."""

import asyncio
from collections import Counter

import pytest

from quorate import Node
from quorate.core import Codec, start_held
from quorate.jepsen_like import Simulation, simulate
from quorate.jepsen_like.simulation.loop import SimLoop
from quorate.registry import Name
from tests.registry.singletons.test_outages import Plain

COUNT = 400


def compute(seconds: float) -> None:
    loop = asyncio.get_running_loop()
    assert isinstance(loop, SimLoop)
    loop.spend(seconds)


class Costly(Plain):
    """Needs some computing to hand its state over."""

    cost_s = 0.3

    async def nap(self) -> None:
        await asyncio.sleep(2)

    def hand_over(self) -> int:
        compute(self.cost_s)
        return self.n


class Working(Costly):
    """Has a task, which is stopped first."""

    async def run(self) -> None:
        await asyncio.Event().wait()


class Entity(Costly):
    """Runs in a partition."""


class Waiting(Costly):
    """Waits for a moment, and computes afterwards."""

    async def hand_over(self) -> int:  # type: ignore[override]
        await asyncio.sleep(0.01)
        return super().hand_over()


async def add_to_all(sim: Simulation, kind: type[Costly], count: int = COUNT) -> Counter[int]:
    async def add(number: int) -> int:
        node = sim.node("n1")
        ref = (
            node.entity(kind, number)
            if kind.__name__.endswith("Entity")
            else await node.singletons.get(Name(kind, number), timeout_s=100)
        )
        total = await ref.within(100).call(Costly.add, 1)
        if number % 5 == 0:  # some have a message in progress, and more waiting
            for _ in range(5):
                ref.cast(Costly.nap)
        return total

    return Counter(await asyncio.gather(*(sim.start("n1", add(number)) for number in range(count))))


@pytest.mark.long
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
            cut_off = COUNT // 5 if "pause" in event else 0  # in a message, so their memory does not count
            assert await add_to_all(sim, kind) == Counter({2: COUNT - cut_off, 1: cut_off})

    simulate(main)


@pytest.mark.parametrize(
    ("kind", "costly"),
    [
        (Waiting, "hand_over"),
        (Entity, "encoding"),
        *(pytest.param(kind, "hand_over", marks=pytest.mark.long) for kind in (Costly, Working, Entity)),
        pytest.param(Costly, "encoding", marks=pytest.mark.long),
    ],
)
def test_a_node_keeps_its_session_until_the_store_has_all_its_states(
    kind: type[Costly], costly: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    encode = Codec.encode

    def encode_slowly(codec: Codec, value: object, *args: object, **options: object) -> bytes:
        is_state = type(value) is int and options.get("limited") is False
        if is_state:
            compute(0.15)
        return encode(codec, value, *args, **options)

    monkeypatch.setattr(Costly, "cost_s", 0.05 if costly == "hand_over" else 0.0)
    if costly == "encoding":
        monkeypatch.setattr(Codec, "encode", encode_slowly)

    async def main() -> None:
        async with Simulation(nodes=3, exports=[kind]) as sim:
            for short in sim.names:
                await sim.node(short).ready()
            await sim.run_for(2)
            assert await add_to_all(sim, kind) == {1: COUNT}
            assert sim.node("n2").singletons.running() > COUNT / 5
            await sim.stop("n2", drain_s=None)
            assert await add_to_all(sim, kind) == {2: COUNT}

    simulate(main)


class Yielding(Costly):
    """Computes in short steps, and lets the loop run in between."""

    async def hand_over(self) -> int:  # type: ignore[override]
        for _ in range(250):
            compute(0.002)
            await asyncio.sleep(0)
        return self.n


class YieldingEntity(Yielding):
    """Runs in a partition."""


class Cleaning(Costly):
    """Needs nearly all of its time to clean up, and then again to hand over."""

    async def run(self) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(4.5)

    async def hand_over(self) -> int:  # type: ignore[override]
        await asyncio.sleep(4.5)
        return self.n


class CleaningEntity(Cleaning):
    """Runs in a partition."""


class Endless(Costly):
    """Never stops computing."""

    async def hand_over(self) -> int:  # type: ignore[override]
        while True:
            compute(0.05)
            await asyncio.sleep(0)


class Polling(Costly):
    """Asks again and again for something that never comes."""

    async def hand_over(self) -> int:  # type: ignore[override]
        while True:  # noqa: ASYNC110 -- as users write it
            await asyncio.sleep(0.005)


class Impatient(Costly):
    """Limits its own wait, which is over long before the others have finished computing."""

    async def hand_over(self) -> int:  # type: ignore[override]
        async with asyncio.timeout(1):
            await asyncio.sleep(0.01)
        compute(0.005)
        return self.n


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "count", "total"),
    [
        (Yielding, 60, 2),
        (YieldingEntity, 60, 2),
        (Cleaning, 2, 2),
        (CleaningEntity, 2, 2),
        (Impatient, 300, 2),
        (Endless, 3, 1),
    ],
)
def test_a_state_is_kept_if_its_own_hand_over_stays_within_the_limit(
    kind: type[Costly], count: int, total: int
) -> None:
    async def main() -> None:
        async with Simulation(nodes=1, exports=[kind]) as sim:
            await add_to_all(sim, kind, count)
            await sim.run_for(10)
            await sim.stop("n1", drain_s=None)
            sim.restart("n1")
            await sim.up("n1")
            assert await add_to_all(sim, kind, count) == {total: count}

    simulate(main)


@pytest.mark.long
def test_hundreds_of_singletons_that_wait_for_ever_do_not_prolong_each_others_time() -> None:
    async def main() -> None:
        async with Simulation(nodes=1, exports=[Polling]) as sim:
            await add_to_all(sim, Polling, 400)
            await sim.run_for(10)
            async with asyncio.timeout(10):
                await sim.stop("n1", drain_s=None)

    simulate(main)


class Slow(Plain):
    """Needs 10 s to hand over, and keeps nothing."""

    async def put(self, n: int) -> None:
        await self.checkpoint(n)
        self.n = n

    async def hand_over(self) -> int:  # type: ignore[override]
        state, self.n = self.n, 0
        await asyncio.sleep(10 if state else 0)
        return state


@pytest.mark.long
def test_hand_over_is_not_called_again_if_the_session_ends_during_a_move() -> None:
    async def main() -> None:
        async with Simulation(nodes=3, exports=[Slow]) as sim:
            await sim.run_for(2)
            owner, other = sim.node("n1"), sim.node("n2")
            await sim.start("n1", owner.singletons.get(Name(Slow, "x"), pin=owner.name))
            ref = await sim.start("n2", other.singleton(Name(Slow, "x")))
            await sim.start("n2", ref.call(Slow.put, 100))
            await sim.start("n2", other.singletons.move("x", other.name))
            await sim.run_for(0.5)
            sim.isolate("n1")
            await sim.run_for(20)
            sim.heal()
            await sim.run_for(30)
            assert await sim.start("n2", ref.call(Slow.add, 0)) == 100

    simulate(main)


class Emptying(Plain):
    """Keeps nothing of what it hands over."""

    async def hand_over(self) -> int:  # type: ignore[override]
        for _ in range(20):
            compute(0.1)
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
