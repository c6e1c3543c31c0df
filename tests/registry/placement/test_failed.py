"""A singleton that starts on no node for a long time has failed: it says so, keeps its state, and is tried rarely."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import ClassVar

import pytest

from quorate import DoesNotStart, Name, Ref, Singleton
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.placement.choice import Choice
from quorate.registry.records import directory
from quorate.registry.records.keys import PartitionName, encode_name
from quorate.registry.records.singleton_records import StartFailure
from tests.registry.support import Ledger, Singles
from tests.support import run

FAILED_S, REST_S = 8.0, 30.0


class Orders(Singleton[int]):
    """Does not start on the nodes in `bad`."""

    bad: ClassVar[set[str]] = set()
    tries: ClassVar[list[str]] = []
    takes_s = 0.0

    async def take_over(self, state: int | None) -> None:
        self.tries.append(self.pid.node)
        if self.pid.node in self.bad:
            await asyncio.sleep(self.takes_s)
            raise ConnectionRefusedError("the database")
        self.count = state or 0

    def hand_over(self) -> int:
        return self.count

    def add(self) -> int:
        self.count += 1
        return self.count


@pytest.fixture(autouse=True)
def short(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(directory, "FAILED_S", FAILED_S)
    monkeypatch.setattr(StartFailure, "rest_s", REST_S)
    monkeypatch.setattr(Orders, "bad", set())
    monkeypatch.setattr(Orders, "tries", [])


@asynccontextmanager
async def failed() -> AsyncIterator[tuple[Simulation, Ref[Orders]]]:
    """A singleton with the state 1, which has just failed."""
    async with Simulation(seed=3, nodes=3, exports=[Orders]) as sim:
        await sim.run_for(2)
        singletons = sim.node("n1").singletons
        ref = await singletons.get(Name(Orders, "x"), pin=sim.full("n1"))
        await ref.call(Orders.add)
        Orders.bad.update(map(sim.full, sim.names))
        Orders.tries.clear()
        await singletons.move("x", sim.full("n2"))
        began = sim.now
        while not singletons.status()[0].failed:
            assert sim.now < began + 60
            await sim.run_for(0.1)
        assert sim.now - began >= FAILED_S and set(Orders.tries) == Orders.bad
        Orders.tries.clear()
        yield sim, ref


@pytest.mark.long
def test_a_failed_singleton_says_why_is_tried_rarely_and_comes_back_by_itself(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        async with failed() as (sim, ref):
            with pytest.raises(DoesNotStart, match=r"has failed.*the database.*within 30 s, or when it is"):
                await ref.call(Orders.add)
            await sim.run_for(REST_S + 10)
            assert len(Orders.tries) == 1
            for short in sim.names:
                [status] = sim.node(short).singletons.status()
                assert status.failed and "the database" in (status.error or "")
            assert caplog.text.count("started on no node") == 1
            Orders.bad.clear()
            await sim.run_for(REST_S - 5)
            assert await ref.call(Orders.add) == 2
            assert not sim.node("n1").singletons.status()[0].failed

    simulate(main)


@pytest.mark.long
def test_a_failed_singleton_is_tried_when_it_is_resumed_and_calls_wait_for_that() -> None:
    async def main() -> None:
        async with failed() as (sim, ref):
            await sim.run_for(6)
            Orders.bad.clear()
            await sim.node("n1").singletons.resume("x")
            assert await ref.within(1).call(Orders.add) == 2

    simulate(main)


@pytest.mark.long
def test_a_failed_singleton_is_tried_on_a_node_that_has_restarted() -> None:
    async def main() -> None:
        async with failed() as (sim, ref):
            last = sim.node("n1").singletons._directory.failures[encode_name("x")].node
            mended = next(short for short in ("n2", "n3") if sim.full(short) != last)
            await sim.stop(mended)
            Orders.bad.remove(sim.full(mended))
            sim.restart(mended)
            await sim.run_for(REST_S / 2)
            assert await ref.call(Orders.add) == 2

    simulate(main)


@pytest.mark.long
def test_a_singleton_has_not_failed_before_it_was_tried_on_every_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Orders, "takes_s", FAILED_S / 2)

    async def main() -> None:
        async with failed():
            pass

    simulate(main)


def test_a_partition_never_counts_as_failed() -> None:
    async def main() -> None:
        async with Singles("a") as singles:
            await singles["a"].get(Name(Ledger, "x"))
            await singles.soon(singles["a"].entity(Ledger, 1).call(Ledger.add, 1))
            known = singles["a"]._directory
            failure = StartFailure("a", "why", 99, 5.0, 10**9, FAILED_S, tuple(known.hosts.values()))
            part: PartitionName = singles["a"].partition_of(Ledger, 1)
            assert known.has_failed(encode_name("x"), failure)
            assert not known.has_failed(encode_name(part), failure)

    run(main())


@pytest.mark.long
def test_a_node_that_starts_ends_the_rest_even_if_the_singleton_stays_assigned(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        async with failed() as (sim, _):
            await sim.run_for(6)
            known, name = sim.node("n1").singletons._directory, encode_name("x")
            busy = known.failures[name].node, known.places[name][0]
            other = next(short for short in sim.names if sim.full(short) not in busy)
            monkeypatch.setattr(Choice, "goal", lambda self, wanted, rebalance: wanted.assigned)
            await sim.stop(other)
            assert Orders.tries == []
            sim.restart(other)
            await sim.run_for(5)
            assert Orders.tries

    simulate(main)
