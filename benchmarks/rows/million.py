"""A million entities with a reminder each: what a new worker costs, a kill, and a rolling deploy."""

import asyncio
import random
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from statistics import median

import quorate
from benchmarks.copies import ORIGINALS, Copier
from benchmarks.fleet import CLIENTS, NONE, Fleet, StoreName, keys_by_partition, partitions_at, troubles
from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.site import Site
from benchmarks.worker import LIMIT_S, Host, for_each

MANY, FEW = 1_000_000, 10_000
DUE_S = 86_400
LEASE_S = 3.0  # of the default preset
CALLS_PER_S = 200
NEW_WORKERS = 5
COPIERS = 4
AGAIN_S = 0.05


@dataclass
class Usage:
    until: int = 0
    uses: int = 0


class Subscription(quorate.Durable[Usage], name="subscription"):
    idle_after_s = 10.0  # only the samples keep running

    async def create(self, at: int) -> None:
        self.state.until = at
        await self.set_reminder(self.use, at=datetime.fromtimestamp(at, UTC))

    def use(self) -> int:
        self.state.uses += 1
        return self.state.uses

    async def due(self) -> list[float]:
        return [at.timestamp() for at in (await self.list_reminders()).values()]


EXPORTS = [Subscription]


class Sample:
    """An entity that the caller uses. Its calls fail the row if it has lost something."""

    def __init__(self, ref: quorate.Ref[Subscription], at: int) -> None:
        self._ref, self._at, self._uses = ref, at, 0

    async def use(self) -> None:
        before = self._uses
        uses = await self._ref.call(Subscription.use)
        assert uses > before, f"{self._ref} has lost an acknowledged write"
        self._uses = max(self._uses, uses)

    async def use_until_it_answers(self) -> None:
        while True:
            try:
                return await self.use()
            except quorate.QuorateError:
                await asyncio.sleep(AGAIN_S)

    async def check(self) -> None:
        due = await self._ref.within(LIMIT_S).call(Subscription.due)
        assert due == [self._at], f"{self._ref} has reminders for {due}, and not for {self._at}"


async def fill(host: Host, partitions: int, count: int, url: str, replicas: list[str]) -> None:
    """Store the entities, and choose a sample of each partition."""
    keys, at = await asyncio.to_thread(keys_by_partition, partitions, count), int(time.time()) + DUE_S
    entity, copier = partial(host.node.entity, Subscription), Copier(host.node, "subscription", url, replicas)

    async def copy(number: int) -> None:
        if copies := keys[number][ORIGINALS:]:
            await copier.copy(keys[number][0], copies)

    originals = (key for some in keys for key in some[:ORIGINALS])
    await for_each(lambda key: entity(key).within(LIMIT_S).call(Subscription.create, at), originals, CLIENTS)
    await for_each(copy, range(len(keys)), COPIERS)
    samples = [Sample(entity(random.choice(some)), at) for some in keys]
    host.kept.update(samples=samples, calls=[one.use for one in samples])


async def check_samples(host: Host) -> None:
    """Afterwards, each partition has an owner."""
    samples: list[Sample] = host.kept["samples"]
    await for_each(lambda number: samples[number].check(), range(len(samples)), CLIENTS)


async def await_answers(host: Host) -> float:
    """Call all samples concurrently. Returns the monotonic time of the last answer."""
    async with asyncio.timeout(LIMIT_S), asyncio.TaskGroup() as group:
        for sample in host.kept["samples"]:
            group.create_task(sample.use_until_it_answers())
            await asyncio.sleep(0)
    return time.monotonic()


async def _new_worker(fleet: Fleet, tries: int) -> list[float]:
    found: list[tuple[float, float]] = []
    for _ in range(tries):
        await fleet.caller.run(check_samples)
        found.append(await fleet.try_new_worker())
    return [median(values) for values in zip(*found, strict=True)]


async def _kill_and_deploy(fleet: Fleet) -> list[float]:
    await fleet.caller.run(check_samples)
    victim = await fleet.leader()
    killed = await fleet.kill(victim)
    answered = await fleet.caller.run(await_answers)
    async with fleet.calling(CALLS_PER_S) as calls:
        await fleet.replace(victim)
        await fleet.deploy()
    await fleet.caller.run(check_samples)
    return [answered - killed, *calls, await fleet.largest_mb()]


async def _among(site: Site, store: StoreName, count: int) -> Round:
    fleet = Fleet(site, store, f"{__name__}:EXPORTS")
    await fleet.prepare()

    async def figures() -> list[float]:
        await fleet.start()
        await fleet.caller.run(
            fill, partitions_at(site.size), site.size.of(count), fleet.postgres_url, fleet.replicas()
        )
        await fleet.forget_troubles()
        new_worker = await _new_worker(fleet, min(NEW_WORKERS, site.size.rounds))
        events = await _kill_and_deploy(fleet) if count == MANY else []
        return [*new_worker, *await fleet.finish(), *events]

    return figures


def _row(store: StoreName, title: str, method: str) -> Row:
    title = f"{title}, {MANY:,} entities"
    return Row(
        f"million-{store}",
        [
            Figure(f"{title}: processor time of a new worker", "s", Target(most=1.2)),
            Figure(f"{title}: memory of a new worker", "MB", Target(most=1.2)),
            *troubles(title),
            Figure(
                f"{title}: until all answer after `kill -9`", "s", Target(most=LEASE_S + 2, absolute=True)
            ),
            Figure(f"{title}: failed calls in a rolling deploy", "", NONE),
            Figure(f"{title}: slowest call in a rolling deploy", "s"),
            Figure(f"{title}: memory of the largest worker after the deploy", "MB"),
        ],
        method,
        partial(_among, store=store, count=MANY),
        {f"with {FEW:,}:": partial(_among, store=store, count=FEW)},
        rounds=1,
    )


def rows() -> list[Row]:
    return [
        _row(
            "postgres",
            "PostgreSQL",
            "Three workers with only `store`. Each entity has a model with two numbers, and a reminder for the same time tomorrow. Calls create up to "
            f"{ORIGINALS} in each partition, and the others are [copies of their records](../benchmarks/copies.py). A node that owns "
            "nothing keeps one entity of each partition running. A new worker is measured until it is ready, without its imports "
            f"(median of {NEW_WORKERS}). The kill hits the leader. The deploy restarts one worker at a time, under {CALLS_PER_S} "
            "writes a second.",
        ),
        _row("sqlite", "SQLite", "As `million-postgres`, on one SQLite file."),
        _row(
            "voters",
            "Raft",
            'As `million-postgres`, on three voters with `states="voters"`. The new worker is a member, so it copies no states.',
        ),
    ]
