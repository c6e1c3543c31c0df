"""Locks in threads, on other event loops, and in entities, with a real node."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

import quorate


class Booker(quorate.Durable):
    async def book(self) -> int:
        async with self.node.registry.lock("x") as claim:
            await asyncio.sleep(0)
            return claim.fence


@pytest.fixture
def cluster():
    brief = quorate.ProcessConfig(exit_deadline_s=0.1)
    with quorate.start(
        store="memory", exports=[Booker], preset="wan", cookie="only-for-this-test", processes=brief
    ) as started:
        started.ready()
        yield started


def test_threads_tasks_and_entities_share_a_lock(cluster):
    lock, fences = cluster.lock("x"), []

    async def view():
        async with lock as claim:
            await asyncio.sleep(0)
            fences.append(claim.fence)

    def work(number):
        with lock as claim:
            assert claim.valid()
            with pytest.raises(RuntimeError, match="already"), cluster.lock("x"):
                pass
            with pytest.raises(quorate.NameTaken):
                cluster.run(cluster.lock("x", wait_s=0).__aenter__())
            fences.append(claim.fence)
        assert not claim.valid()
        asyncio.run(view())
        cluster.run(view())
        assert cluster.entity(Booker, number).within(None).call(Booker.book) > claim.fence

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(work, range(8)))
    assert fences == sorted(set(fences)) and len(fences) == 24


def test_a_thread_learns_of_a_loss_from_its_claim_and_at_the_end(cluster, caplog):
    with pytest.raises(quorate.ClaimLost), cluster.lock("x") as claim:
        cluster.stop()
        assert not claim.valid() and "still runs" in caplog.text
        with pytest.raises(quorate.ClaimLost) as checked:
            claim.check()
        assert checked.value.outcome == "unknown"


def test_a_block_on_another_loop_is_stopped_by_a_timeout_or_a_loss(cluster):
    async def view():
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(None) as limit, cluster.lock("x"):
                limit.reschedule(0)
                await asyncio.Event().wait()
        async with cluster.lock("x"):
            with pytest.raises(RuntimeError, match="already"):
                await asyncio.gather(cluster.lock("x").__aenter__())
            cluster.stop()
            await asyncio.sleep(0)
            pytest.fail("the block went on")

    with pytest.raises(quorate.ClaimLost):
        asyncio.run(view())
