"""A node on SQLite with one loop. It prints the modules of Quorate that it has loaded, after it has closed."""

import asyncio
import json
import sys

import quorate

running = asyncio.Event()


@quorate.only_one("loop")
async def loop(own: quorate.Singleton[int]) -> None:
    await own.checkpoint(1)
    running.set()
    await asyncio.Event().wait()


async def main(path: str) -> None:
    async with quorate.Node(store=f"sqlite://{path}", exports=[loop]) as node:
        await node.ready()
        await running.wait()
        node.health()


if __name__ == "__main__":
    quorate.run(main(input()))
    print(json.dumps([name for name in sys.modules if name.partition(".")[0] == "quorate"]))
