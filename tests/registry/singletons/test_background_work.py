"""The background work of a singleton stops with it; what the library does on its behalf does not."""

import asyncio
from collections.abc import Callable, Generator
from typing import Any, cast

import pytest

from quorate.core import Dependents, GenServer, Process, ProcessNode, QuorateError, Ref
from quorate.core.scheduling.cleanup import gated
from quorate.jepsen_like.simulation import Simulation, simulate
from quorate.jepsen_like.simulation.loop import SimLoop
from quorate.registry import Name, Parked, Singleton


class Poller(Singleton[int]):
    """Counts in its own task, ten times a second. `acts` has the time, the node and the fence of each count."""

    acts: list[tuple[float, str, int]] = []  # noqa: RUF012 -- one for all nodes of the simulation, on purpose
    n = 0

    def take_over(self, state: int | None) -> None:
        self.n = state or 0
        self.task = asyncio.create_task(self.poll())

    def hand_over(self) -> int:
        return self.n

    async def poll(self) -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimLoop)
        while True:
            self.n += 1
            Poller.acts.append((loop.now, self.pid.node, self.fence))
            await asyncio.sleep(0.1)

    def count(self) -> int:
        return self.n


POLLER = Name(Poller, "poller")


@pytest.mark.long
def test_it_goes_on_after_a_handoff_that_was_called_off() -> None:
    async def main() -> None:
        Poller.acts.clear()
        async with Simulation(seed=3, nodes=3, exports=[Poller]) as sim:
            await sim.run_for(2)
            await sim.node("n1").singletons.get(POLLER, pin=sim.full("n2"))
            await sim.run_for(3)
            sim.cut("n2", "n3")
            await sim.node("n1").singletons.move("poller", sim.full("n3"))
            await sim.run_for(2)
            await sim.node("n1").singletons.move("poller", sim.full("n2"))
            await sim.run_for(20)
            times = [at for at, node, _ in Poller.acts if at > sim.now - 5]
            assert 45 <= len(times) <= 55, "exactly one task is running"

    simulate(main)


class Echo(GenServer):
    def size(self, data: bytes) -> int:
        return len(data)


class Busy(Singleton[int]):
    def take_over(self, state: int | None) -> None:
        """Checkpoints need this hook."""

    async def work(self, node: ProcessNode, far: Ref[Echo]) -> None:
        """Do everything that makes the library work in the background."""
        for number in range(3):
            await self.checkpoint(number)
        try:
            for _ in range(200):
                far.cast(Echo.size, b"x" * 100_000)
        except QuorateError:
            pass  # the send queue is full
        far.send("and a signal behind it")
        near = await node.start(Echo)
        await far.within(60).call(Echo.size, b"")
        assert node.process_info(near.pid) is not None


@pytest.mark.long
def test_no_task_of_the_library_belongs_to_the_singleton_that_caused_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    tasks: list[str] = []
    start = Dependents.start

    def noted(self: Dependents, steps: Any, create: Callable[..., Any]) -> Any:
        tasks.append(steps.__qualname__)
        return start(self, steps, create)

    monkeypatch.setattr(Dependents, "start", noted)

    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Busy, Echo]) as sim:
            await sim.run_for(2)
            for where, other in (("n1", "n2"), ("n2", "n3"), ("n3", "n1")):  # one of them leads
                ref = await sim.node(where).singletons.get(Name(Busy, where), pin=sim.full(where))
                echo = await sim.node(other).start(Echo)
                node = sim.node(where)
                await ref.within(60).call(Busy.work, node, node.ref(echo.pid, Echo))

    simulate(main)
    assert tasks == []


class Linked(Poller):
    """Counts in a linked process or task, as the documentation shows."""

    how = "tasks.run"

    async def take_over(self, state: int | None) -> None:  # type: ignore[override]  # may be async
        self.n = state or 0
        if self.how == "tasks.run":
            await self.process.tasks.run(self.poll)
        else:
            self.process.spawn_link(self._poll_in_process)

    def reconcile(self, parked: Parked[int]) -> None:
        self.n += parked.state

    async def _poll_in_process(self, process: Process) -> None:
        await self.poll()


@pytest.mark.long
@pytest.mark.parametrize("how", ["tasks.run", "spawn_link"])
@pytest.mark.parametrize("fault", ["move", "cut", "drain"])
def test_a_singleton_hands_over_although_linked_processes_of_it_end(
    how: str, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Linked, "how", how)

    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Linked]) as sim:
            await sim.run_for(2)
            ref = await sim.node("n1").singletons.get(Name(Linked, "linked"), pin=sim.full("n2"))
            await sim.run_for(10)
            if fault == "move":
                await sim.node("n1").singletons.move("linked", sim.full("n3"))
            elif fault == "drain":
                await sim.node("n2").drain(10)
            else:
                sim.isolate("n2")
                await sim.run_for(5)
                sim.heal()
            await sim.run_for(2)
            assert await ref.within(20).call(Linked.count) > 90

    simulate(main)


def test_a_suspended_take_over_can_be_closed_when_its_singleton_may_not_go_on() -> None:
    """The event loop does that with the tasks of a killed process. An error here would be written to stderr."""
    ended: list[str] = []

    async def waits() -> None:
        try:
            await asyncio.sleep(10)
        finally:
            ended.append("finally")

    async def main() -> None:
        answers = iter([True])
        steps = cast(Generator[Any, Any, Any], gated(waits(), lambda: next(answers, False), lambda: True))
        steps.send(None)
        steps.close()
        assert ended == ["finally"]

    asyncio.run(main())
