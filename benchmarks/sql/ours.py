"""A worker with one loop. After its imports, it prints a line, and reads its URL. It prints the time of the first tick."""

import asyncio
import importlib
import sys
import time

import quorate


@quorate.only_one("poller")
async def poll(own: quorate.Singleton[None]) -> None:
    print(time.monotonic(), flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    start = quorate.start
    importlib.import_module("asyncpg")
    print("imported", flush=True)
    node = start(exports=[poll], store=input(), watchdog=sys.argv[1] == "watchdog")
    node.wait()
