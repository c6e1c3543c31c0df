"""A run is recorded once, and only by the owner of the name."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from typing import Any

import pytest

from quorate import Node, OutcomeUnknown
from quorate.consensus import Delete
from quorate.integrations.tenure import Tenure, compete
from quorate.jepsen_like import Simulation, simulate

ONE, TWO, THREE = (datetime(2030, 1, 1, hour, tzinfo=UTC) for hour in (1, 2, 3))


@asynccontextmanager
async def competing() -> AsyncIterator[tuple[Simulation, list[Tenure]]]:
    """n1 owns the name, and n2 stands by. The list has the tenures so far."""
    tenures: list[Tenure] = []

    async def take_over(tenure: Tenure) -> None:
        tenures.append(tenure)

    async with Simulation(seed=1, nodes=3) as sim:
        for name in ("n1", "n2"):
            sim.start(name, compete(sim.node(name), "jobs", take_over))
            await sim.run_for(2)
        assert len(tenures) == 1
        yield sim, tenures


def after_each_write(patch: pytest.MonkeyPatch, node: Node, then: Any) -> None:
    txn = node.store.txn

    async def write(*args: Any, **kwargs: Any) -> Any:
        result = await txn(*args, **kwargs)
        then()
        return result

    patch.setattr(type(node.store), "txn", staticmethod(write))


def test_the_next_owner_knows_the_last_runs_and_repeats_none() -> None:
    async def main() -> None:
        async with competing() as (sim, tenures):
            assert await sim.start("n1", tenures[0].record("job", TWO))
            assert not await sim.start("n1", tenures[0].record("job", TWO))
            sim.kill("n1")
            await sim.run_for(8)
            assert await sim.start("n2", tenures[1].last_runs()) == {"job": TWO}
            allowed = [await sim.start("n2", tenures[1].record("job", at)) for at in (ONE, TWO, THREE)]
            assert allowed == [False, False, True]

    simulate(main)


@pytest.mark.long
def test_an_owner_that_is_cut_off_starts_nothing_and_becomes_a_standby() -> None:
    async def main() -> None:
        async with competing() as (sim, tenures):
            sim.isolate("n1")
            assert not await sim.start("n1", tenures[0].record("job", ONE))
            await sim.run_for(8)
            sim.heal()
            await sim.run_for(8)
            assert await sim.start("n2", tenures[1].last_runs()) == {}
            sim.kill("n2")
            await sim.run_for(8)
            assert not await sim.start("n1", tenures[0].record("job", ONE))
            assert await sim.start("n1", tenures[2].record("job", ONE))

    simulate(main)


def test_the_store_refuses_the_record_of_an_owner_that_does_not_know_of_its_loss() -> None:
    async def main() -> None:
        async with competing() as (sim, tenures):
            await sim.start("n3", sim.node("n3").store.txn([], [Delete(tenures[0].claim.key)]))
            await sim.run_for(1)
            believes = iter([True, True, False])
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(type(tenures[0].claim), "valid", lambda claim: next(believes, False))
                assert not await sim.start("n1", tenures[0].record("job", ONE))
            assert await sim.start("n1", tenures[0].last_runs()) == {}

    simulate(main)


def test_a_run_does_not_start_if_the_claim_is_lost_while_it_is_recorded() -> None:
    async def main() -> None:
        async with competing() as (sim, tenures):
            with pytest.MonkeyPatch.context() as patch:
                after_each_write(patch, sim.node("n1"), tenures[0].claim.end)
                assert not await sim.start("n1", tenures[0].record("job", ONE))

    simulate(main)


def test_a_run_starts_if_only_the_reply_to_its_record_is_lost() -> None:
    def lose() -> None:
        raise OutcomeUnknown("no reply")

    async def main() -> None:
        async with competing() as (sim, tenures):
            with pytest.MonkeyPatch.context() as patch:
                after_each_write(patch, sim.node("n1"), lose)
                assert await sim.start("n1", tenures[0].record("job", ONE))

    simulate(main)


def test_of_two_attempts_to_record_one_run_at_the_same_time_only_one_may_start_it() -> None:
    async def main() -> None:
        async with competing() as (sim, tenures):
            attempts = [sim.start("n1", tenures[0].record("job", ONE)) for _ in range(2)]
            assert sorted([await attempt for attempt in attempts]) == [False, True]

    simulate(main)
