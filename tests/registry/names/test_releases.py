"""`quorate release`: the claim that the operator has seen ends before the next one begins."""

import asyncio
from contextlib import suppress
from typing import Any

import pytest

from quorate import Claim, ClaimLost, OutcomeUnknown
from quorate.jepsen_like import Simulation
from quorate.registry.names.survey import NameSurvey
from quorate.registry.records.keys import REPLACEMENTS
from tests.registry.groups.support import simulated
from tests.registry.names.test_replacements import claim_on


class Blocks:
    """Blocks of the lock "x" that never end by themselves. A stubborn one ignores cancellations until `relents`."""

    def __init__(self, sim: Simulation) -> None:
        self.sim = sim
        self.claims: list[Claim] = []
        self.relents = False

    async def begin(self, short: str, *, stubborn: bool = False, **options: Any) -> None:
        async def block() -> None:
            with suppress(ClaimLost):
                async with self.sim.node(short).registry.lock("x", **options) as claim:
                    assert all(not one.valid() and one.fence < claim.fence for one in self.claims)
                    self.claims.append(claim)
                    while stubborn and not self.relents:
                        with suppress(asyncio.CancelledError):
                            await asyncio.sleep(1)
                    await asyncio.Event().wait()

        self.sim.start(short, block())
        await self.sim.run_for(0.2)

    async def valid(self) -> list[bool]:
        await self.sim.run_for(0.2)
        return [one.valid() for one in self.claims]


def release(sim: Simulation, fence: int, **options: Any) -> "asyncio.Future[Any]":
    return sim.start("n3", NameSurvey(sim.node("n3").registry).release("x", fence, **options))


@simulated()
async def test_only_the_claim_with_the_fence_ends_and_it_is_not_regained(sim: Simulation) -> None:
    old = await claim_on(sim, "n1", on_lost="regain")
    assert await release(sim, old.fence) == "released" and not old.valid()
    await sim.run_for(0.5)
    new = await claim_on(sim, "n2")
    assert await release(sim, old.fence, force=True) == "gone" and new.valid()
    assert not sim.node("n1").store.peek_range(REPLACEMENTS).value


@simulated()
async def test_a_lock_passes_on_when_its_block_has_ended_or_by_force(sim: Simulation) -> None:
    blocks = Blocks(sim)
    await blocks.begin("n3")
    await blocks.begin("n1", stubborn=True)
    await blocks.begin("n1")
    try:
        assert await release(sim, blocks.claims[0].fence) == "released"
        assert await blocks.valid() == [False, True]
        assert await release(sim, blocks.claims[1].fence, wait_s=1) == "held"
        assert await blocks.valid() == [False, False]
        assert await release(sim, blocks.claims[1].fence, force=True) == "released"
    finally:
        blocks.relents = True
    await sim.run_for(2.5)
    assert await blocks.valid() == [False, False, True]


@pytest.mark.parametrize("fault", ["isolate", "pause"])
@simulated(nodes=4, members=1)
async def test_force_waits_for_the_session_of_a_holder_that_does_not_respond(
    sim: Simulation, fault: str
) -> None:
    blocks = Blocks(sim)
    await blocks.begin("n4")
    await blocks.begin("n2")
    getattr(sim, fault)("n4")
    assert await release(sim, blocks.claims[0].fence, force=True, wait_s=0) == "held"
    assert await release(sim, blocks.claims[0].fence, force=True) == "released"
    await sim.run_for(3.5)  # the next holder waits for the last requests of this one
    assert await blocks.valid() == [False, True]


@simulated()
async def test_the_outcome_is_unknown_if_the_store_is_lost_after_the_request(sim: Simulation) -> None:
    blocks = Blocks(sim)
    await blocks.begin("n1", stubborn=True)
    releasing = release(sim, blocks.claims[0].fence)
    await sim.run_for(0.2)
    sim.isolate("n3")
    blocks.relents = True
    with pytest.raises(OutcomeUnknown, match="may have ended"):
        await releasing
