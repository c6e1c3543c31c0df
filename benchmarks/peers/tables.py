"""Accounts as the rows of a table: changed in a transaction with asyncpg, or by a bare `UPDATE`."""

import sqlite3
from collections.abc import Awaitable, Callable
from functools import partial

import asyncpg

from benchmarks.bank import ACCOUNTS, Bank, Clients, Load
from benchmarks.harness import Round
from benchmarks.site import Site, spread
from benchmarks.worker import Host

from . import postgres

WORKERS = 3
POOL = 10  # connections of each worker; asyncpg's default
TABLE = f"""
    CREATE TABLE accounts (id integer PRIMARY KEY, balance bigint NOT NULL);
    INSERT INTO accounts VALUES {", ".join(f"({key}, 0)" for key in range(ACCOUNTS))}
"""
READ = "SELECT balance FROM accounts WHERE id = $1"
LOCK = f"{READ} FOR UPDATE"
LOCK_BOTH = "SELECT id, balance FROM accounts WHERE id IN ($1, $2) ORDER BY id FOR UPDATE"
SET = "UPDATE accounts SET balance = $2 WHERE id = $1"
ADD = "UPDATE accounts SET balance = balance + 1 WHERE id = $1 RETURNING balance"

Connect = Callable[[Host, str, int], Awaitable[None]]
"""Gives a worker its `Bank`, for a URL and a number of clients."""


async def with_transactions(host: Host, url: str, clients: int) -> None:
    pool = await _pool(url, min(POOL, clients))

    async def add(key: int) -> None:
        async with pool.acquire() as db, db.transaction():
            balance = await db.fetchval(LOCK, key)
            await db.execute(SET, key, balance + 1)

    async def pay(key: int, to: int) -> None:
        async with pool.acquire() as db, db.transaction():
            balances = {row["id"]: row["balance"] for row in await db.fetch(LOCK_BOTH, key, to)}
            await db.executemany(SET, [(key, balances[key] - 1), (to, balances[to] + 1)])

    host.kept["bank"] = Bank(partial(pool.fetchval, READ), add, pay)


async def with_updates(host: Host, url: str, clients: int) -> None:
    host.kept["bank"] = Bank(await reader(url), add=await prepared(url, ADD, clients))


async def with_sqlite(host: Host, path: str) -> None:
    db = sqlite3.connect(path, isolation_level=None)
    db.executescript(f"PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; {TABLE}")

    async def run(statement: str, key: int) -> int:
        return int(db.execute(statement, {"1": key}).fetchall()[0][0])

    host.kept["bank"] = Bank(partial(run, READ), partial(run, ADD))


async def prepared(url: str, text: str, clients: int) -> Callable[..., Awaitable[None]]:
    """Return a function that runs the statement, with a connection for each concurrent client."""
    free = [await (await asyncpg.connect(url)).prepare(text) for _ in range(clients)]

    async def run(*arguments: int) -> None:
        statement = free.pop()
        await statement.fetchval(*arguments)
        free.append(statement)

    return run


async def reader(url: str) -> Callable[[int], Awaitable[int]]:
    return partial((await _pool(url, 1)).fetchval, READ)


async def _pool(url: str, size: int) -> asyncpg.Pool:
    async def keep(_: object) -> None:
        """The default reset would cost the peer one more round trip for each operation."""

    return await asyncpg.create_pool(url, min_size=size, max_size=size, reset=keep)


async def clients_of(
    site: Site, url: str, connect: Connect, load: Load, credits_later: bool = False
) -> Round:
    workers = [await site.worker() for _ in range(min(WORKERS, load.clients))]
    for one, own in spread(workers, load.clients):
        await one.run(connect, url, len(own))
    return Clients(site, workers, load, credits_later=credits_later)


async def in_postgres(site: Site, connect: Connect, load: Load) -> Round:
    url = await postgres.new_database(await site.shared(postgres.start), TABLE)
    return await clients_of(site, url, connect, load)


async def in_sqlite(site: Site) -> Round:
    worker = await site.worker()
    await worker.run(with_sqlite, str(site.folder() / "peer.db"))
    return Clients(site, [worker], Load(clients=1))
