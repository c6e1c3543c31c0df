"""One loop for many workers, without Quorate. None of these ways stops an owner that has lost its claim."""

import asyncio
import fcntl
import os
import signal
import time
from typing import Any

import asyncpg

from benchmarks.worker import Host

RENEW_S = 0.5  # this and the lease of 3 s are those of the preset lan
TABLE = "CREATE TABLE lease AS SELECT 0 AS owner, now() AS until"
CLAIM = "UPDATE lease SET owner = $1, until = now() + '3s' WHERE owner = $1 OR until < now() RETURNING true"
RELEASE = "UPDATE lease SET until = '-infinity' WHERE owner = $1"


async def lock(host: Host, url: str) -> None:
    async def own(db: Any) -> None:
        await db.execute("SELECT pg_advisory_lock(1)")
        host.kept["ticked"] = time.monotonic()

    db = host.kept["db"] = await asyncpg.connect(url)
    host.kept["task"] = asyncio.create_task(own(db))


async def file_lock(host: Host, url: str) -> None:
    def own() -> None:
        fcntl.flock(os.open(url.removeprefix("sqlite://"), os.O_CREAT | os.O_RDWR, 0o600), fcntl.LOCK_EX)
        host.kept["ticked"] = time.monotonic()

    host.kept["task"] = asyncio.create_task(asyncio.to_thread(own))


async def lease(host: Host, url: str) -> None:
    async def own(db: Any) -> None:
        stop = asyncio.create_task(stopping.wait())
        while not stop.done():
            if await db.fetchval(CLAIM, os.getpid()):
                host.kept.setdefault("ticked", time.monotonic())
            await asyncio.wait([stop], timeout=RENEW_S)
        await db.execute(RELEASE, os.getpid())

    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    host.kept["task"] = asyncio.create_task(own(await asyncpg.connect(url)))
