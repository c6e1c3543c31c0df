"""The store in a database, beside an advisory lock, a lease row and an `INSERT`."""

import asyncio
import importlib
import itertools
import signal
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

import asyncpg
import psutil

import quorate
from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.peers import by_hand, postgres
from benchmarks.site import Site, Worker
from benchmarks.worker import LIMIT_S, TICK_S, Host, TurnMeter, rate
from quorate.consensus.lock_files import LOOK_S
from quorate.jepsen_like.real.hosts.processes import delete_lock_files

from . import names

IDLE_WORKERS = 10
IDLE_S = 3.5  # of one round: a whole number of reads and of renewals
IDLE_TICK_S = 0.5  # of the turn meter, whose usual timers would double the load of an idle worker
SETTLE_S = 0.6  # before a signal; no multiple of a renewal, so that rounds differ in their phase
PHASES = 5  # rounds of a takeover. Their signals are spread over the time between two looks at a lock file
WATCHDOG_S = 1.5  # for its imports
LOAD = """
    SELECT coalesce(sum(calls), 0)::int, (SELECT count(*) FROM pg_stat_activity WHERE datname = $1)
    FROM pg_stat_statements WHERE dbid = (SELECT oid FROM pg_database WHERE datname = $1)
"""

Compete = Callable[[Host, str], Awaitable[None]]
"""Makes a worker compete for the loop of a store. The owner notes the time of its first tick in `host.kept["ticked"]`."""


async def compete(host: Host, url: str, watchdog: bool = False, tick_s: float = TICK_S) -> None:
    @quorate.only_one("poller")
    @quorate.idempotent
    async def poll(own: quorate.Singleton[None]) -> None:
        host.kept["ticked"] = time.monotonic()
        await asyncio.Event().wait()

    async def meter() -> TurnMeter:
        return TurnMeter(tick_s)

    host.kept["node"] = node = quorate.start(exports=[poll], store=url, watchdog=watchdog)
    host.meter = node.run(meter())


async def compete_with_watchdog(host: Host, url: str) -> None:
    await compete(host, url, watchdog=True)


async def compete_quietly(host: Host, url: str) -> None:
    await compete(host, url, tick_s=IDLE_TICK_S)


async def forget_turns(host: Host) -> None:
    """With its rare timers, the meter takes the whole start of a node for one turn."""
    if host.meter is not None:
        host.meter.longest_s = 0.0


async def prepare(host: Host) -> None:
    """Do the imports, and give SIGTERM its default action, as in a plain script."""
    importlib.import_module(quorate.start.__module__)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)


async def ticked(host: Host) -> float | None:
    return host.kept.get("ticked")


async def insert(host: Host, url: str, clients: int, seconds: float) -> float:
    if not host.kept:
        await postgres.execute(url, "CREATE TABLE names (name text PRIMARY KEY, owner text)")
        host.kept["connections"] = [await asyncpg.connect(url) for _ in range(clients)]
        host.kept["numbers"] = itertools.count()

    def one(db: Any) -> Any:
        return db.execute("INSERT INTO names VALUES ($1, 'owner')", f"name/{next(host.kept['numbers'])}")

    return await rate([partial(one, db) for db in host.kept["connections"]], seconds)


async def _server(site: Site) -> str:
    url = await postgres.start(site, "--shared_preload_libraries=pg_stat_statements")
    await postgres.execute(url, "CREATE EXTENSION pg_stat_statements")
    return url


async def _new_postgres(site: Site) -> str:
    return await postgres.new_database(await site.shared(_server), by_hand.TABLE)


async def _new_sqlite(site: Site) -> str:
    return f"sqlite://{site.folder()}/store.db"


async def _competitors(site: Site, how: Compete, url: str, count: int) -> tuple[list[Worker], float]:
    """Return workers, of which the first owns the loop, and the seconds from its start until its first tick."""
    workers = [await site.worker() for _ in range(count)]
    await asyncio.gather(*(one.run(prepare) for one in workers))
    began = time.monotonic()
    await workers[0].run(how, url)
    _, start_s = await _next_owner(workers[:1], began)
    for one in workers[1:]:
        await asyncio.sleep(by_hand.RENEW_S / count)  # real workers do not poll in step
        await one.run(how, url)
    return workers, start_s


async def _next_owner(workers: Sequence[Worker], since: float) -> tuple[Worker, float]:
    while time.monotonic() < since + LIMIT_S:
        await asyncio.sleep(0.05)  # the worker notes the time itself
        for one in workers:
            if (at := await one.run(ticked)) is not None:
                if at < since:
                    raise RuntimeError("the loop has moved before the signal. Repeat this on an idle machine")
                return one, at - since
    raise RuntimeError("no worker has taken the loop over")


