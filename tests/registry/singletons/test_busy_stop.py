"""A node gives up so many singletons that together they take longer than the time limit of one."""

import asyncio
from collections import Counter

import pytest

from quorate import Node
from quorate.core import Codec, start_held
from quorate.jepsen_like import Simulation, simulate
from quorate.jepsen_like.simulation.loop import SimLoop
from quorate.registry import Name, Parked
from tests.registry.singletons.test_outages import Plain

COUNT = 400


def compute(seconds: float) -> None:
    loop = asyncio.get_running_loop()
    assert isinstance(loop, SimLoop)
    loop.spend(seconds)


class Costly(Plain):
    """Needs some computing to hand its state over, while `cost_s` is set. Only a stop copies and saves that state."""

    copy_every_s = 3600.0
    cost_s = 0.0

    async def nap(self) -> None:
        await asyncio.sleep(2)

    def hand_over(self) -> int:
        compute(self.cost_s)
        return self.n

    def reconcile(self, parked: Parked[int]) -> None:
        self.n += parked.state - (parked.base or 0)


class Working(Costly):
    """Has a task, which is stopped first."""

    async def run(self) -> None:
        await asyncio.Event().wait()


class Entity(Costly):
    """Runs in a partition."""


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
@pytest.mark.nightly
@pytest.mark.parametrize("kind", [Costly, Working, Entity])
@pytest.mark.parametrize("event", ["close", "pause", "pause and close"])
def test_no_state_is_lost_because_it_had_to_wait_for_the_others(
    event: str, kind: type[Costly], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with Simulation(nodes=1, exports=[kind], grace_s=0) as sim:
            assert await add_to_all(sim, kind) == {1: COUNT}
            monkeypatch.setattr(Costly, "cost_s", 0.3)
            if "pause" in event:
                sim.pause("n1")
                await sim.run_for(5)
                sim.resume("n1")
                await sim.run_for(1 if "close" in event else 150)
            if "close" in event:
                await sim.stop("n1", drain_s=None)
            monkeypatch.setattr(Costly, "cost_s", 0.0)
            if "close" in event:
                sim.restart("n1")
                await sim.up("n1")
            cut_off = COUNT // 5 if "pause" in event else 0  # in a message, so their memory does not count
            assert await add_to_all(sim, kind) == Counter({2: COUNT - cut_off, 1: cut_off})

    simulate(main)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("kind", "costly"),
    [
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

    async def main() -> None:
        async with Simulation(nodes=3, exports=[kind]) as sim:
            for short in sim.names:
                await sim.node(short).ready()
            await sim.run_for(2)
            assert await add_to_all(sim, kind) == {1: COUNT}
            assert sim.node("n2").singletons.running() > COUNT / 5
            with monkeypatch.context() as patch:
                if costly == "encoding":
                    patch.setattr(Codec, "encode", encode_slowly)
                else:
                    patch.setattr(Costly, "cost_s", 0.05)
                await sim.stop("n2", drain_s=None)
            assert await add_to_all(sim, kind) == {2: COUNT}

    simulate(main)


class Cleaning(Costly):
    """Needs nearly all of its time to clean up."""

    async def run(self) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(4.5)


class CleaningEntity(Cleaning):
    """Runs in a partition."""


@pytest.mark.long
@pytest.mark.parametrize("kind", [Cleaning, CleaningEntity])
def test_a_state_is_kept_if_its_own_cleanup_stays_within_the_limit(kind: type[Costly]) -> None:
    async def main() -> None:
        async with Simulation(nodes=1, exports=[kind]) as sim:
            await add_to_all(sim, kind, 2)
            await sim.run_for(10)
            await sim.stop("n1", drain_s=None)
            sim.restart("n1")
            await sim.up("n1")
            assert await add_to_all(sim, kind, 2) == {2: 2}

    simulate(main)


class Polling(Costly):
    """When it stops, it asks again and again for something that never comes."""

    async def terminate(self, reason: object) -> None:
        while True:  # noqa: ASYNC110 -- as users write it
            await asyncio.sleep(0.005)


@pytest.mark.long
def test_hundreds_of_singletons_that_wait_for_ever_do_not_prolong_each_others_time() -> None:
    async def main() -> None:
        async with Simulation(nodes=1, exports=[Polling]) as sim:
            await add_to_all(sim, Polling, 400)
            await sim.run_for(10)
            async with asyncio.timeout(10):
                await sim.stop("n1", drain_s=None)

    simulate(main)


def test_a_process_that_waits_in_the_run_queue_does_not_count_as_busy_with_a_message() -> None:
    async def drained(node: Node) -> bool:
        last, *others = [
            start_held(node.lowlevel.kernel, Costly, lambda: True, lambda: 60.0)[1] for _ in range(20)
        ]
        for control in others:
            control.submit(Costly.hand_over)
        return await last.drained(node.lowlevel.runtime.clock, 1.0)

    async def main() -> None:
        async with Simulation(nodes=1) as sim:
            assert await sim.start("n1", drained(sim.node("n1")))

    simulate(main)
