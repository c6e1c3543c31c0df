"""Code asks for a lock again, inside the block whose claim has ended."""

import asyncio
from contextlib import suppress

import pytest

import quorate
from quorate.registry.names import nesting
from quorate.registry.names.survey import NameSurvey
from tests.support import turns


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(nesting, "PROBE_S", 0.001)
    with quorate.start(store="memory", preset="wan", cookie="only-for-this-test") as started:
        started.ready()
        yield started


async def end_claim(cluster, claim, *, force=False):
    """Without `force`, the name stays until the block has ended, as it does after a gap in the lease."""
    await NameSurvey(cluster.node.registry).release("x", claim.fence, force=force, wait_s=0)
    await turns()
    assert not claim.valid()


@pytest.mark.parametrize("force", [False, True])
@pytest.mark.parametrize("on_a_loop", [False, True])
def test_a_plain_block_takes_its_lost_lock_again(cluster, on_a_loop, force):
    lock = cluster.lock("x", wait_s=0)

    def work():
        with pytest.raises(quorate.ClaimLost), lock as first:
            cluster.run(end_claim(cluster, first, force=force))
            with lock as second:
                assert (first.valid(), second.valid()) == (False, True)
                assert second.fence > first.fence
                with pytest.raises(RuntimeError, match="already"), lock:
                    pass
        with lock as third:
            assert third.fence > second.fence

    async def view():
        work()

    asyncio.run(view()) if on_a_loop else work()


def test_a_coroutine_takes_the_lost_lock_of_the_plain_block_that_waits_for_it(cluster):
    async def helper():
        async with cluster.lock("x") as claim:
            return claim.fence

    with pytest.raises(quorate.ClaimLost), cluster.lock("x") as first:
        cluster.run(end_claim(cluster, first))
        fence = asyncio.run(helper())
    assert fence > first.fence


@pytest.mark.parametrize("in_a_task", [False, True])
def test_an_async_block_that_is_being_cancelled_learns_of_its_loss(cluster, in_a_task):
    async def main():
        lock = cluster.node.registry.lock("x")
        async with lock as claim:
            ending = asyncio.create_task(end_claim(cluster, claim))
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            again = lock.__aenter__()
            with pytest.raises(quorate.ClaimLost):
                await (asyncio.create_task(again) if in_a_task else again)
            ending.cancel()

    with pytest.raises(quorate.ClaimLost):
        cluster.run(main())
