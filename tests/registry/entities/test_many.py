"""A node with very many entities. The time limits and the numbers are scaled down by the same factor."""

import asyncio
import gc
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, ClassVar, TypeVar

import pytest

from quorate import CallerError, DoesNotStart, Durable, Node, ProcessConfig, RemoteError, Singleton, Table
from quorate.core import Backlog, sleep
from quorate.jepsen_like import Simulation, simulate
from quorate.registry import HostConfig
from quorate.registry.placement import departures
from quorate.registry.records import keys
from tests.registry.support import (
    configure_hosts,
)

T = TypeVar("T")

FACTOR = 50
ENTITIES = 100_000 // FACTOR


class Tally(Singleton[int]):
    def take_over(self, state: int | None) -> None:
        self.count = state or 0

    def hand_over(self) -> int:
        return self.count

    def add(self) -> int:
        self.count += 1
        return self.count


class Few(Tally):
    running_limit = 24

    def process_id(self) -> int:
        return self.pid.serial


@dataclass
class BriefDurableState:
    calls: Table[str, int]


class BriefDurable(Durable[BriefDurableState]):
    idle_after_s = 1.0

    def add(self) -> None:
        self.state.calls["last"] = 1


class Brief(Tally):
    idle_after_s = 1.0


@pytest.mark.long
@pytest.mark.slow
def test_no_entity_loses_its_state_because_so_many_others_stop(monkeypatch: pytest.MonkeyPatch) -> None:
    configure_hosts(monkeypatch, HostConfig(park_s=5 / FACTOR))
    monkeypatch.setattr(keys, "PARTITIONS", keys.PARTITIONS // FACTOR)

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[Tally], start=False) as sim:
            sim.configure("n1", processes=ProcessConfig(exit_deadline_s=5 / FACTOR))
            for count in (1, 2):
                sim.restart("n1")
                node = await sim.up("n1")
                calls = [node.entity(Tally, key).within(60).call(Tally.add) for key in range(ENTITIES)]
                assert set(await asyncio.gather(*calls)) == {count}
                sim.slow("n1", 3)
                await sim.stop("n1", drain_s=None)

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize(("kind", "objects"), [(Brief, 21), (BriefDurable, 68)])
def test_a_running_entity_has_few_objects_and_leaves_none_to_the_garbage_collector(
    monkeypatch: pytest.MonkeyPatch, kind: type[Any], objects: int
) -> None:
    monkeypatch.setattr(keys, "PARTITIONS", 1)
    count = 200

    def living_objects() -> int:
        loop: Any = asyncio.get_running_loop()
        loop.suspended()  # the simulated loop forgets the tasks that are done
        gc.collect()
        # The budgets leave out dicts of plain values, which Python tracks although they are in no cycle.
        # They also leave out the nodes of each context's tree, whose number depends on the addresses of its variables.
        return sum(
            type(one) is not dict or any(map(gc.is_tracked, gc.get_referents(one)))
            for one in gc.get_objects()
            if not type(one).__name__.startswith("hamt_")
        )

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[kind]) as sim:
            node = await sim.up("n1")
            await node.entity(kind, "first").within(60).call(kind.add)
            before = living_objects()
            for key in range(count):
                await node.entity(kind, key).call(kind.add)
            assert living_objects() - before < objects * count
            gc.disable()
            try:
                await sleep(node.lowlevel.runtime.clock, 5.0)
                assert not [one for one in gc.get_objects() if type(one) is kind and one.fence]
            finally:
                gc.enable()

    simulate(main)


@pytest.mark.long
def test_beyond_the_limit_of_a_node_the_entities_that_were_used_least_recently_stop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(keys, "PARTITIONS", 4)

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[Few]) as sim:
            node = await sim.up("n1")
            busy = node.entity(Few, "busy").within(60)
            first = await busy.call(Few.process_id)
            before = len(node.lowlevel.kernel.cells)
            for count in (1, 2):
                for key in range(5 * Few.running_limit):
                    assert await node.entity(Few, key).within(60).call(Few.add) == count
                    assert await busy.call(Few.process_id) == first
                    await sleep(node.lowlevel.runtime.clock, 0.02)
                assert (
                    Few.running_limit / 2
                    < len(node.lowlevel.kernel.cells) - before
                    <= Few.running_limit + 2 * 4
                )

    simulate(main)


class Unhurried(Singleton[int]):
    """Takes `takes_s` seconds to stop. `stopped` has the names of those that have begun to."""

    stopped: ClassVar[list[object]] = []
    takes_s: ClassVar[float] = 0.0

    def take_over(self, state: int | None) -> None:
        self.count = state or 0

    def hand_over(self) -> int:
        return self.count

    async def terminate(self, reason: object) -> None:
        self.stopped.append(self.name)
        await asyncio.sleep(self.takes_s)

    def add(self) -> int:
        self.count += 1
        return self.count

    def where(self) -> str:
        return self.pid.node


