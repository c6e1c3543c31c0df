"""Measures takeovers, starts, idle workers and registrations. Quorate has its default settings."""

import asyncio
import itertools
import signal
import sys
import time
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from tempfile import TemporaryDirectory
from typing import Any

import asyncpg
import psutil

import quorate
from benchmarks.child import Idle
from benchmarks.table import Row, measured

from . import by_hand, server

Figures = dict[str, dict[str, list[float]]]
"""The rounds, by system and by the key of `TITLES`."""

OURS, LOCK, LEASE, INSERT = "quorate", "advisory lock", "lease row", "one INSERT each"
ROUNDS = 3
WORKERS = 20
CLIENTS, EACH = 64, 40
IDLE_S = 3.5  # of one round: a whole number of reads and of renewals
SETTLE_S = 0.6  # before a signal; no multiple of a renewal, so that rounds differ in their phase
TITLES = {  # with the unit and the target
    "sql_term": ("PostgreSQL: takeover after SIGTERM", "s", "≤ 0.3"),
    "sql_kill": ("PostgreSQL: takeover after `kill -9`", "s", "≤ 3.5"),
    "watchdog_kill": ("PostgreSQL: the same, with the watchdog", "s", "≤ 0.3"),
    "sql_start": ("PostgreSQL: first start until the first tick, without imports", "s", "≤ 0.5"),
    "sql_connections": (f"PostgreSQL: each of {WORKERS} idle workers holds", "connections", "≤ 2"),
    "sql_statements": ("PostgreSQL: statements of an idle worker", "/s", "≤ 5"),
    "sql_processor": ("PostgreSQL: processor time of an idle worker", "% of a core", "≤ 1"),
    "sql_register": (f"PostgreSQL: registrations, {CLIENTS} clients", "/s", f"≥ {INSERT}"),
    "sqlite_term": ("SQLite: takeover after SIGTERM", "s", "≤ 0.3"),
    "sqlite_kill": ("SQLite: takeover after `kill -9`", "s", "≤ 0.2"),
    "sqlite_start": ("SQLite: first start until the first tick, without imports", "s", "≤ 0.5"),
}


class Workers:
    """Processes that compete for one loop."""

    def __init__(self) -> None:
        self.processes: list[Process] = []
        self._ticks: dict[asyncio.Task[bytes], Process] = {}

    def begin(self, process: Process, url: str) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(f"{url}\n".encode())
        self._ticks[asyncio.create_task(process.stdout.readline())] = process

    async def next_owner(self) -> tuple[Process, float]:
        """The next worker that ticks, and when it did."""
        async with asyncio.timeout(60):
            (tick, *_), _ = await asyncio.wait(self._ticks, return_when=asyncio.FIRST_COMPLETED)
        if not (line := tick.result()):
            raise RuntimeError("a worker has ended by itself")
        process = self._ticks.pop(tick)
        return process, float(line)

    def processor_s(self) -> float:
        return sum(sum(psutil.Process(process.pid).cpu_times()[:2]) for process in self.processes)


@asynccontextmanager
async def workers(kind: str, count: int) -> AsyncIterator[Workers]:
    """Workers that have done their imports."""
    made = Workers()
    module = f"{__package__}.{'by_hand' if kind in ('lock', 'lease') else 'ours'}"
    try:
        for _ in range(count):
            command = (sys.executable, "-m", module, kind)
            made.processes.append(
                await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, stderr=DEVNULL)
            )
        for process in made.processes:
            assert process.stdout is not None
            await process.stdout.readline()
        yield made
    finally:
        for process in made.processes:
            with suppress(psutil.NoSuchProcess, ProcessLookupError):
                watchdogs = psutil.Process(process.pid).children() if process.returncode is None else []
                process.kill()
                for watchdog in watchdogs:
                    watchdog.kill()
        for process in made.processes:
            await process.wait()


