"""Work ends with its caller, frees its slot, and leaves its neighbours alone."""

import asyncio
import contextlib
import time

import pytest

import quorate

from .test_pools import EXPORTS, Echo, events, long, nap, scene, ticks

POOLS = []


class Abort(BaseException):
    pass


async def aborts():
    yield 1
    raise Abort


async def stubborn():
    yield 1
    while True:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(1)


async def cleans_up():
    try:
        yield 1
        await asyncio.sleep(100)
    finally:
        await asyncio.sleep(1)
        events.append("clean")


async def starts_more():
    pool = quorate.current_runner().pool(POOLS[0])
    await pool.start(nap, "task", 1000)
    await pool.start_server(Echo)
    yield await pool.run(nap, "nested")
    await asyncio.sleep(1000)


async def large():
    await nap("large", 4)
    return bytes(8_000_000)


class Boss(quorate.GenServer):
    async def delegate(self, pool):
        async def later():
            await asyncio.sleep(0.1)
            await pool.start_server(Echo)

        self.task = asyncio.create_task(later())


async def in_a_thread(seconds):
    def compute():
        time.sleep(seconds)
        events.append("computed")

    await asyncio.to_thread(compute)


EXPORTS += [in_a_thread, aborts, stubborn, cleans_up, starts_more, large]


async def busy(pool):
    return sum(one.busy for one in (await pool.status()).runners)


@scene(max=1, max_concurrency=4)
async def test_work_ends_with_a_generator_or_with_the_server_whose_task_has_started_it(s):
    async def work(pool):
        POOLS[:], node = [s.pool], s.sim.node(s.name("caller"))
        with pytest.raises(RuntimeError, match="only for work in a pool"):
            quorate.current_runner()
        async with contextlib.aclosing(pool.stream(starts_more)) as items:
            assert await anext(items) == "nested"
        boss = await node.start(Boss)
        await boss.call(Boss.delegate, pool)
        await asyncio.sleep(1)
        assert await busy(pool) == 1
        node.exit(boss.pid, "kill")
        await asyncio.sleep(0.5)
        assert await busy(pool) == 0

    await s.on(work)


@scene(max=1, wait_s=1.5)
async def test_a_cancelled_caller_frees_its_slot_immediately(s):
    async def work(pool):
        frames = pool.stream(ticks, 100)

        async def read():
            async for _ in frames:
                reading.set()
                await asyncio.sleep(100)

        reading, reader = asyncio.Event(), asyncio.create_task(read())
        await reading.wait()
        reader.cancel()
        (await pool.start(nap, "never", 100)).cancel()
        assert await pool.run(nap, "free") == "free"
        with pytest.raises(quorate.CallError, match="reader was cancelled"):
            await anext(frames)

    await s.on(work)


@long
@scene(max=1, max_concurrency=2, idle_s=30, wait_s=15)
async def test_a_generator_may_clean_up_but_can_neither_stay_nor_end_other_work(s):
    async def work(pool):
        other = await pool.start(nap, "other", 20)
        for fn in (cleans_up, stubborn):
            async with contextlib.aclosing(pool.stream(fn)) as items:
                await anext(items)
                await asyncio.sleep(0.5)
        with pytest.raises(quorate.RemoteError, match="Abort"):
            assert [one async for one in pool.stream(aborts)]
        assert await other == "other"
        assert "clean" in events

    await s.on(work)
    assert len(s.runners.versions) == 1


@long
@scene()
async def test_a_runner_that_is_told_to_stop_first_delivers_its_result(s):
    call = s.run(large)
    await s.until(lambda: events)
    (runner,) = s.runners.running()
    s.sim.link(runner, s.name("caller")).bandwidth_bytes_s = 1e6
    s.runners.terminate(runner)
    assert len(await call) == 8_000_000
    await s.until(lambda: not s.runners.existing(), 5)


@scene()
async def test_a_stream_goes_on_in_another_task_when_its_first_reader_is_cancelled(s):
    async def work(pool):
        frames, handed = pool.stream(ticks, 3), asyncio.Event()

        async def first():
            await anext(frames)
            handed.set()
            await asyncio.sleep(100)

        reader = asyncio.create_task(first())
        await handed.wait()
        asyncio.get_running_loop().call_later(0.5, reader.cancel)
        assert [frame async for frame in frames] == [1, 2]

    await s.on(work)


@scene(max=1)
async def test_the_slot_of_cancelled_work_waits_for_its_thread_until_the_exit_deadline(s):
    async def work(pool):
        for seconds, computed in ((3, True), (100, False)):
            events.clear()
            task = await pool.start(in_a_thread, seconds)
            await asyncio.sleep(1)
            task.cancel()
            await pool.run(nap, "next")
            assert ("computed" in events) == computed

    await s.on(work)