async def _takeovers(
    site: Site,
    how: Compete,
    store: Callable[[Site], Awaitable[str]] = _new_postgres,
    signals: Sequence[int] = (signal.SIGTERM, signal.SIGKILL),
) -> Round:
    delays_s = itertools.cycle([LOOK_S * phase / PHASES for phase in range(PHASES)])

    async def seconds() -> list[float]:
        settle_s = SETTLE_S + next(delays_s)
        workers, start_s = await _competitors(site, how, await store(site), len(signals) + 1)
        owner, found = workers[0], [start_s]
        for number in signals:
            await asyncio.sleep(WATCHDOG_S if how is compete_with_watchdog else settle_s)
            await site.retire(owner)
            workers.remove(owner)
            if how is compete_with_watchdog:
                delete_lock_files([owner.process.pid])
            began = time.monotonic()
            owner.process.send_signal(number)
            owner, took_s = await _next_owner(workers, began)
            found.append(took_s)
        await site.retire(owner)
        await owner.end()
        return found[::-1]

    if store is _new_postgres:
        await site.shared(_server)  # a missing program has to show during the setup
    return seconds


async def _idle(site: Site, how: Compete) -> Round:
    url, count = await _new_postgres(site), site.size.of(IDLE_WORKERS)
    workers, _ = await _competitors(site, how, url, count)
    await asyncio.sleep(2 * IDLE_TICK_S + SETTLE_S)
    for one in workers:
        await one.run(forget_turns)
    db = await asyncpg.connect(await site.shared(_server))
    site.stack.push_async_callback(db.close)

    async def used() -> tuple[float, int, int]:
        statements, connections = await db.fetchrow(LOAD, url.rpartition("/")[2])
        return (
            sum(sum(psutil.Process(one.process.pid).cpu_times()[:2]) for one in workers),
            statements,
            connections,
        )

    async def load() -> list[float]:
        (processor_s, statements, _), began = await used(), time.monotonic()
        await asyncio.sleep(IDLE_S if count == IDLE_WORKERS else SETTLE_S)
        after, worker_s = await used(), count * (time.monotonic() - began)
        return [
            100 * (after[0] - processor_s) / worker_s,
            (after[1] - statements) / worker_s,
            after[2] / count,
        ]

    return load


async def _registrations(site: Site) -> Round:
    return names.on_nodes(site, [await site.node(store=await _new_postgres(site))], names.register, 64)


async def _inserts(site: Site) -> Round:
    return (await site.worker()).bind(insert, await _new_postgres(site), 64, site.size.round_s)


def _at_most(title: str, unit: str, most: float) -> Figure:
    return Figure(title, unit, Target(most=most, absolute=True))


def _takeover_figures(store: str, kill_s: float) -> list[Figure]:
    return [
        _at_most(f"{store}: takeover after `kill -9`", "s", kill_s),
        _at_most(f"{store}: takeover after SIGTERM", "s", 0.3),
        _at_most(f"{store}: first start until the first tick, without imports", "s", 0.5),
    ]


def rows() -> list[Row]:
    peers = {"advisory lock": by_hand.lock, "lease row": by_hand.lease}
    return [
        Row(
            "postgres-takeover",
            _takeover_figures("PostgreSQL", 0.2),
            "Three workers with `quorate.start`, default settings and one `async def` loop that is `@idempotent`. A takeover ends at the loop's first tick in "
            "another worker. A plain `def` also needs the start of its interpreter. The lock and the lease row are "
            "[minimal implementations](../benchmarks/peers/by_hand.py) with asyncpg, and do not stop an owner that is cut off.",
            partial(_takeovers, how=compete),
            {name: partial(_takeovers, how=how) for name, how in peers.items()},
            rounds=PHASES,
        ),
        Row(
            "postgres-watchdog",
            [_at_most("PostgreSQL: takeover after `kill -9`, with the watchdog", "s", 0.3)],
            "As `postgres-takeover`, with two workers, and without the owner's lock file.",
            partial(_takeovers, how=compete_with_watchdog, signals=[signal.SIGKILL]),
            rounds=2,
        ),
        Row(
            "sqlite-takeover",
            _takeover_figures("SQLite", 0.2),
            "As `postgres-takeover`, on one SQLite file.",
            partial(_takeovers, how=compete, store=_new_sqlite),
            {"`flock`": partial(_takeovers, how=by_hand.file_lock, store=_new_sqlite)},
            rounds=PHASES,
        ),
        Row(
            "postgres-idle",
            [
                _at_most("PostgreSQL: processor time of an idle worker", "% of a core", 1),
                _at_most("PostgreSQL: statements of an idle worker", "/s", 5),
                _at_most("PostgreSQL: connections of an idle worker", "", 2),
            ],
            f"{IDLE_WORKERS} workers of `postgres-takeover`, for {IDLE_S} s in each round.",
            partial(_idle, how=compete_quietly),
            {"lease row": partial(_idle, how=by_hand.lease)},
            rounds=2,
        ),
        Row(
            "postgres-register",
            [Figure("PostgreSQL: start a server and register it, 64 clients", "/s", Target(least=1))],
            'The clients are tasks on one node with `store="postgresql://..."`. The peer is one process with 64 connections.',
            _registrations,
            {"one `INSERT` each": _inserts},
        ),
    ]