class Comparison:
    def __init__(self, url: str, db: Any, folder: str) -> None:
        self._url = url
        self._db = db
        self._folder = folder
        self._numbers = itertools.count()
        self.found: Figures = defaultdict(lambda: defaultdict(list))

    async def takeovers(self, system: str, kind: str, key: str, how: str) -> None:
        """Starts one worker, then the others, and ends one owner after the other."""
        url = await self._empty_store(kind)
        async with workers(kind, ROUNDS + 1) as made:
            owner = await self._start(made, url, self.found[system][f"{key}_start"])
            if kind == "watchdog":
                await asyncio.sleep(3)  # for its imports
            for _ in range(ROUNDS):
                await asyncio.sleep(SETTLE_S)
                began = time.monotonic()
                owner.send_signal(signal.SIGTERM if how == "term" else signal.SIGKILL)
                owner, ticked = await made.next_owner()
                if ticked < began:
                    raise RuntimeError("the loop has moved before the signal. Repeat this on an idle machine")
                self.found[system][f"{key}_{how}"].append(ticked - began)

    async def idle(self, system: str, kind: str) -> None:
        found, url = self.found[system], await self._empty_store(kind)
        async with workers(kind, WORKERS) as made:
            await self._start(made, url, found["sql_start"])
            await asyncio.sleep(4 if system == OURS else SETTLE_S)
            for _ in range(ROUNDS if system == OURS else 1):
                await self._db.execute("SELECT pg_stat_statements_reset()")
                began, used_s = time.monotonic(), made.processor_s()
                await asyncio.sleep(IDLE_S)
                statements, connections = await self._db.fetchrow(
                    "SELECT coalesce(sum(calls), 0)::int, (SELECT count(*) - 1 FROM pg_stat_activity WHERE client_port > 0) "
                    "FROM pg_stat_statements WHERE query !~ 'pg_stat_'"
                )
                worker_s = WORKERS * (time.monotonic() - began)
                found["sql_processor"].append(100 * (made.processor_s() - used_s) / worker_s)
                found["sql_statements"].append(statements / worker_s)
                found["sql_connections"].append(connections / WORKERS)

    async def registrations(self) -> None:
        """All clients are in this process: on one node, or with a connection each."""
        url = await self._empty_store("plain")
        async with quorate.Node(store=url) as node:
            await node.ready()
            pids = [(await node.start(Idle)).pid for _ in range((ROUNDS + 1) * CLIENTS * EACH)]
            await self._rate(OURS, [lambda name: node.registry.register(name, pids.pop())] * CLIENTS)

        def inserter(db: Any) -> Callable[[str], Awaitable[object]]:
            return lambda name: db.execute("INSERT INTO names VALUES ($1, $1)", name)

        connections: list[Any] = [await asyncpg.connect(url) for _ in range(CLIENTS)]
        await connections[0].execute("CREATE TABLE names (name text PRIMARY KEY, owner text)")
        await self._rate(INSERT, [inserter(db) for db in connections])
        for db in connections:
            await db.close()

    async def _rate(self, system: str, clients: Sequence[Callable[[str], Awaitable[object]]]) -> None:
        async def one(register: Callable[[str], Awaitable[object]]) -> None:
            for _ in range(EACH):
                await register(f"name/{next(self._numbers)}")

        await asyncio.gather(*map(one, clients))  # warms up
        for _ in range(ROUNDS):
            began = time.monotonic()
            await asyncio.gather(*map(one, clients))
            self.found[system]["sql_register"].append(CLIENTS * EACH / (time.monotonic() - began))

    async def _start(self, made: Workers, url: str, rounds: list[float]) -> Process:
        began = time.monotonic()
        made.begin(made.processes[0], url)
        owner, ticked = await made.next_owner()
        rounds.append(ticked - began)
        for process in made.processes[1:]:
            await asyncio.sleep(by_hand.RENEW_S / len(made.processes))  # real workers do not poll in step
            made.begin(process, url)
        await asyncio.sleep(SETTLE_S)
        return owner

    async def _empty_store(self, kind: str) -> str:
        name = f"store{next(self._numbers)}"
        if kind == "sqlite":
            return f"sqlite://{self._folder}/{name}.db"
        await self._db.execute(f"CREATE SCHEMA {name}; SET LOCAL search_path = {name}; {by_hand.TABLE}")
        return f"{self._url}?search_path={name}"


async def measure(url: str, folder: str) -> Figures:
    db: Any = await asyncpg.connect(url)
    try:
        await db.execute("CREATE EXTENSION pg_stat_statements")
        comparison = Comparison(url, db, folder)
        for system, kind in ((OURS, "plain"), (LOCK, "lock"), (LEASE, "lease")):
            await comparison.idle(system, kind)
            for how in ("term", "kill"):
                await comparison.takeovers(system, kind, "sql", how)
        for kind, how in (("watchdog", "kill"), ("sqlite", "term"), ("sqlite", "kill")):
            await comparison.takeovers(OURS, kind, kind, how)
        await comparison.registrations()
    finally:
        await db.close()
    return comparison.found


def figures() -> Figures:
    if (programs := server.programs()) is None:
        print("PostgreSQL is not installed, so the store in a database is not measured", file=sys.stderr)
        return {}
    with server.postgres(programs) as url, TemporaryDirectory() as folder:
        return quorate.run(measure(url, folder))


def run() -> list[Row]:
    found = figures()
    return [
        measured(title, system, unit, rounds[key], f"target {target}" if system == OURS else "")
        for key, (title, unit, target) in TITLES.items()
        for system, rounds in found.items()
        if key in rounds
    ]
