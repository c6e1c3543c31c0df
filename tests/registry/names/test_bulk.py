"""`register_many`, while processes and nodes end."""

import asyncio

import pytest

from quorate import NotLocal
from tests.registry.groups.support import alive, box, owner, simulated


@pytest.mark.parametrize("scope", ["strong", "available"])
@simulated(nodes=1)
async def test_a_process_that_dies_during_the_call_gets_no_name(sim, scope):
    node = sim.node("n1")
    ref = await box(sim, "n1")

    def wanted():
        yield "x", ref
        node.exit(ref.pid, "kill")
        assert not alive(sim, ref)

    [result] = await sim.start("n1", node.registry.register_many(wanted(), scope=scope))
    assert isinstance(result, NotLocal)
    assert await node.registry.whereis("x", scope=scope) is None


@simulated()
async def test_a_name_that_needs_its_own_transaction_does_not_wait_for_the_owner_of_another(sim):
    leader = sim.short(sim.node("n1").store.status().leader)
    frozen = next(name for name in sim.names if name != leader)
    await owner(sim, frozen, "theirs")
    ref = await owner(sim, leader, "ours", metadata="old")
    registry = sim.node(leader).registry
    sim.pause(frozen)
    wanted = [("theirs", ref), ("ours", ref, "new")]
    call = asyncio.ensure_future(sim.start(leader, registry.register_many(wanted, replace=True)))
    await sim.run_for(0.5)
    assert [entry.metadata for entry in await registry.names("ours")] == ["new"]
    assert not call.done()
    sim.resume(frozen)
    assert [claim.valid() for claim in await call] == [True, True]
