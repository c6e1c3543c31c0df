"""The worker of `ours.py` with an advisory lock, or with a lease row. Neither stops an owner that has lost its claim."""

import asyncio
import os
import signal
import sys
import time
from typing import Any

import asyncpg

RENEW_S = 0.5  # this and the lease of 3 s are those of the preset lan
TABLE = "CREATE TABLE lease AS SELECT 0 AS owner, now() AS until"
CLAIM = "UPDATE lease SET owner = $1, until = now() + '3s' WHERE owner = $1 OR until < now() RETURNING true"
RELEASE = "UPDATE lease SET until = '-infinity' WHERE owner = $1"


async def lock(db: Any) -> None:
    await db.execute("SELECT pg_advisory_lock(hashtext(current_schema()))")
    print(time.monotonic(), flush=True)
    await asyncio.Event().wait()


async def lease(db: Any) -> None:
    stopping, owned = asyncio.Event(), False
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    stop = asyncio.create_task(stopping.wait())
    while not stop.done():
        if await db.fetchval(CLAIM, os.getpid()) and not owned:
            owned = True
            print(time.monotonic(), flush=True)
        await asyncio.wait([stop], timeout=RENEW_S)
    await db.execute(RELEASE, os.getpid())


async def main(kind: str, url: str) -> None:
    await {"lock": lock, "lease": lease}[kind](await asyncpg.connect(url))


if __name__ == "__main__":
    print("imported", flush=True)
    asyncio.run(main(sys.argv[1], input()))
