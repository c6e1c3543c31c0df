"""Many classes of entities beside one: an orderly stop while they run, and what they cost when they are idle."""

import asyncio
import random
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from statistics import median
from typing import cast

import quorate
from benchmarks.fleet import CLIENTS, NONE, Fleet, keys_by_partition, partitions_at, troubles
from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.site import Site
from benchmarks.worker import LIMIT_S, Host, for_each, until

CLASSES = 30
CALLS_PER_S = 50
IDLE_S = 1.0
RELEASE_S = 30.0  # for which idle partitions may keep their owners
AFTER_ROUNDS = 2  # for which calls go on after a stop


@dataclass
class Count:
    n: int = 0


class Counter(quorate.Durable[Count]):
    def add(self) -> int:
        self.state.n += 1
        return self.state.n


def _classes(prefix: str, **attributes: float) -> list[type[Counter]]:
    names = [f"{prefix}{number}" for number in range(CLASSES)]
    return [cast("type[Counter]", type(name, (Counter,), dict(attributes), name=name)) for name in names]


RUNNING, IDLE = _classes("running"), _classes("idle", idle_after_s=IDLE_S)


async def start_entities(host: Host, classes: int, partitions: int, *, idle: bool) -> None:
    """The number of entities does not depend on `classes`."""
    kinds, count = IDLE if idle else RUNNING, CLASSES * partitions
    keys = [
        key
        for some in await asyncio.to_thread(keys_by_partition, partitions, count // classes)
        for key in some
    ]
    acknowledged, sent = [1] * count, [1] * count

    def entity(number: int) -> quorate.Ref[Counter]:
        return host.node.entity(kinds[number // len(keys)], keys[number % len(keys)])

    async def add() -> None:
        number = random.randrange(count)
        sent[number] += 1
        before, found = acknowledged[number], await entity(number).call(Counter.add)
        assert before < found <= sent[number], f"{entity(number)} has lost or repeated a write"
        acknowledged[number] += 1

    await for_each(lambda number: entity(number).within(LIMIT_S).call(Counter.add), range(count), CLIENTS)
    host.kept["calls"] = [add]


async def await_releases(host: Host) -> int:
    """Returns how many partitions still have an owner."""

    def owned() -> int:
        return sum(len(host.node.singletons.lowlevel.tally.owned_by(one.node)) for one in host.node.members())

    with suppress(TimeoutError):
        await asyncio.wait_for(until(lambda: not owned()), RELEASE_S)
    return owned()


async def _running(fleet: Fleet, site: Site) -> list[float]:
    megabytes = await fleet.largest_mb()
    async with fleet.calling(CALLS_PER_S) as calls:
        stop_s = await fleet.stop(await fleet.leader())
        await asyncio.sleep(AFTER_ROUNDS * site.size.round_s)
    return [stop_s, *calls, megabytes]


async def _idle(fleet: Fleet) -> list[float]:
    owned, megabytes = await fleet.caller.run(await_releases), await fleet.largest_mb()
    stop_s = median(await fleet.deploy())
    return [owned, megabytes, await fleet.largest_mb(), stop_s]


async def _round(site: Site, classes: int, *, idle: bool) -> Round:
    fleet = Fleet(site, "postgres", f"{__name__}:{'IDLE' if idle else 'RUNNING'}", classes)
    await fleet.prepare()

    async def figures() -> list[float]:
        await fleet.start()
        await fleet.caller.run(start_entities, classes, partitions_at(site.size), idle=idle)
        measured = await (_idle(fleet) if idle else _running(fleet, site))
        return [*measured, *await fleet.finish()]

    return figures


def rows() -> list[Row]:
    running, idle = (f"PostgreSQL, {CLASSES} classes of {how} entities" for how in ("running", "idle"))
    return [
        Row(
            "classes-running",
            [
                Figure(f"{running}: an orderly stop", "s", Target(most=2.5)),
                Figure(f"{running}: failed calls", "", NONE),
                Figure(f"{running}: slowest call", "s"),
                Figure(f"{running}: memory of the largest worker", "MB"),
                *troubles(running),
            ],
            "Three workers with only `store`. Each class has a model and 1,024 entities, one in each partition. The leader drains and closes, "
            f"while a node that owns nothing makes {CALLS_PER_S} writes a second to random entities.",
            partial(_round, classes=CLASSES, idle=False),
            {"as many entities in one class": partial(_round, classes=1, idle=False)},
            rounds=1,
        ),
        Row(
            "classes-idle",
            [
                Figure(f"{idle}: partitions with an owner", "", NONE),
                Figure(f"{idle}: memory of the largest worker", "MB", Target(most=1.3)),
                Figure(f"{idle}: the same after a rolling deploy", "MB", Target(most=1.3)),
                Figure(f"{idle}: an orderly stop", "s", Target(most=1.3)),
                *troubles(idle),
            ],
            f"As `classes-running`, but each entity stops {IDLE_S:g} s after its only write. The stop is the median of a rolling "
            "deploy without calls.",
            partial(_round, classes=CLASSES, idle=True),
            {"as many entities in one class": partial(_round, classes=1, idle=True)},
            rounds=1,
        ),
    ]
