"""Transfers without Quorate: an outbox table, and a relay that empties it.

A payment is one statement, and so is a batch of credits. The relay deletes its rows in the commit of their credits, so each counts once.
Only the relay locks more than one account, so there is no deadlock.
"""

import asyncio
from collections.abc import Awaitable, Callable

import asyncpg

from benchmarks.bank import ACCOUNTS, TRANSFERS, Bank
from benchmarks.harness import Round, Values
from benchmarks.site import Site
from benchmarks.worker import Host

from . import postgres, tables

BATCH = 1000
REST_S = 0.005  # of the relay, unless its batch was full
TABLES = f"""
    CREATE TABLE accounts (id int PRIMARY KEY, balance bigint NOT NULL) WITH (fillfactor = 10);
    CREATE TABLE outbox (id bigserial PRIMARY KEY, receiver int NOT NULL, cents bigint NOT NULL);
    INSERT INTO accounts SELECT generate_series(0, {ACCOUNTS - 1}), 0
"""
PAY = """
    WITH debit AS (UPDATE accounts SET balance = balance - 1 WHERE id = $1 RETURNING id)
    INSERT INTO outbox (receiver, cents) SELECT $2, 1 FROM debit
"""
RELAY = f"""
    WITH taken AS (
        DELETE FROM outbox WHERE id = ANY(ARRAY(SELECT id FROM outbox ORDER BY id LIMIT {BATCH})) RETURNING receiver, cents
    ), credited AS (
        UPDATE accounts SET balance = balance + due.cents
        FROM (SELECT receiver, sum(cents) AS cents FROM taken GROUP BY receiver) AS due WHERE id = receiver
    )
    SELECT count(*) FROM taken
"""


async def connect(host: Host, url: str, clients: int) -> None:
    host.kept["bank"] = Bank(await tables.reader(url), pay=await tables.prepared(url, PAY, clients))


async def start_relay(host: Host, url: str) -> None:
    async def relay(batch: Callable[[], Awaitable[int]]) -> None:
        while True:
            if await batch() < BATCH:
                await asyncio.sleep(REST_S)

    if "batch" not in host.kept:
        host.kept["batch"] = (await (await asyncpg.connect(url)).prepare(RELAY)).fetchval
    host.kept["relay"] = asyncio.create_task(relay(host.kept["batch"]))


async def stop_relay(host: Host) -> None:
    """Otherwise its polling would slow the rounds of other systems."""
    host.kept["relay"].cancel()
    await asyncio.wait([host.kept["relay"]])


async def transfers(site: Site) -> Round:
    url, relay = await postgres.new_database(await site.shared(postgres.start), TABLES), await site.worker()
    clients = await tables.clients_of(site, url, connect, TRANSFERS, credits_later=True)

    async def relayed() -> Values:
        await postgres.execute(url, "VACUUM outbox, accounts")
        await relay.run(start_relay, url)
        found = await clients()
        await relay.run(stop_relay)
        return found

    return relayed
