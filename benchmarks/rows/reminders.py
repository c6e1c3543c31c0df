"""Many reminders that are due together, and what they cost the calls of other entities."""

import asyncio
import random
import time
from datetime import UTC, datetime
from functools import partial
from typing import ClassVar

import quorate
from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.peers import postgres
from benchmarks.site import TINY, Site, Worker
from benchmarks.worker import LIMIT_S, Host, for_each, resident_bytes

from . import writes

REMINDERS = 100_000
CLIENTS = 64  # of each worker, which set them
CALLS_PER_S = 50  # of each worker
IDLE_S = 10.0  # with less, partitions would be started later before their work than by default
TRIAL_S = 500.0  # for which they are set first, to learn how long that takes
MARGIN = 1.2  # on that time
LOOK_S = 0.2


class Alarm(quorate.Durable, name="alarm"):
    rung: ClassVar[set[object]] = set()

    async def arm(self, at: float) -> None:
        await self.set_reminder(self.ring, at=datetime.fromtimestamp(at, UTC))

    def ring(self) -> None:
        self.state["rung"] = True
        self.rung.add(self.name)


async def set_idle_time(host: Host, idle_s: float) -> None:
    Alarm.idle_after_s = idle_s


async def arm(host: Host, first: int, end: int, step: int, at: float) -> None:
    async def one(key: int) -> None:
        await host.node.entity(Alarm, key).within(LIMIT_S).call(Alarm.arm, at)

    await for_each(one, range(first, end, step), CLIENTS)


async def begin_calls(host: Host) -> None:
    """Calls begin at fixed times, from which their latency counts."""
    times_s, failures, ended = list[float](), list[str](), asyncio.Event()

    async def call(due: float) -> None:
        try:
            await host.node.entity(writes.Account, random.randrange(writes.ENTITIES)).call(
                writes.Account.add, 1
            )
        except quorate.QuorateError as error:
            failures.append(repr(error))
        times_s.append(time.monotonic() - due)

    async def offer() -> tuple[float, int]:
        due = time.monotonic()
        async with asyncio.TaskGroup() as calls:
            while not (times_s and ended.is_set()):
                while due <= time.monotonic():
                    calls.create_task(call(due))
                    due += 1 / CALLS_PER_S
                await asyncio.sleep(max(0.001, due - time.monotonic()))
        return sorted(times_s)[len(times_s) * 99 // 100], len(failures)

    host.kept.update(calls=asyncio.create_task(offer()), ended=ended)


async def end_calls(host: Host) -> tuple[float, int]:
    """Returns their 99th percentile in seconds, and how many have failed."""
    host.kept["ended"].set()
    found: tuple[float, int] = await host.kept["calls"]
    return found


async def count_rung(host: Host) -> int:
    return len(Alarm.rung)


async def forget_rung(host: Host) -> None:
    Alarm.rung.clear()


async def _set_all(nodes: list[Worker], count: int, idle_s: float) -> float:
    """Returns the time of the reminders, at which their entities have stopped."""

    async def set_for(at: float) -> float:
        began = time.time()
        await asyncio.gather(*(one.run(arm, n, count, len(nodes), at) for n, one in enumerate(nodes)))
        return time.time() - began

    took_s = await set_for(time.time() + TRIAL_S)
    while True:
        at = time.time() + MARGIN * took_s + 2 * idle_s
        took_s = await set_for(at)
        if time.time() < at - 2 * idle_s:
            return at


async def _burst(nodes: list[Worker], count: int, idle_s: float) -> list[float]:
    at = await _set_all(nodes, count, idle_s)
    for node in nodes:
        await node.run(forget_rung)
    await asyncio.sleep(at - time.time())
    for node in nodes:
        await node.run(begin_calls)
    rung = peak_bytes = 0
    async with asyncio.timeout(5 * LIMIT_S):
        while rung < count:
            await asyncio.sleep(LOOK_S)
            rung = sum([await node.run(count_rung) for node in nodes])
            peak_bytes = max(peak_bytes, *[await node.run(resident_bytes) for node in nodes])
    took_s = time.time() - at
    slowest_s, failed = zip(*[await node.run(end_calls) for node in nodes], strict=True)
    return [1000 * max(slowest_s), sum(failed), count / took_s, peak_bytes / 1e6]


async def _due_together(site: Site) -> Round:
    nodes = await writes.without_voters(site, postgres.start, [writes.Account, Alarm])
    idle_s = LOOK_S if site.size is TINY else IDLE_S
    for node in nodes:
        await node.run(set_idle_time, idle_s)
    return partial(_burst, nodes, site.size.of(REMINDERS), idle_s)


def rows() -> list[Row]:
    title = f"PostgreSQL: {REMINDERS:,} reminders due together"
    return [
        Row(
            "reminders-due",
            [
                Figure(f"{title}: other calls, 99th percentile", "ms", Target(most=200, absolute=True)),
                Figure(f"{title}: other calls that fail", "", Target(most=0, absolute=True)),
                Figure(f"{title}: deliveries", "/s"),
                Figure(f"{title}: memory of the largest worker", "MB"),
            ],
            f"Three workers with only `store`. Each reminder starts an entity without a model, which saves a change, and stops after "
            f"{IDLE_S:g} s. Until all have run, each worker makes {CALLS_PER_S} writes a second to other entities, in an open loop. "
            "The percentile is that of the slowest worker.",
            _due_together,
            rounds=1,
        )
    ]
