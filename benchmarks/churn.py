"""Shows that names and restarts leave no trace: `python -m benchmarks.churn [PAIRS [RESTARTS]]`.

A voter and a member run in this process. The member registers and gives up `PAIRS` (10 million) different names in each scope.
Then it is started `RESTARTS` (10,000) times, each time with a name and a group. The exit code is 1 if objects have piled up.
"""

import asyncio
import gc
import logging
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial
from tempfile import TemporaryDirectory

import quorate
from quorate.registry.names.registration import Scope

from .child import Idle, resident_bytes
from .etcd import free_ports

COOKIE = "only-for-this-benchmark"
CLIENTS = 500
PARTS = 10
GROWTH_LIMIT = 1000  # objects, between the first part and the last


async def pairs(voter: quorate.Node, member: quorate.Node, scope: Scope, part: int, count: int) -> None:
    async def client(number: int) -> None:
        ref = await member.start(Idle)
        for index in range(number, count, CLIENTS):
            claim = await member.registry.register(f"{part}/{index}", ref, scope=scope)
            await asyncio.sleep(0)
            voter.registry.peek(claim.name, scope=scope)
            assert await member.registry.unregister(claim)
        member.exit(ref.pid, "shutdown")

    await asyncio.gather(*map(client, range(CLIENTS)))


async def restarts(voter: quorate.Node, make: Callable[[], quorate.Node], part: int, count: int) -> None:
    for index in range(count):
        async with make() as member:
            await member.ready()
            ref, name = await member.start(Idle), f"{part}/{index}"
            member.groups.join(name, ref)
            await member.registry.register(name, ref)
            await member.registry.register(name, ref, scope="available")
            await voter.registry.wait_for(name, scope="available", timeout_s=30)


async def measure(
    title: str, voter: quorate.Node, work: Callable[[int, int], Awaitable[None]], count: int
) -> bool:
    """Do the work in parts, and print what is left after each. Returns whether that stays the same."""
    objects, started = [], time.monotonic()
    for part in range(PARTS):
        await work(part, count // PARTS)
        await asyncio.sleep(1)
        gc.collect()
        objects.append(len(gc.get_objects()))
        print(
            f"{title}: {(part + 1) * (count // PARTS):,} in {time.monotonic() - started:.0f} s, {objects[-1]:,} objects, "
            f"{resident_bytes() / 1e6:.0f} MB, {voter.store.status().keys} keys",
            flush=True,
        )
    return min(objects[-3:]) - max(objects[:3]) < GROWTH_LIMIT


async def main(pair_count: int = 10_000_000, restart_count: int = 10_000) -> bool:
    logging.disable(logging.WARNING)
    first, second = (f"{app}@127.0.0.1:{port}" for app, port in zip("ab", free_ports(2), strict=True))
    make = partial(quorate.Node, second, cookie=COOKIE, cluster=[first], preset="wan")
    with TemporaryDirectory() as folder:
        async with quorate.Node(first, cookie=COOKIE, data_dir=folder, preset="wan") as voter:
            async with make() as member:
                await member.ready()
                held = [
                    await measure(f"{scope} pairs", voter, partial(pairs, voter, member, scope), pair_count)
                    for scope in ("available", "strong")
                ]
            held.append(await measure("restarts", voter, partial(restarts, voter, make), restart_count))
    return all(held)


if __name__ == "__main__":
    sys.exit(0 if quorate.run(main(*map(int, sys.argv[1:3]))) else 1)
