"""Three times the capacity of a cluster, from clients that do not wait for each other."""

import asyncio
import random
import time
from collections import Counter
from dataclasses import dataclass
from functools import partial
from typing import Any

import quorate
from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.peers import postgres
from benchmarks.site import Site
from benchmarks.worker import LIMIT_S, Host, TurnMeter, for_each, rate, resident_bytes, until

WORKERS, CLIENTS = 3, 64  # clients on each worker, while the capacity is measured
TIMES, AFTERWARDS = 3.0, 0.5  # the capacity
CAPACITY_S, BURST_S, AFTER_S = 5.0, 30.0, 6.0
NORMAL_S = 0.5  # the longest normal call
TICK_S, ACCEPTED_S = 0.005, 0.2  # a worker accepts requests each tick, and only those that are this recent
AT_A_TURN = 100  # requests, as many as a server of asyncio accepts. The others wait for the next turn


@dataclass
class Count:
    n: int = 0


class Room(quorate.Durable[Count], name="room"):
    def add(self) -> None:
        self.state.n += 1

    def read(self) -> int:
        return self.state.n


async def join(host: Host, options: dict[str, Any]) -> None:
    host.node = quorate.Node(exports=[Room], **options)
    await host.node.open()
    await host.node.ready(timeout_s=LIMIT_S)
    await until(lambda: len(host.node.members()) >= WORKERS)
    host.meter = TurnMeter()


async def warm(host: Host, keys: int) -> None:
    await for_each(lambda key: host.node.entity(Room, key).within(LIMIT_S).call(Room.add), range(keys), 16)


async def total(host: Host, keys: int) -> int:
    return sum([await host.node.entity(Room, key).within(LIMIT_S).call(Room.read) for key in range(keys)])


async def capacity(host: Host, keys: int, seconds: float) -> float:
    return await rate(
        [lambda: host.node.entity(Room, random.randrange(keys)).within(LIMIT_S).call(Room.add)] * CLIENTS,
        seconds,
    )


async def burst(host: Host, keys: int, share: float, burst_s: float, after_s: float) -> dict[str, float]:
    """`share` is this worker's part of the capacity."""
    node, now, before = host.node, time.monotonic, await resident_bytes(host)
    counts, calls = Counter[str](), set[asyncio.Task[None]]()
    sessions = node.store.session.subscribe(lambda _, opened: counts.update(lost=not opened))
    owed, last = 0.0, now()
    ends = troubled = last + burst_s
    largest = before

    async def one(began: float) -> None:
        nonlocal troubled
        try:
            await node.entity(Room, random.randrange(keys)).call(Room.add)
        except quorate.QuorateError as error:
            counts[error.outcome] += 1
        else:
            counts["yes"] += 1
            counts["served"] += now() < ends
            if now() - began <= NORMAL_S:
                return
        troubled = max(troubled, began)

    while last < ends + after_s:
        await asyncio.sleep(0 if owed >= 1 else TICK_S)
        earlier, last = last, now()
        per_s = share * (TIMES if last < ends else AFTERWARDS)
        owed = min(owed + (last - earlier) * per_s, 1 + ACCEPTED_S * per_s)
        owed -= (due := min(int(owed), AT_A_TURN))
        counts["offered"] += due * (last < ends)
        for _ in range(due):
            calls.add(call := asyncio.create_task(one(last)))
            call.add_done_callback(calls.discard)
        if int(last) > int(earlier):
            largest = max(largest, await resident_bytes(host))
    await asyncio.gather(*calls)
    sessions.cancel()
    return {**counts, "recovery_s": troubled - ends, "grown_mb": (largest - before) / 1e6}


async def _overload(site: Site, keys: int) -> Round:
    url, keys = await postgres.start(site), min(keys, site.size.of(keys))
    workers = [await site.worker() for _ in range(WORKERS)]
    await asyncio.gather(*(one.run(join, {"store": url, "preset": site.size.preset}) for one in workers))
    await asyncio.gather(*(one.run(warm, keys) for one in workers))
    capacity_s, burst_s, after_s = (one / site.size.divisor for one in (CAPACITY_S, BURST_S, AFTER_S))

    async def measured() -> float:
        return sum(await asyncio.gather(*(one.run(capacity, keys, capacity_s) for one in workers)))

    async def figures() -> list[float]:
        before, first = await measured(), await workers[0].run(total, keys)
        found = await asyncio.gather(
            *(one.run(burst, keys, before / WORKERS, burst_s, after_s) for one in workers)
        )
        added = await workers[0].run(total, keys) - first
        per_s = (before + await measured()) / 2  # the speed of a machine drifts

        def each(name: str) -> list[float]:
            return [one.get(name, 0) for one in found]

        done, unknown = sum(each("yes")), sum(each("unknown"))
        if not done <= added <= done + unknown:
            raise RuntimeError(
                f"{added} writes were saved, but {done} were acknowledged and {unknown} unknown"
            )
        return [
            per_s,
            *(100 * sum(each(name)) / (per_s * burst_s) for name in ("offered", "served", "unknown")),
            max(each("recovery_s")),
            max(each("grown_mb")),
            sum(each("lost")),
        ]

    return figures


def rows() -> list[Row]:
    return [
        Row(
            name,
            [
                Figure(f"{title}: capacity", "/s"),
                Figure(f"{title}: offered", "% of capacity", Target(least=200, absolute=True)),
                Figure(f"{title}: served", "% of capacity", Target(least=60, absolute=True)),
                Figure(f"{title}: timed out", "% of capacity"),
                Figure(f"{title}: until calls are normal", "s", Target(most=2, absolute=True)),
                Figure(f"{title}: growth of a worker", "MB"),
                Figure(f"{title}: lost sessions", "", Target(most=0, absolute=True)),
            ],
            f'{WORKERS} workers with only `store="postgresql://..."`, and a class with a model. The capacity is the writes of {CLIENTS} clients on each, '
            f"as the mean of {CAPACITY_S:g} s before and after the burst. In the burst, the workers begin {TIMES:g} times as many calls for {BURST_S:g} s, without waiting for replies, and {AFTERWARDS:g} times "
            f"as many for {AFTER_S:g} s. A worker begins at most {AT_A_TURN} in a turn of its loop, so it may offer fewer. "
            f"A normal call succeeds within {NORMAL_S:g} s.",
            partial(_overload, keys=keys),
            rounds=1,
        )
        for name, title, keys in [
            ("overload-keys", "Overload of 200 keys with a model", 200),
            ("overload-key", "Overload of one key with a model", 1),
        ]
    ]
