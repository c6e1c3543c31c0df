"""Shows that names and restarts leave no trace: `python -m benchmarks.churn available|strong|restarts [COUNT]`.

A voter and a member run in this process. The member registers and gives up 10 million different names of a scope: available ones
by `unregister`, and strong ones by that or, nine times in ten, by the exit of their process. Or it is started 10,000 times, each
time with names and a group.

The exit code is 1 if objects pile up. The last 10,000 dead processes of other nodes are remembered on purpose, and counted apart.
"""

import argparse
import asyncio
import gc
import logging
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial
from tempfile import TemporaryDirectory
from typing import cast

import quorate
from quorate.core.runtime.real import resident_bytes
from quorate.registry.names.registration import Scope, key_of

from .child import Idle
from .etcd import free_ports

COOKIE = "only-for-this-benchmark"
COUNTS = {"available": 10_000_000, "strong": 10_000_000, "restarts": 10_000}
CLIENTS = 4
BATCH = 240  # names of one process
PARTS = 10
GROWTH_LIMIT = 3000  # objects, between the first part and the last


async def pairs(voter: quorate.Node, member: quorate.Node, scope: Scope, part: int, count: int) -> None:
    async def client(number: int) -> None:
        for turn, first in enumerate(range(number * BATCH, count, CLIENTS * BATCH)):
            ref = await member.start(Idle)
            wanted = [(f"{part}/{index}", ref) for index in range(first, min(count, first + BATCH))]
            claims = await member.registry.register_many(wanted, scope=scope)
            assert all(isinstance(claim, quorate.Claim) for claim in claims), claims
            await voter.registry.wait_for(wanted[-1][0], scope=scope)
            voter.registry.peek(wanted[-1][0], scope=scope)
            if scope == "available":
                assert all([await member.registry.unregister(claim) for claim in claims])
            elif turn % 10 == 0:  # a transaction for each name takes five times as long
                assert all(await asyncio.gather(*map(member.registry.unregister, claims)))
            member.exit(ref.pid, "shutdown")
            while member.store.peek(key_of(wanted[-1][0])).value is not None:  # noqa: ASYNC110 -- look-ups hide it already
                await asyncio.sleep(0.005)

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
    ended = voter._remote.incoming.ended
    objects, started = [], time.monotonic()
    for part in range(PARTS):
        await work(part, count // PARTS)
        await asyncio.sleep(1)
        gc.collect()
        objects.append(len(gc.get_objects()) - len(ended))
        print(
            f"{title}: {(part + 1) * (count // PARTS):,} in {time.monotonic() - started:.0f} s, {objects[-1]:,} objects, {len(ended):,} dead pids, "
            f"{(resident_bytes() or 0) / 1e6:.0f} MB, {voter.store.status().keys} keys",
            flush=True,
        )
    return min(objects[-3:]) - max(objects[:4]) < GROWTH_LIMIT


async def main(what: str, count: int) -> bool:
    logging.disable(logging.WARNING)
    first, second = (f"{app}@127.0.0.1:{port}" for app, port in zip("ab", free_ports(2), strict=True))
    make = partial(quorate.Node, cookie=COOKIE, tune_gc=False)  # so that all objects can be counted
    join = partial(make, second, cluster=[first])
    log_bytes = 20_000 if what == "restarts" else 2_000_000  # each new member reads the log
    with TemporaryDirectory() as folder:
        async with make(first, data_dir=folder, snapshot_after_bytes=log_bytes) as voter:
            if what == "restarts":
                return await measure(what, voter, partial(restarts, voter, join), count)
            async with join() as member:
                await member.ready()
                return await measure(what, voter, partial(pairs, voter, member, cast("Scope", what)), count)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", choices=list(COUNTS))
    parser.add_argument("count", type=int, nargs="?")
    given = parser.parse_args()
    sys.exit(0 if quorate.run(main(given.what, given.count or COUNTS[given.what])) else 1)
