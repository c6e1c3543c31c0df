"""A rolling deploy of real processes with default settings, while thousands of objects are in the middle of slow messages."""

import asyncio
import sys
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

import quorate

from .busy_worker import MESSAGE_S, Worker

OBJECTS = 2000
PATIENCE_S = 120


@asynccontextmanager
async def worker(client, store, version):
    """A process of `quorate node`, from when the cluster knows it."""

    def members():
        return {member.node for member in client.singletons.members() if member.exports and member.weight}

    before = members()
    options = ["--store", store, "--export", "busy_worker:Worker", "--app-version", version]
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "quorate", "node", *options, cwd=Path(__file__).parent
    )
    try:
        while members() <= before:
            assert process.returncode is None
            await asyncio.sleep(0.05)
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.timeout(3 * PATIENCE_S)
@pytest.mark.parametrize("kind", ["singleton", "entity"])
def test_2000_busy_objects_go_through_a_rolling_deploy(kind, tmp_path):
    store, deployed, all_busy = f"sqlite:///{tmp_path / 'store.db'}", asyncio.Event(), asyncio.Event()

    async def started(client, key):
        ref = (
            client.entity(Worker, key)
            if kind == "entity"
            else await client.singleton(quorate.Name(Worker, key))
        )
        assert await ref.within(PATIENCE_S).call(Worker.read) == []
        return ref.within(PATIENCE_S)

    async def use(number, ref):
        await asyncio.sleep(number * MESSAGE_S / OBJECTS)  # so that a drain meets messages of every age
        if number == OBJECTS - 1:
            all_busy.set()
        jobs = 0
        try:
            while not deployed.is_set():
                await ref.call(Worker.work, jobs)
                jobs += 1
            return "kept" if await ref.call(Worker.read) == list(range(jobs)) else "lost"
        except quorate.QuorateError as error:
            return type(error).__name__

    async def main():
        async with (
            asyncio.timeout(2 * PATIENCE_S),
            quorate.Node(store=store, weight=0) as client,
            AsyncExitStack() as stack,
        ):
            old = [await stack.enter_async_context(worker(client, store, "1")) for _ in range(2)]
            refs = []
            for first in range(0, OBJECTS, 200):
                refs += await asyncio.gather(*(started(client, key) for key in range(first, first + 200)))
            users = asyncio.gather(*(use(number, ref) for number, ref in enumerate(refs)))
            await all_busy.wait()
            for process in old:
                await stack.enter_async_context(worker(client, store, "2"))
                process.terminate()
                assert await process.wait() == 0
            deployed.set()
            assert Counter(await users) == {"kept": OBJECTS}

    asyncio.run(main())