async def call_all(node: Node, some: Iterable[int], method: Callable[[Unhurried], T]) -> list[T]:
    return await asyncio.gather(*(node.entity(Unhurried, key).within(60).call(method) for key in some))


@asynccontextmanager
async def large_partitions(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[tuple[Simulation, list[int]]]:
    """A cluster in which each partition has to move by itself, and the keys of the entities on n1."""
    monkeypatch.setattr(keys, "PARTITIONS", 16)
    monkeypatch.setattr(departures, "AT_ONCE", 5)
    monkeypatch.setattr(departures, "LOOK_S", 0.2)
    monkeypatch.setattr(Unhurried, "stopped", [])
    async with Simulation(seed=1, nodes=3, exports=[Unhurried]) as sim:
        caller = await sim.up("n2")
        await sim.run_for(10)
        await call_all(caller, range(16 * 20), Unhurried.add)
        places = await call_all(caller, range(16 * 20), Unhurried.where)
        yield sim, [key for key, place in enumerate(places) if place == sim.full("n1")]


@pytest.mark.long
def test_large_partitions_move_in_turn_and_answer_until_then(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with large_partitions(monkeypatch) as (sim, here):
            draining = asyncio.ensure_future(sim.node("n1").drain(20.0))
            while not Unhurried.stopped:
                await sim.run_for(0.01)
            places = await call_all(sim.node("n2"), here, Unhurried.where)
            assert places.count(sim.full("n1")) > len(here) / 2
            assert not (await draining).left
            assert set(await call_all(sim.node("n2"), here, Unhurried.add)) == {2}

    simulate(main)


@pytest.mark.long
def test_a_partition_whose_entities_wait_does_not_keep_the_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Unhurried, "takes_s", 5.0)

    async def main() -> None:
        async with large_partitions(monkeypatch) as (sim, here):
            sim.node("n1").singletons.draining = True
            await sim.run_for(3)
            assert len(Unhurried.stopped) == len(here)

    simulate(main)


@pytest.mark.long
def test_a_partition_that_is_assigned_back_before_its_turn_stops_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        async with large_partitions(monkeypatch) as (sim, here):
            singletons = sim.node("n1").singletons
            parts = list(dict.fromkeys(singletons.partition_of(Unhurried, key) for key in here))
            for short in ("n2", "n1"):
                await asyncio.gather(*(singletons.move(part, sim.full(short)) for part in parts))
                await sim.run_for(0.05)
            await sim.run_for(5)
            assert 0 < len(Unhurried.stopped) < len(here) / 2

    simulate(main)


def test_a_turn_comes_after_the_entities_that_already_wait_to_be_stopped() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=1) as sim:
            clock = (await sim.up("n1")).lowlevel.runtime.clock
            backlog, stopped = Backlog(clock, 1), list[int]()
            backlog.add(stopped.append, range(2 * departures.AT_ONCE))
            await departures.Departures(clock, backlog).turn(1, lambda: True)
            assert len(stopped) > departures.AT_ONCE

    simulate(main)


@pytest.mark.long
def test_a_partition_does_not_return_to_a_node_that_is_still_parking_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    configure_hosts(monkeypatch, HostConfig(park_s=40))

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Unhurried]) as sim:
            node = await sim.up("n1")
            await sim.run_for(10)
            places = await call_all(node, range(10), Unhurried.where)
            key, owner = next((key, place) for key, place in enumerate(places) if place != node.name)
            monkeypatch.setattr(Unhurried, "takes_s", 30.0)
            sim.pause(sim.short(owner), 6)
            await sim.run_for(23)  # after 15 s, the node is a member again although it still parks
            monkeypatch.setattr(Unhurried, "takes_s", 0.0)
            await node.singletons.move(node.singletons.partition_of(Unhurried, key), owner)
            ref = node.entity(Unhurried, key).within(1)
            for _ in range(30):
                await ref.call(Unhurried.where)
                await sim.run_for(1)
            assert await ref.call(Unhurried.where) == owner

    simulate(main)


class Raising(Tally):
    """Its `hand_over` raises an error that is no `Exception`, when the count equals its key."""

    def hand_over(self) -> int:
        if self.count == self.name:
            raise CallerError(KeyError())
        return self.count


@pytest.mark.parametrize(("key", "error"), [(0, DoesNotStart), (1, RemoteError)])
def test_any_error_of_hand_over_fails_only_its_own_entity(
    key: int, error: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(keys, "PARTITIONS", 1)

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[Raising]) as sim:
            node = await sim.up("n1")
            with pytest.raises(error):
                await node.entity(Raising, key).within(60).call(Raising.add)
            assert await node.entity(Raising, "neighbour").within(60).call(Raising.add) == 1

    simulate(main)
