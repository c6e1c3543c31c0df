"""Waiters that join a long queue share a commit."""

import asyncio

from quorate.registry.names.standbys import GATHER_S, LONG_QUEUE
from quorate.registry.records.keys import TICKETS
from tests.registry.groups.support import simulated


@simulated()
async def test_late_waiters_share_a_commit_and_keep_their_order_unless_cancelled(sim):
    node, order, free = sim.node("n1"), [], asyncio.Event()

    async def hold(number):
        async with node.registry.lock("x"):
            order.append(number)
            await free.wait()

    early = [sim.start("n1", hold(None)) for _ in range(LONG_QUEUE + 1)]
    await sim.run_for(1)
    before, late = {one.key for one in node.store.peek_range(TICKETS).value}, []
    for number in range(5):
        late.append(sim.start("n1", hold(number)))
        await sim.run_for(GATHER_S / 6)
    late.pop(2).cancel()
    await sim.run_for(1)
    added = [one.create_revision for one in node.store.peek_range(TICKETS).value if one.key not in before]
    assert len(added) == 4 and len(set(added)) == 2  # `TxnGroups` sends the first alone
    free.set()
    await asyncio.gather(*early, *late)
    assert order == [None] * len(early) + [0, 1, 3, 4]
