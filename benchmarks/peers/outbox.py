"""Transfers without Quorate: an outbox table, and a relay that empties it.

A payment is one statement, and so is a batch of credits. The relay deletes its rows in the commit of their credits, so each counts once.
Only the relay locks more than one wallet, so there is no deadlock.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import asyncpg

from benchmarks.worker import Host

WALLETS = 64
FUNDS = 10**9  # of each wallet
BATCH = 1000
REST_S = 0.005  # of the relay, unless its batch was full
TABLES = f"""
    CREATE TABLE wallets (id int PRIMARY KEY, cents bigint NOT NULL CHECK (cents >= 0)) WITH (fillfactor = 10);
    CREATE TABLE outbox (id bigserial PRIMARY KEY, receiver int NOT NULL, cents bigint NOT NULL);
    INSERT INTO wallets SELECT generate_series(0, {WALLETS - 1}), {FUNDS}
"""
PAY = """
    WITH debit AS (UPDATE wallets SET cents = cents - $3 WHERE id = $1 RETURNING id)
    INSERT INTO outbox (receiver, cents) SELECT $2, $3 FROM debit
"""
RELAY = f"""
    WITH taken AS (
        DELETE FROM outbox WHERE id = ANY(ARRAY(SELECT id FROM outbox ORDER BY id LIMIT {BATCH})) RETURNING receiver, cents
    ), credited AS (
        UPDATE wallets SET cents = wallets.cents + due.cents
        FROM (SELECT receiver, sum(cents) AS cents FROM taken GROUP BY receiver) AS due WHERE id = receiver
    )
    SELECT count(*) FROM taken
"""


def other_than(wallet: int) -> int:
    return (wallet + random.randrange(1, WALLETS)) % WALLETS


async def connect(host: Host, url: str, own: list[int]) -> None:
    """Prepare the clients with the numbers `own`."""

    def pay(statement: Any, wallet: int) -> Any:
        return statement.fetchval(wallet, other_than(wallet), 1)

    async def prepared(text: str) -> Any:
        return await (await asyncpg.connect(url)).prepare(text)

    host.kept["clients"] = [partial(pay, await prepared(PAY), wallet) for wallet in own]
    host.kept["total"] = (await prepared("SELECT sum(cents)::bigint FROM wallets")).fetchval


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
