"""A rollback may follow the stop of the last node, so that node warns of unsent messages."""

import asyncio

import pytest

from tests.contract.stage import FIRST, KINDS, SECOND

from .support import with_pair

pytestmark = pytest.mark.long
WARNING = "stopped with unsent messages"


async def stall(pair):
    pair.seen.broken.add(1)
    await pair.call(pair.a, "send", pair.to, 1)
    await pair.sim.run_for(20)


@pytest.mark.parametrize("kind", KINDS)
@with_pair()
async def test_only_the_last_node_warns(pair, kind, caplog):
    await stall(pair)
    await pair.sim.stop(FIRST)
    await pair.stage.start(FIRST)
    await pair.sim.run_for(10)
    assert WARNING not in caplog.text
    await asyncio.gather(*map(pair.sim.stop, (FIRST, SECOND)))
    assert f"{pair.a.key!r} {WARNING}" in caplog.text


@pytest.mark.parametrize("delivered", [False, True])
@with_pair(idle_after_s=1)
async def test_an_idle_sender_counts_until_it_has_delivered(pair, delivered, caplog):
    await pair.sim.stop(SECOND)
    await stall(pair)
    if delivered:
        pair.seen.broken.clear()
        assert await pair.items(pair.b, after_s=40) == [1]
    await pair.sim.stop(FIRST)
    assert (WARNING in caplog.text) != delivered
