"""Many reminders that are due together, and what they cost the calls of other entities."""

import asyncio
import random
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from typing import ClassVar

import quorate
from benchmarks.bank import ACCOUNTS
from benchmarks.copies import Copier
from benchmarks.fleet import forget_turns, keys_by_partition
from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.peers import postgres
from benchmarks.site import TINY, Site, Worker
from benchmarks.worker import LIMIT_S, Host, for_each, resident_bytes
from quorate.registry.records.keys import PARTITIONS

from . import writes

REMINDERS = 100_000
CLIENTS = 64  # which set them
CALLS_PER_S = 50  # of each worker
IDLE_S = 10.0  # with less, partitions would be started later before their work than by default
AHEAD = 12  # idle times until they are due: entities stop within two, and a partition needs four more to be released
LOOK_S = 0.2


@dataclass
class Bell:
    rung: bool = False


class Alarm(quorate.Durable[Bell], name="alarm"):
    rung: ClassVar[set[object]] = set()

    async def arm(self, at: float) -> None:
        await self.set_reminder(self.ring, at=datetime.fromtimestamp(at, UTC))

    def ring(self) -> None:
        self.state.rung = True
        self.rung.add(self.name)


async def set_idle_time(host: Host, idle_s: float) -> None:
    Alarm.idle_after_s = idle_s


async def fill(host: Host, count: int, url: str) -> float:
    """Set the reminders, and return their time. With a `url`, all but one of each partition are copies."""

    async def arm(number: int) -> None:
        await host.node.entity(Alarm, keys[number][0]).within(LIMIT_S).call(Alarm.arm, at)

    keys = [[key] for key in range(count)]
    if url:
        keys = await asyncio.to_thread(keys_by_partition, PARTITIONS, count)
    idle_s = Alarm.idle_after_s or 0.0
    at = time.time() + AHEAD * idle_s
    await for_each(arm, range(len(keys)), CLIENTS)
    if url:
        await Copier(host.node, "alarm", url).copy_near(keys)
        names = {host.node.singletons.partition_of(Alarm, some[0]) for some in keys}
        while any(one.name in names for one in host.node.singletons.partitions()):
            if time.time() > at - idle_s:
                raise RuntimeError("the partitions were not released in time; the machine is too busy")
            await asyncio.sleep(1)
    return at


async def begin_calls(host: Host) -> None:
    """Calls begin at fixed times, from which their latency counts."""
    times_s, failures, ended = list[float](), list[str](), asyncio.Event()

    async def call(due: float) -> None:
        try:
            await host.node.entity(writes.Account, random.randrange(ACCOUNTS)).call(writes.Account.add, 1)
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


async def _burst(nodes: list[Worker], count: int, url: str) -> list[float]:
    for node in nodes:
        await node.run(forget_rung)
    at = await nodes[0].run(fill, count, url)
    await nodes[0].run(forget_turns)  # of the copying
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
    nodes = await writes.without_voters(site, await site.shared(postgres.start), [writes.Account, Alarm])
    idle_s = LOOK_S if site.size is TINY else IDLE_S
    for node in nodes:
        await node.run(set_idle_time, idle_s)
    url = "" if site.size is TINY else await site.shared(postgres.start)
    return partial(_burst, nodes, site.size.of(REMINDERS), url)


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
            f"Three workers with only `store`. Each reminder starts an entity, which saves a change, and stops after "
            f"{IDLE_S:g} s. Until all have run, each worker makes {CALLS_PER_S} writes a second to other entities, in an open loop. "
            "The percentile is that of the slowest worker. A call creates one entity of each partition, and the others are copies.",
            _due_together,
            rounds=1,
        )
    ]
